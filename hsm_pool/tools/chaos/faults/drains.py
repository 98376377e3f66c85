"""Maintenance as a fault: an operator takes a partition out of service."""

from __future__ import annotations

import random

from hsm_pool.tools.chaos.faults.fault import ActiveFault, Fault
from hsm_pool.tools.chaos.under_test import PARTITIONS, PoolUnderTest, serves


def _drain(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    # The pool rejects a drain unless the other two partitions serve.
    affected = [index for index, status in enumerate(pool.statuses()) if not serves(status)]
    index = rng.choice(affected or PARTITIONS)
    is_drained = pool.fabric("drain", str(index)).returncode == 0
    return ActiveFault(
        f"partition {index}",
        was_observed=lambda: is_drained,
        repair=lambda: pool.repair(("resume", str(index))),  # a drain that timed out may have been committed
    )


DRAINS = (Fault("drain-partition", "an operator drains a partition, and later resumes it", _drain),)
