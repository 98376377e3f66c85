"""etcd maintenance: keeps the store from filling up, and recovers it if it does.

Every partition polls etcd's space usage, so that it can reject client writes when the store is nearly full.
One designated partition compacts etcd at intervals, and sooner after heavy writes. That partition also
defragments any member whose file approaches the quota, and disarms the NOSPACE alarm once there is room
again. None of these steps needs a write, so they work even when etcd is too full for partitions to renew
their leases.

While no partition is serving, all partitions do this maintenance. That is safe because the steps are
idempotent, and because a partition reloads all records if a revision that it still needs was compacted.

If etcd reports that its members' data differs, the store and its alarm are left untouched. The partition
cannot tell which member is correct. Disarming the alarm would let etcd accept writes again, which would hide
the data loss.
"""

from __future__ import annotations

import structlog

from hsm_pool.common.settings import StoreSettings
from hsm_pool.partition.core.cluster.store_space import StoreRoom
from hsm_pool.partition.deadline import boot_time
from hsm_pool.partition.runtime.jobs.periodic_job import PeriodicJob
from hsm_pool.partition.store.committer import Committer
from hsm_pool.partition.store.etcd_client import EtcdClient, EtcdError, MemberStatus
from hsm_pool.partition.store.peers import Stopped
from hsm_pool.partition.store.replica import Replica

_log = structlog.get_logger()
_POLL_SECONDS = 1.0
_SLEEP_SECONDS = 600.0
"""The pause between passes while the pool is idle and adds only a few small revisions a minute."""
_COMPACT_SECONDS = 60.0
"""The compaction interval, and the minimum age of the revisions that a scheduled compaction removes.

A starting partition reads everything at one revision, which takes 20 s for a full pool, and must start over
if that revision is compacted.
"""
_COMPACT_FULL_SECONDS = 5.0
"""The compaction interval for a full store. Each compaction scans all of its data."""
_DEFRAGMENT_PAUSE_SECONDS = 30.0
"""The minimum interval between defragmentations of one etcd member, while etcd accepts writes.

It is also the interval at which the size of every member is checked.
"""


class StoreMaintenance(PeriodicJob):
    """Compacts and defragments the store while the partition holds the pool's keys."""

    def __init__(
        self, store: EtcdClient, settings: StoreSettings, replica: Replica, committer: Committer
    ) -> None:
        super().__init__("store-upkeep", replica, _POLL_SECONDS, _SLEEP_SECONDS)
        self._store = store
        self._quota_bytes = settings.quota_bytes
        self._own_members = bool(settings.member_peer_urls)
        self._committer = committer
        self._compacted_at = boot_time()
        self._previous_revision = 0
        """The oldest revision that any partition still needed at the time of the last compaction."""
        self._least_in_use_bytes = 0
        """The lowest etcd usage seen since the last compaction, which may take a while to free space."""
        self._compacted_revision = 0
        self._defragmented_at: dict[int, float] = {}
        self._defragmented_revision: dict[int, int] = {}
        """For each member, the value of ``_compacted_revision`` when its last defragmentation began."""
        self._members_checked_at = boot_time()
        self._corrupt = False

    def _pass(self) -> None:
        if self._replica.lease.stopped:
            raise Stopped  # preserve a tampered store as evidence
        try:
            status = self._first_status()
            if self._is_corrupt(status):
                return
            room = self._room(status)
            self._committer.room = room
            if self._replica.peers.is_housekeeper() or not self._replica.peers.available():
                if status.alarm:
                    # Freeing space has priority over a partition that lags. Because the alarm blocks
                    # writes, etcd has nothing to do when this is repeated.
                    self._compact_before(status.revision)
                else:
                    self._compact(room)
                if self._own_members and (status.alarm or room.defragmentation_helps or self._check_due()):
                    self._make_room()
        except EtcdError as error:
            _log.debug("store maintenance postponed", cause=str(error))

    def _check_due(self) -> bool:
        """Return whether it is time to check the database size of every etcd member, not just the nearest."""
        return boot_time() >= self._members_checked_at + _DEFRAGMENT_PAUSE_SECONDS

    def _is_corrupt(self, status: MemberStatus) -> bool:
        """Return whether etcd reports that its members hold different data. The first report is logged."""
        if status.corrupt and not self._corrupt:
            _log.error("the store is corrupt", see="mhsm help trouble")
        self._corrupt = status.corrupt
        return status.corrupt

    def _room(self, status: MemberStatus) -> StoreRoom:
        return StoreRoom(status.size_bytes, status.in_use_bytes, self._quota_bytes, status.alarm)

    def _first_status(self) -> MemberStatus:
        """Return the status of the first member that responds.

        Raises:
            EtcdError: No member responds.
        """
        for number in range(self._store.endpoint_count - 1):
            try:
                return self._store.member_status(number)
            except EtcdError:
                continue
        return self._store.member_status(self._store.endpoint_count - 1)

    def _compact(self, room: StoreRoom) -> None:
        """Compact etcd's history if enough time has passed or the database has grown enough.

        Revisions that a live partition has not applied yet are kept.
        """
        self._least_in_use_bytes = min(self._least_in_use_bytes or room.in_use_bytes, room.in_use_bytes)
        seconds = _COMPACT_FULL_SECONDS if room.full else _COMPACT_SECONDS
        due = boot_time() >= self._compacted_at + seconds
        grown = room.compaction_due(self._least_in_use_bytes)
        if not (due or grown):
            return
        newest = self._replica.peers.compaction_revision()
        revision = newest if room.full or grown else self._previous_revision
        self._compacted_at, self._previous_revision = boot_time(), newest
        self._least_in_use_bytes = 0
        self._compact_before(revision)

    def _compact_before(self, revision: int) -> None:
        if revision > 1:
            self._store.compact(revision - 1)
            self._compacted_revision = max(self._compacted_revision, revision)

    def _make_room(self) -> None:
        """Defragment the etcd members whose database files are close to the quota and would shrink.

        Once no member's file is close to the quota, disarm etcd's NOSPACE alarm.
        """
        self._members_checked_at = boot_time()
        alarm = False
        for number in self._store.common_order:
            try:
                status = self._store.member_status(number)
            except EtcdError as error:
                _log.info("a store member is not responding", cause=str(error))
                continue
            if self._defragmentation_due(number, status) and self._may_defragment(number, status):
                _log.warning("defragmenting a store member", size_bytes=status.size_bytes)
                self._store.defragment(number, self._stopping)
                status = self._store.member_status(number)
            if self._room(status).file_full:
                return
            alarm = alarm or status.alarm
        if alarm:
            self._store.disarm()
            _log.warning("the store accepts writes again")

    def _defragmentation_due(self, number: int, status: MemberStatus) -> bool:
        room = self._room(status)
        compacted_since = self._defragmented_revision.get(number, 0) < self._compacted_revision
        if status.alarm and room.file_full and compacted_since:
            # etcd reports compacted history as free only after its next write, which the alarm blocks.
            return True
        earliest = self._defragmented_at.get(number, 0.0) + _DEFRAGMENT_PAUSE_SECONDS
        return room.defragmentation_helps and boot_time() >= earliest

    def _may_defragment(self, number: int, status: MemberStatus) -> bool:
        if not all(
            self._allows_defragmentation(other, status)
            for other in self._store.common_order
            if other != number
        ):
            return False
        self._defragmented_at[number] = boot_time()
        self._defragmented_revision[number] = self._compacted_revision
        return True

    def _allows_defragmentation(self, other: int, status: MemberStatus) -> bool:
        """Return whether the state of the etcd member ``other`` allows defragmenting a different member.

        A member is unavailable while it is being defragmented, and etcd loses its quorum if two members are
        unavailable. The result is therefore false while ``other`` is being defragmented. That can still be
        the case after the request to defragment it has timed out.

        If ``other`` is down, the result is true only if etcd's NOSPACE alarm is active, because writes are
        then blocked anyway.
        """
        if self._store.reads(other):
            return True
        try:
            self._store.member_status(other)
        except EtcdError:
            return status.alarm
        return False
