"""Finds the machines whose clocks are wrong, by comparing the times in the partitions' statuses."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from hsm_pool import limits


class Reading(NamedTuple):
    """The bounds of a partition's time minus the caller's monotonic time, in seconds.

    The partition read its clock at some point during the call, so a slow response is not mistaken for skew.
    """

    low: float
    high: float


def skew_seconds(readings: Mapping[int, Reading], index: int) -> float | None:
    """Return how far a partition's clock is ahead of the median, or 0 if that is tolerated.

    Return None if there are no two clocks to compare.
    """
    if index not in readings or len(readings) == 1:
        return None
    own = readings[index]
    others = [reading for other, reading in readings.items() if other != index]
    gaps = [max(0.0, own.low - other.high) + min(0.0, own.high - other.low) for other in others]
    if min(gaps) < 0 < max(gaps):  # the partitions follow the median
        return 0.0
    nearest = min(gaps, key=abs)
    return round(nearest, 1) if abs(nearest) > limits.CLOCK_SKEW_SECONDS_MAX else 0.0
