"""The cost of the key_vault fixture, in secret writes: ``python -m benchmarks.fresh_vault [--rounds N]``.

Each round creates a vault as the fixture does, writes a secret to it over gRPC, and removes it, so that the
three are measured under the same load. The output is one JSON object.
"""

from __future__ import annotations

import time
from statistics import median
from typing import Any

from benchmarks import testing_pool
from benchmarks.summaries import summary
from hsm_pool.testing import findings
from hsm_pool.testing.managed_hsm import ManagedHSM

_WARM_UP_ROUNDS = 5


def measure(pool: ManagedHSM, rounds: int) -> dict[str, Any]:
    """Return the milliseconds of each step, and the fixture's cost as multiples of the median write."""
    samples = []
    with pool.client() as application:
        for _ in range(_WARM_UP_ROUNDS + rounds):
            began = time.perf_counter()
            vault = pool.create_vault()
            created = time.perf_counter()
            application.set_secret(f"vaults/{vault.name}/secrets/db-password", "a password of usual length")
            written = time.perf_counter()
            pool.remove_vault(vault)
            findings.take(pool.administrator, "benchmark")
            samples.append((created - began, written - created, time.perf_counter() - written))
    create, write, teardown = (
        [1_000 * seconds for seconds in step] for step in zip(*samples[_WARM_UP_ROUNDS:], strict=True)
    )
    return {
        "create_ms": summary(create),
        "secret_write_ms": summary(write),
        "teardown_ms": summary(teardown),
        "create_in_writes": round(median(create) / median(write), 2),
        "create_and_teardown_in_writes": round((median(create) + median(teardown)) / median(write), 2),
    }


if __name__ == "__main__":
    testing_pool.main(measure, __doc__, default_rounds=200)
