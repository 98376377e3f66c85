"""The cost of a reset and of a seed, in secret writes: ``python -m benchmarks.reset [--rounds N]``.

The pool has a seed of 100 secrets. Each round writes 100 secrets in sequence and resets the pool, once
with new secrets and once with new versions of the seeded ones. Then three YAML files with 2,000 secrets
each are applied, which includes parsing them and saving the baseline. The output is one JSON object.
"""

from __future__ import annotations

import tempfile
import time
from statistics import median
from typing import Any

from benchmarks import testing_pool
from benchmarks.summaries import summary
from hsm_pool import seed
from hsm_pool.testing.managed_hsm import ManagedHSM

OBJECTS = 100
WRITES_MAX = 20
"""The target: a reset of OBJECTS objects takes at most as long as this many secret writes."""
SEED_SECRETS = 2_000
SEED_WRITES_MAX = 400
"""The target: a seed of SEED_SECRETS secrets takes at most as long as this many secret writes."""
_VALUE = "a password of usual length"


def measure(pool: ManagedHSM, rounds: int) -> dict[str, Any]:
    """Return the milliseconds of a write, each kind of reset and a seed, and these in median writes."""
    seed.apply(pool, {"vaults": {"bench": {"secrets": {f"changed-{n}": _VALUE for n in range(OBJECTS)}}}})
    writes: list[float] = []
    resets: dict[str, list[float]] = {"added": [], "changed": []}
    with pool.client() as application, pool.client("administrator") as administrator:
        administrator.reset()  # opens the connections
        for _ in range(rounds):
            for kind, samples in resets.items():
                for number in range(OBJECTS):
                    began = time.perf_counter()
                    application.set_secret(f"vaults/bench/secrets/{kind}-{number}", _VALUE)
                    writes.append(1_000 * (time.perf_counter() - began))
                began = time.perf_counter()
                administrator.reset()
                samples.append(1_000 * (time.perf_counter() - began))
                assert administrator.get_vault("bench").object_count == OBJECTS
    in_writes = {kind: round(median(samples) / median(writes), 1) for kind, samples in resets.items()}
    seeds = [_seed_ms(pool, f"large{number}") for number in range(3)]
    seed_in_writes = round(median(seeds) / median(writes))
    return {
        "secret_write_ms": summary(writes),
        "reset_ms": {kind: summary(samples) for kind, samples in resets.items()},
        "reset_in_writes": in_writes,
        "within_target": max(in_writes.values()) <= WRITES_MAX,
        "seed_ms": summary(seeds),
        "seed_in_writes": seed_in_writes,
        "seed_within_target": seed_in_writes <= SEED_WRITES_MAX,
    }


def _seed_ms(pool: ManagedHSM, vault: str) -> float:
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
        file.write(f"vaults:\n  {vault}:\n    secrets:\n")
        file.writelines(f"      secret-{number}: {_VALUE}\n" for number in range(SEED_SECRETS))
        file.flush()
        began = time.perf_counter()
        seed.apply(pool, file.name)
        return 1_000 * (time.perf_counter() - began)


if __name__ == "__main__":
    testing_pool.main(measure, __doc__, default_rounds=10)
