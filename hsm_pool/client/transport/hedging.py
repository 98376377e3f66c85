"""Decides how long a call waits for one partition before it also tries another. Does no I/O.

Trying a second partition in this way is called hedging. The waiting time is based on the latency measured for
each RPC method. To limit the extra load on a healthy pool, hedging a call costs one credit, and each response
earns only a fraction of a credit.

A call pays only when a partition has processed it. It holds no credit in advance, so calls that hang, fail or
are cancelled cannot take away the credit that other calls need.
"""

from __future__ import annotations

from dataclasses import dataclass, field

INITIAL_DELAY_SECONDS = 0.5
"""The hedging delay before any latency is measured; it allows for connection setup."""
DELAY_SECONDS_MIN = 0.05
HEDGED_FRACTION = 0.05
"""The fraction of calls that may be hedged."""
_INITIAL_CREDIT = 10.0
_CREDIT_MAX = 100.0
_DEBT_MAX = 10.0
"""All calls in flight may hedge at once when a partition stops. This limits how long hedging then pauses."""
_MARGIN = 2.0
"""The hedging delay is this multiple of the estimated latency. The margin is needed because a partition
rejects a call that would be queued for half of its timeout.
"""


@dataclass(slots=True)
class LatencyEstimate:
    """Smoothed mean and mean deviation of measured durations, as in TCP (RFC 6298). Not thread-safe."""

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


@dataclass(slots=True)
class HedgingPolicy:
    """Decides when a slow call is also sent to another partition (hedged). Not thread-safe.

    It holds a client's latency measurements, and the credits that limit how many calls may be hedged.
    """

    _latencies: dict[str, LatencyEstimate] = field(default_factory=dict)
    _credit: float = _INITIAL_CREDIT

    def seconds(self, method: str) -> float:
        """Return how long to wait for a method's response before trying another partition."""
        latency = self._latencies.get(method)
        return max(DELAY_SECONDS_MIN, _MARGIN * latency.late_seconds) if latency else INITIAL_DELAY_SECONDS

    def record_response(self, method: str, seconds: float) -> None:
        """Record the latency of a response, and earn a fraction of the credit that a hedged call costs."""
        self._credit = min(_CREDIT_MAX, self._credit + HEDGED_FRACTION)
        latency = self._latencies.get(method)
        if latency is None:
            latency = self._latencies[method] = LatencyEstimate()
        else:
            # Cap outliers: one slow response says little about the next.
            seconds = min(seconds, self.seconds(method))
        latency.add_sample(seconds)

    @property
    def has_credit(self) -> bool:
        return self._credit >= 1.0

    def charge(self, hedges: int) -> None:
        self._credit = max(-_DEBT_MAX, self._credit - hedges)
