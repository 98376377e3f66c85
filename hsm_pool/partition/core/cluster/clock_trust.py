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
_SAME_OFFSET_SECONDS = 0.1
"""The two clocks are not read at the same instant. NTP slews both, so it does not change an offset."""
_BEHIND_SECONDS = 4 * limits.RENEWAL_SECONDS
"""How long a peer's timestamps must be behind by the same amount to show that the clocks differ. Renewals
that a pause has delayed are behind too, but they arrive together, and each is older than the next.
"""


class _Comparison(NamedTuple):
    at: float
    agrees: bool
    lead: float
    """How far the peer's timestamps have been ahead of the local clock since ``steady_since``."""
    steady_since: float

    @property
    def proves_difference(self) -> bool:
        return not self.agrees and (self.lead > 0 or self.at - self.steady_since >= _BEHIND_SECONDS)

    def is_continued_by(self, other: _Comparison) -> bool:
        change = max(other.at - self.at, abs(other.lead - self.lead))
        return self.agrees == other.agrees and change <= limits.CLOCK_SKEW_SECONDS_MAX


class ClockTrust:
    """Callers must hold a lock, except to read ``confirmed_offset`` or to call :meth:`trusts`."""

    def __init__(self) -> None:
        self.confirmed_offset: float | None = None
        self._comparisons: dict[int, _Comparison] = {}
        self._stepped_back_at: dict[int, float] = {}
        """Since when each peer has agreed with a local clock that is behind its confirmed offset."""

    def compare(self, peer: int, peer_offset: float, own_offset: float, now: float) -> None:
        """Compare the timestamp of a renewal that has just arrived with the local clock."""
        lead = peer_offset - own_offset
        agrees = abs(lead) <= limits.CLOCK_SKEW_SECONDS_MAX
        comparison = _Comparison(now, agrees, lead, steady_since=now)
        previous = self._comparisons.get(peer)
        if previous and previous.is_continued_by(comparison):
            comparison = previous._replace(at=now)
        self._comparisons[peer] = comparison
        since = self._stepped_back_at.pop(peer, now)
        if not agrees:
            return
        confirmed = self.confirmed_offset
        is_behind = confirmed is not None and own_offset < confirmed - limits.CLOCK_SKEW_SECONDS_MAX
        if is_behind and now - since < _STEP_BACK_SECONDS:
            self._stepped_back_at[peer] = since
        else:
            self.confirmed_offset = own_offset

    def inherit(self, confirmed_offset: float, own_offset: float) -> None:
        """Keep a confirmation across a restart of the process. A reboot or a jump would change the offset."""
        if not self._comparisons and abs(own_offset - confirmed_offset) <= _SAME_OFFSET_SECONDS:
            self.confirmed_offset = confirmed_offset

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
        is_proven = all(comparison.proves_difference for comparison in self._comparisons.values())
        if is_proven and self.trusts(own_offset) and self.is_contradicted(now):
            self.confirmed_offset = None
