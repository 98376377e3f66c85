"""Decides whether a partition may rely on its own wall clock, without I/O.

A wall clock is *confirmed* when a peer's lease renewal arrives with nearly the same time. With at most one
wrong clock, both are then correct. From then on, CLOCK_BOOTTIME reveals a jump of the wall clock, and gives
the time even if no peer responds. An *offset* is a wall clock's time minus the local CLOCK_BOOTTIME. All
values are in seconds.
"""

from __future__ import annotations

from typing import NamedTuple

from hsm_pool import limits

_STEP_BACK_SECONDS = 2 * limits.RENEWAL_SECONDS
"""How long a peer must agree with a clock that jumped back. A delayed renewal agrees with it briefly."""


class _Comparison(NamedTuple):
    at: float
    agrees: bool


class ClockTrust:
    """Callers must hold a lock, except to read ``confirmed_offset`` or to call :meth:`trusts`."""

    def __init__(self) -> None:
        self.confirmed_offset: float | None = None
        self._comparisons: dict[int, _Comparison] = {}
        self._stepped_back_at: dict[int, float] = {}
        """Since when each peer has agreed with a local clock that is behind its confirmed offset."""

    def compare(self, peer: int, peer_offset: float, own_offset: float, now: float) -> None:
        """Compare the timestamp of a renewal that has just arrived with the local clock."""
        agrees = abs(peer_offset - own_offset) <= limits.CLOCK_SKEW_SECONDS_MAX
        self._comparisons[peer] = _Comparison(now, agrees)
        since = self._stepped_back_at.pop(peer, now)
        if not agrees:
            return
        confirmed = self.confirmed_offset
        is_behind = confirmed is not None and own_offset < confirmed - limits.CLOCK_SKEW_SECONDS_MAX
        if is_behind and now - since < _STEP_BACK_SECONDS:
            self._stepped_back_at[peer] = since
        else:
            self.confirmed_offset = own_offset

    def trusts(self, own_offset: float) -> bool:
        """Return whether the local clock was confirmed, and has not jumped since."""
        confirmed = self.confirmed_offset
        return confirmed is not None and abs(own_offset - confirmed) <= limits.CLOCK_SKEW_SECONDS_MAX

    def is_contradicted(self, now: float) -> bool:
        """Return whether peers have recently reported their time, and none of them agreed."""
        recent = [each.agrees for each in self._comparisons.values() if now - each.at < limits.LEASE_SECONDS]
        return bool(recent) and not any(recent)

    def outvote(self, own_offset: float, now: float) -> None:
        """Record that both peers differ. If the local clock did not jump, it drifted with CLOCK_BOOTTIME."""
        if self.trusts(own_offset) and self.is_contradicted(now):
            self.confirmed_offset = None
