"""Estimates typical latency and a timeout from samples, as TCP does (RFC 6298)."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class LatencyEstimate:
    """Smoothed mean and mean deviation of measured durations. Not thread-safe."""

    mean: float = 0.0
    deviation: float = 0.0

    @property
    def late_seconds(self) -> float:
        """The latency above which an operation counts as unusually slow: the mean plus four deviations."""
        return self.mean + 4 * self.deviation

    def add_sample(self, seconds: float) -> None:
        """Add a sample. For an operation that timed out, pass the time waited."""
        if not self.mean:
            self.mean, self.deviation = seconds, seconds / 2
            return
        self.deviation += (abs(seconds - self.mean) - self.deviation) / 4
        self.mean += (seconds - self.mean) / 8
