"""Builds this partition's lease renewals, and passes every renewal to the parts of the replica that use it.

Partitions renew their leases by writing to etcd, so all of them see the renewals in the same order. A renewal
also carries its sender's clock, its idleness, and the confirmation of the transactions that it has applied.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable
from dataclasses import dataclass, field

from hsm_pool import limits
from hsm_pool.common.health.fault_cause import FaultCause
from hsm_pool.partition.store import record_levels
from hsm_pool.partition.store.applied import AppliedState
from hsm_pool.partition.store.chain import Head
from hsm_pool.partition.store.clock import PoolClock
from hsm_pool.partition.store.idleness import Idleness
from hsm_pool.partition.store.lease import Lease
from hsm_pool.partition.store.monitor import Monitor
from hsm_pool.partition.store.peers import Peers
from hsm_pool.partition.store.sealing import Tampered
from hsm_pool.partition.store.turn_taking import TurnTaking
from mhsm.record.v1 import record_pb2

_LABEL = b"mhsm/renewal/v1"


class _Forked(Tampered):
    cause = FaultCause.STORE_FORKED


def _check_same_history(renewal: record_pb2.Renewal, head: Head) -> None:
    """Raise Tampered if the sender has applied a transaction that this partition's store lacks.

    A renewal is committed after the transaction that it reports. But if an older copy of a disk has voted,
    etcd's members can hold different histories and still replicate renewals to each other.
    """
    sequence = renewal.applied_sequence
    if sequence == head.sequence and renewal.head_digest != head.digest:
        raise _Forked(
            f"partition {renewal.partition_index} has applied another transaction {sequence} than this "
            "partition: the store's members disagree"
        )
    if sequence > head.sequence:
        raise Tampered(
            f"partition {renewal.partition_index} has applied a transaction {sequence} that the store "
            "does not show to this partition: the store was rolled back, or its members disagree"
        )


@dataclass(slots=True)
class Renewals:
    monitor: Monitor
    index: int
    incarnation: int
    applied: AppliedState
    idleness: Idleness
    clock: PoolClock
    lease: Lease
    peers: Peers
    turns: TurnTaking
    due: threading.Event
    _last: record_pb2.Renewal = field(default_factory=record_pb2.Renewal)
    """The latest renewal that was built."""

    def request_if_awaited(self) -> bool:
        """Request a renewal, and return True, if missing receipts would otherwise delay a write.

        A peer that does not receive this partition's receipts needs each confirmation in a renewal. A peer
        whose receipts no longer arrive here learns that from a renewal.
        """
        with self.monitor:
            is_unconfirmed = self._last.applied_sequence < self.applied.snapshot.head.sequence
            has_lost_receipts = not self.peers.receipts_from().issuperset(self._last.receipts_from)
            if has_lost_receipts or (is_unconfirmed and not self.peers.all_receive_receipts()):
                self.due.set()
                return True
            return False

    def build(self, counter: int) -> record_pb2.Renewal:
        """Build a renewal that reports the last applied transaction, and record its send time."""
        with self.monitor:
            snapshot = self.applied.snapshot
            withdrawn = self.lease.withdrawn
            renewal = record_pb2.Renewal(
                partition_index=self.index,
                incarnation=self.incarnation,
                counter=counter,
                applied_sequence=snapshot.head.sequence,
                head_digest=snapshot.head.digest,
                wall_time_ms=self.clock.wall_time_ms(),
                confirmed_offset_ms=self.clock.confirmed_offset_ms,
                surrendered=withdrawn,
                applied_revision=self.applied.revision,
                epoch=snapshot.keys.epoch,
                lease_remaining_ms=0 if withdrawn else int(1000 * self.lease.remaining()),
                record_level=record_levels.CURRENT,
                lost_transactions=self.turns.losses,
                receipts_from=sorted(self.peers.receipts_from()),
                idle=self.idleness.is_unused() and self._all_available(),
            )
            self._last = renewal
            content = renewal.SerializeToString(deterministic=True)
            renewal.mac = snapshot.keys.mac(renewal.epoch, _LABEL, content)
            if withdrawn:
                self.lease.surrender()
            else:
                self.lease.renewal_sent(counter)
            return renewal

    def sleep_if_idle(self) -> bool:
        """Pause the renewals if all partitions are healthy and idle; otherwise resume them.

        Call this after each renewal. Return True if the renewals are now paused.
        """
        with self.monitor:
            if self.idleness.all_idle() and self.lease.remaining() and self._all_available():
                self.idleness.sleep()
                # The next request then waits for a renewal, which also brings the pool time up to date.
                self.lease.expire()
            elif self.idleness.asleep:
                self.idleness.keep_awake()
            return self.idleness.asleep

    def may_stay_asleep(self) -> bool:
        with self.monitor:
            return self.idleness.asleep and self.idleness.all_idle()

    def _all_available(self) -> bool:
        return len(self.peers.available()) == limits.PARTITIONS

    def parse(self, value: bytes) -> record_pb2.Renewal:
        try:
            renewal = record_pb2.Renewal.FromString(value)
        except Exception:  # noqa: BLE001 - the protobuf parser's own error
            raise Tampered("a lease renewal is not readable") from None
        mac = renewal.mac
        renewal.mac = b""
        content = renewal.SerializeToString(deterministic=True)
        self.applied.snapshot.keys.check_mac(renewal.epoch, _LABEL, content, mac, "a renewal")
        return renewal

    def observe(self, renewal: record_pb2.Renewal, *, from_watch: bool) -> bool:
        """Process a renewal from any partition. Return False if the renewal is ignored.

        A renewal is ignored, and grants no lease, if it was not made with the active key-encryption key. This
        happens when a newer key is activated before the renewal commits. All partitions, including the
        sender, see these two events in the same order, so they all make the same decision.

        ``from_watch`` is false if the renewal was found while loading all records from etcd. Its age is then
        unknown, so it shows only that its sender may hold a lease.
        """
        snapshot = self.applied.snapshot
        self.peers.observe_level(renewal)
        if renewal.epoch != snapshot.keys.epoch:
            return False
        if from_watch:
            _check_same_history(renewal, snapshot.head)
        self.idleness.observe_renewal(renewal.partition_index, idle=renewal.idle, from_watch=from_watch)
        if from_watch:  # before the lease starts, because requests read both without the lock
            self.clock.observe_renewal(renewal.partition_index, renewal.wall_time_ms)
        if renewal.partition_index == self.index:
            if renewal.incarnation == self.incarnation:
                self.lease.renewal_delivered(renewal.counter, snapshot.head.value)
            return True
        if from_watch:
            self.turns.observe_renewal(renewal)
        self.peers.observe_renewal(renewal, from_watch=from_watch)
        return True

    def check_history(self, values: Iterable[bytes], head: Head) -> None:
        """Raise Tampered if a reload confirms that a stored renewal belongs to another history."""
        for renewal in map(self.parse, values):
            if renewal.epoch == head.epoch:
                _check_same_history(renewal, head)

    def load(self, values: Iterable[bytes]) -> None:
        """Process the renewals that a full load from etcd found."""
        timestamps_ms = []
        for renewal in [self.parse(value) for value in values]:
            is_predecessor = renewal.partition_index == self.index and renewal.incarnation != self.incarnation
            if is_predecessor and renewal.HasField("confirmed_offset_ms"):
                self.clock.inherit_confirmation(renewal.confirmed_offset_ms, renewal.wall_time_ms)
            if self.observe(renewal, from_watch=False):
                timestamps_ms.append(renewal.wall_time_ms)
            else:
                self.peers.observe_other_epoch(renewal)
        self.clock.load(timestamps_ms)
