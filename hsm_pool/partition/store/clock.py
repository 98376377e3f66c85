"""The pool's time, which the partitions derive from the timestamps in their lease renewals."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable

from hsm_pool import limits
from hsm_pool.errors import NotFresh
from hsm_pool.partition.core.cluster.clock_trust import ClockTrust
from hsm_pool.partition.core.cluster.freshness import agreed_clock_offset, clock_skew_seconds
from hsm_pool.partition.deadline import Deadline, boot_time
from hsm_pool.partition.store.applied import AppliedState
from hsm_pool.partition.store.idleness import Idleness
from hsm_pool.partition.store.monitor import Monitor

_NO_DEADLINE = Deadline(math.inf)
_SKEW_MS = int(1000 * limits.CLOCK_SKEW_SECONDS_MAX)
_CONFIRMATION_SECONDS = limits.LEASE_SECONDS
"""For how long after loading the store a partition lets calls wait for a peer to confirm its clock."""
_UNCONFIRMED = "no other partition confirms this partition's clock; try another partition, or see mhsm status"


def system_time_ms() -> int:
    return time.time_ns() // 1_000_000


class PoolClock:
    """All times are in Unix milliseconds."""

    def __init__(
        self,
        monitor: Monitor,
        index: int,
        applied: AppliedState,
        idleness: Idleness,
        wall_time_ms: Callable[[], int],
    ) -> None:
        self._monitor = monitor
        self._index = index
        self._applied = applied
        self._idleness = idleness
        self.wall_time_ms = wall_time_ms
        self.pool_time_ms = 0
        """The latest timestamp of any renewal that a confirmed clock supports. It never goes backwards."""
        self._reports: dict[int, tuple[float, float]] = {}
        """For each partition, its clock's offset from the local boot clock, and when it was received."""
        self._trust = ClockTrust()
        self._confirmed_offset: float | None = None
        """A copy for requests, which read it without the lock. It is set after the pool time."""
        self._expects_peers_until = 0.0

    @property
    def offset_ms(self) -> int:
        """How far a test has advanced the clock of keys, secrets, certificates and vaults."""
        return self._applied.snapshot.state.pool().clock_offset_ms

    @property
    def confirmed_offset_ms(self) -> int | None:
        offset = self._trust.confirmed_offset
        return None if offset is None else round(1000 * offset)

    @property
    def is_unconfirmed(self) -> bool:
        """Whether the wait for a peer's confirmation, which follows a start, has ended without one."""
        return self._confirmed_offset is None and boot_time() >= self._expects_peers_until

    def object_time_ms(self, deadline: Deadline = _NO_DEADLINE) -> int:
        """Return the time against which a key's nbf and exp are checked, or raise NotFresh."""
        if self._await_confirmation(deadline) is None:
            raise NotFresh(_UNCONFIRMED)
        return self.pool_time_ms + self.offset_ms

    def timestamp_ms(self) -> int:
        """Return the time for a new record, which is never earlier than the pool time.

        This is the local time, without any jump since a peer confirmed it. A partition that has been alone
        since it started has only its own clock.

        Raises:
            NotFresh: The clock was never confirmed, and the peers contradict it.
        """
        confirmed = self._await_confirmation(_NO_DEADLINE)
        now_ms = self.wall_time_ms()
        if confirmed is None:
            self.check_undisputed()
        elif not self._trust.trusts(now_ms / 1000 - boot_time()):
            now_ms = int(1000 * (confirmed + boot_time()))
        return max(now_ms, self.pool_time_ms)

    def check_undisputed(self) -> None:
        """Raise NotFresh if the local clock may be the wrong one of several that disagree."""
        if self.is_disputed():
            raise NotFresh(_UNCONFIRMED)

    def agreed_time_ms(self) -> int | None:
        """Return a time that a majority of the partitions' clocks have reached.

        Irreversible actions, such as purges and rotations, use this time so that a single fast clock cannot
        trigger them early. Return None if fewer than two partitions have recently reported their time.
        """
        with self._monitor:
            offsets = self._recent_offsets()
            offset = agreed_clock_offset(offsets, limits.PARTITIONS)
            confirmed = self._trust.confirmed_offset
        if offset is not None and confirmed is not None and len(offsets) < limits.PARTITIONS:
            # The earlier of two clocks may be the wrong one.
            offset = sorted([*offsets.values(), confirmed])[1]
        return None if offset is None else int((offset + boot_time()) * 1000)

    def agreed_object_time_ms(self) -> int | None:
        agreed_ms = self.agreed_time_ms()
        return None if agreed_ms is None else agreed_ms + self.offset_ms

    def is_off(self) -> bool:
        """Return whether the local clock is far from the median, or jumped away from the only other one."""
        return self._is_outvoted() or (self._trust.confirmed_offset is not None and self.is_disputed())

    def observe_renewal(self, index: int, wall_time_ms: int) -> None:
        """Record a renewal's timestamp, and advance the pool time as far as a confirmed clock supports."""
        now = boot_time()
        offset = wall_time_ms / 1000 - now
        own_offset = self.wall_time_ms() / 1000 - now
        self._reports[index] = (offset, now)
        if index != self._index:
            self._trust.compare(index, offset, own_offset, now)
        elif self._is_outvoted():
            self._trust.outvote(own_offset, now)
        confirmed = self._trust.confirmed_offset
        if confirmed is not None:
            confirmed_ms = int(1000 * (confirmed + now))
            self.pool_time_ms = max(self.pool_time_ms, confirmed_ms - _SKEW_MS)
            if wall_time_ms <= confirmed_ms + _SKEW_MS:
                self.pool_time_ms = max(self.pool_time_ms, wall_time_ms)
        self._confirmed_offset = confirmed

    def load(self, timestamps_ms: Iterable[int]) -> None:
        """Restart from the timestamps of stored renewals, whose unknown age prevents comparing the clocks."""
        written = sorted(timestamps_ms)
        if len(written) > 1:
            self.pool_time_ms = max(self.pool_time_ms, written[-2])
            self._expects_peers_until = boot_time() + _CONFIRMATION_SECONDS
        self._reports.clear()

    def inherit_confirmation(self, offset_ms: int, written_ms: int) -> None:
        """Continue from the last renewal of this partition's previous process."""
        if self.wall_time_ms() >= written_ms:
            self._trust.inherit(offset_ms / 1000, self._own_offset())

    def _await_confirmation(self, deadline: Deadline) -> float | None:
        """Return the confirmed offset. After a start, the first lease can precede the peers' renewals."""
        if self._confirmed_offset is None:
            seconds = min(self._expects_peers_until, deadline.at) - boot_time()
            if seconds > 0:
                with deadline.idle(), self._monitor:
                    self._monitor.wait_for(lambda: self._confirmed_offset is not None, seconds)
        return self._confirmed_offset

    def _own_offset(self) -> float:
        return self.wall_time_ms() / 1000 - boot_time()

    def is_disputed(self) -> bool:
        if self._trust.trusts(self._own_offset()):
            return False
        with self._monitor:
            return self._trust.is_contradicted(boot_time())

    def _is_outvoted(self) -> bool:
        return clock_skew_seconds(self._recent_offsets(), self._index) > limits.CLOCK_SKEW_SECONDS_MAX

    def _recent_offsets(self) -> dict[int, float]:
        # An idle pool pauses its renewals, so its last reports still count as recent.
        now = boot_time()
        return {
            index: offset
            for index, (offset, received_at) in self._reports.items()
            if now - received_at < limits.LEASE_SECONDS or self._idleness.standby_remaining()
        }
