"""Judges the probes of one phase of an event: while it lasts, or afterwards. Does no I/O."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

PASSES_IN_A_ROW: Final = 3
"""One pass could be luck: a client that tries the partitions in turn reaches a healthy one twice."""


@dataclass(slots=True)
class Phase:
    """Times are monotonic seconds."""

    began: float
    probes: int = 0
    failures: int = 0
    recovery_seconds: float = 0.0
    """The longest time from the start of a probe until it, or a later one, passed."""
    _passes: int = 0
    """Since the last failure."""
    _waiting_since: float | None = None
    """The start of the first probe after the last one that passed."""
    _steady_at: float | None = None
    """The last time at which ``is_steady`` held."""

    def record(self, began: float, ended: float, *, passed: bool) -> None:
        self.probes += 1
        if self._waiting_since is None:
            self._waiting_since = began
        if not passed:
            self.failures += 1
            self._passes = 0
            return
        self._passes += 1
        self.recovery_seconds = max(self.recovery_seconds, ended - self._waiting_since)
        self._waiting_since = None
        if self.is_steady:
            self._steady_at = ended

    @property
    def is_steady(self) -> bool:
        return self._passes >= PASSES_IN_A_ROW

    def failing_seconds(self, now: float) -> float:
        """Return for how long the probe has not been steady, or 0 if the last one passed."""
        if self._passes:
            return 0.0
        return now - (self._steady_at or self.began)
