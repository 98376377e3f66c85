"""The cost of a reset, in secret writes: ``python -m benchmarks.reset [--rounds N]``.

The pool has a seed of 100 secrets. Each round writes 100 secrets in sequence and resets the pool, once
with new secrets and once with new versions of the seeded ones. The output is one JSON object.
"""

from __future__ import annotations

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
_VALUE = "a password of usual length"


def measure(pool: ManagedHSM, rounds: int) -> dict[str, Any]:
    """Return the milliseconds of a write and of each kind of reset, and the resets in median writes."""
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
    return {
        "secret_write_ms": summary(writes),
        "reset_ms": {kind: summary(samples) for kind, samples in resets.items()},
        "reset_in_writes": in_writes,
        "within_target": max(in_writes.values()) <= WRITES_MAX,
    }


if __name__ == "__main__":
    testing_pool.main(measure, __doc__, default_rounds=10)
