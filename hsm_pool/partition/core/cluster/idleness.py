"""Decides when an unused partition may stop renewing its lease, without I/O.

Each lease renewal says whether the partition that sent it is *idle*. A partition is idle if it sees a healthy
pool and has had no request for ``IDLE_SECONDS``. When all partitions are idle, each one *sleeps*: it gives up
its lease, and sends a renewal only every ``IDLE_RENEWAL_SECONDS`` to show that it is alive. A partition wakes
on a request, a transaction, a renewal from a partition that is not idle, or any sign of a failure.

Sleeping cannot break linearizability (guarantee G2), because a partition must get a lease again before it
responds to a request. While the partitions sleep, and for one lease duration after they wake, they are
reported as available although they may hold no lease. This period is called *standby*. Times are seconds on
CLOCK_BOOTTIME.
"""

from __future__ import annotations

from hsm_pool import limits


class IdleTracker:
    """One partition's view of whether the pool is in use.

    Callers must hold a lock to change it, except that any thread may set ``used_at``.
    """

    def __init__(self, now: float) -> None:
        self.used_at = now
        self.asleep = False
        """Whether this partition has paused its lease renewals."""
        self.standby_until = 0.0
        """Until when the lack of a lease is expected, because the partition sleeps or has just woken."""
        self._idle_until: dict[int, float] = {}
        """For each partition whose last renewal was idle, the time by which the next one must arrive."""

    def is_unused(self, now: float) -> bool:
        """Return whether this partition has had no request for ``IDLE_SECONDS``."""
        return now >= self.used_at + limits.IDLE_SECONDS

    def observe_renewal(self, index: int, now: float, *, idle: bool) -> None:
        """Record whether a partition, which may be this one, reported that it is idle."""
        self._idle_until[index] = _next_renewal_by(now) if idle else 0.0

    def all_idle(self, now: float) -> bool:
        """Return whether all partitions recently reported being idle, and this one is still unused."""
        idle = sum(now < until for until in self._idle_until.values())
        return idle == limits.PARTITIONS and self.is_unused(now)

    def sleep(self, now: float) -> None:
        """Stop the frequent lease renewals because the pool is idle.

        A sleeping partition still renews occasionally to show that it is alive. Call this again after each of
        those renewals, so that the partitions continue to be reported as available.
        """
        self.asleep = True
        self.standby_until = _next_renewal_by(now)

    def wake(self, now: float) -> None:
        """Resume the frequent lease renewals.

        The partitions need time to get their leases back, so they are still reported as available for up to
        one lease duration.
        """
        self.asleep = False
        self.standby_until = min(self.standby_until, now + limits.LEASE_SECONDS)


def _next_renewal_by(now: float) -> float:
    return now + limits.IDLE_RENEWAL_SECONDS + limits.LEASE_SECONDS
