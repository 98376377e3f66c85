"""Repeated measurements and their summaries."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from statistics import fmean, median
from typing import Any, TypeVar

T = TypeVar("T")
Measurement = Callable[[], tuple[float, float]]
"""Returns operations per second, and the server's CPU microseconds for each."""


def alternate(measure: Callable[[], T], measure_baseline: Callable[[], T], repeats: int) -> list[tuple[T, T]]:
    """Return a result and its baseline for each round, changing which is measured first."""
    rounds = []
    for number in range(repeats):
        if number % 2:
            baseline, result = measure_baseline(), measure()
        else:
            result, baseline = measure(), measure_baseline()
        rounds.append((result, baseline))
    return rounds


def interleave(measure: Measurement, measure_baseline: Measurement, turns: int) -> list[tuple[float, float]]:
    """Return a result and its baseline, each combined from turns of equal duration.

    With short turns, a change in the machine's speed affects both alike. Unlike a median, the mean includes
    rare costs such as garbage collection.
    """
    combined = []
    for results in zip(*alternate(measure, measure_baseline, turns), strict=True):
        rates, cpu_times = zip(*results, strict=True)
        combined.append((fmean(rates), fmean(cpu_times, weights=rates)))
    return combined


def summary(values: Sequence[float], digits: int = 1) -> dict[str, Any]:
    """Return minimum, median and maximum of repeated measurements, and how many there were."""
    return {
        "minimum": round(min(values), digits),
        "median": round(median(values), digits),
        "maximum": round(max(values), digits),
        "repeats": len(values),
    }


def tail(values: Sequence[float], digits: int = 1) -> dict[str, Any]:
    """Return a summary with the 99th percentile, which is the maximum for fewer than 100 values."""
    return {**summary(values, digits), "p99": round(percentile(values, 0.99), digits)}


def percentile(values: Sequence[float], share: float) -> float:
    """Return the smallest value that at least this share of all values does not exceed."""
    ordered = sorted(values)
    rank = -(-len(ordered) * share // 1)
    return ordered[max(0, min(len(ordered), int(rank)) - 1)]
