"""Lets tests advance the clock used for the times of keys, secrets, certificates and vaults."""

from __future__ import annotations

from dataclasses import replace

from hsm_pool import limits
from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.commands import AdvanceClock
from hsm_pool.partition.core.model import POOL
from hsm_pool.partition.core.objects.rotation import DAY_MS
from hsm_pool.partition.core.state import Changes, View, pool_record


def advance(command: AdvanceClock, view: View) -> Changes:
    """Move a testing pool's simulated clock forward, by increasing its offset from real time.

    Raises:
        InvalidField: The clock would be more than ``CLOCK_OFFSET_DAYS_MAX`` days ahead of real time.
    """
    pool = pool_record(view)
    offset_ms = pool.clock_offset_ms + command.duration_ms
    if offset_ms > limits.CLOCK_OFFSET_DAYS_MAX * DAY_MS:
        raise InvalidField(
            f"the clock can be at most {limits.CLOCK_OFFSET_DAYS_MAX} days ahead of real time, and is "
            f"already {pool.clock_offset_ms // DAY_MS} days ahead",
            field="seconds",
        )
    return {POOL: replace(pool, clock_offset_ms=offset_ms)}
