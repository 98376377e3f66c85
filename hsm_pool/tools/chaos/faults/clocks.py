"""Clock faults: one partition's wall clock jumps forwards or backwards."""

from __future__ import annotations

import random
from typing import Final

from hsm_pool.tools.chaos.faults.effects import clock_is_shifted
from hsm_pool.tools.chaos.faults.fault import ActiveFault, Fault
from hsm_pool.tools.chaos.moved_clock import clock_of
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.local_pool import PARTITIONS

_JUMPS_MS: Final = (-3_600_000, -10_000, -800, 800, 10_000, 3_600_000)


def _jump(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    index, milliseconds = rng.choice(PARTITIONS), rng.choice(_JUMPS_MS)
    if pool.wrong_clock is not None:
        index = pool.wrong_clock
    clock = clock_of(pool.directory)
    assert clock
    clock.move(milliseconds, index)
    return ActiveFault(
        f"the clock of partition {index}, by {milliseconds / 1000:+g} s",
        lambda: clock.move(0, index),
        was_observed=lambda: clock_is_shifted(pool, index, milliseconds / 1000),
    )


def _needs_moved_clock(pool: PoolUnderTest) -> str:
    if len(pool.regions()) > 1:
        return "the checks of two regions assume that a later write has a later time"
    return "" if clock_of(pool.directory) else "the pool was not started with an adjustable clock"


CLOCKS = (
    Fault("clock-jump", "a partition's wall clock jumps and is later restored", _jump, _needs_moved_clock),
)
