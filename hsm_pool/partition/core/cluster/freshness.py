"""Tracks the partitions' leases and decides when a write may become visible, without I/O.

A lease allows a partition to serve reads from its local replica. A write is *stable* once no partition can
still serve the state from before it (guarantee G2, linearizability). Below, T is the lease duration.

A partition renews its lease by writing to etcd. When its own etcd watch delivers that renewal, it may serve
reads until T has passed since it *sent* the renewal.

Each partition decides for itself whether a write is stable. It treats the write as stable when one of these
conditions holds for every other partition (peer):

* One of the peer's renewals reports that it has applied the write.

* The process that may hold the lease has sent a *receipt* for the write, or for a later one of the same
  history. Receipts bypass etcd, and are used for nothing else.

* The peer's lease has expired. The partition takes the peer's last renewal that was committed *before* the
  write, and waits T x (1 + CLOCK_RATE_ERROR) plus a margin from the time that it saw that renewal. Later
  renewals do not matter: etcd delivers them to the peer after the write, so the peer has applied the write by
  the time that they extend its lease.

* The peer gave up its lease, or its node agent reported that its process has exited.

These rules need every renewal, but a partition that loads the store sees only each peer's last *committed*
one. A request that timed out can commit late and overwrite a newer renewal, so that entry proves nothing
about the peer's lease. After a load, each peer is therefore assumed to hold a *hidden lease*, which neither a
surrender nor an exit ends. The assumption lasts for one lease duration, or until a renewal arrives that the
peer built after the loaded revision.

A record is *pending* while the last write to it is not yet stable, and operations that depend on it wait. All
partitions use the same rule, so a client can never see the new state on one partition and then the old state
on another.

Times are seconds on the local CLOCK_BOOTTIME. The partitions' clocks need not show the same time, but their
speeds must differ by no more than CLOCK_RATE_ERROR.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple

from hsm_pool import limits
from hsm_pool.partition.core.model import RecordName

WAIT_SECONDS = limits.LEASE_SECONDS * (1 + limits.CLOCK_RATE_ERROR) + limits.WAIT_MARGIN_SECONDS
"""How long after a renewal was observed its sender may still hold the resulting lease."""
_RECEIPTS_MAX = 8
"""How many of a peer's receipts are retained, because one can arrive before its transaction."""


class Position(NamedTuple):
    """Identifies a transaction, and with it all earlier ones."""

    sequence: int
    digest: bytes
    epoch: int
    """A receipt is authenticated with this epoch's key, so an older key cannot confirm a newer write."""


class Receipt(NamedTuple):
    incarnation: int
    position: Position


@dataclass(frozen=True, slots=True)
class PeerRenewal:
    """The latest lease renewal received from another partition."""

    incarnation: int
    counter: int
    applied_sequence: int
    surrendered: bool
    observed_at: float
    lease_until: float = 0.0
    """When the lease that the sender reported holding ends.

    This excludes the extension that the renewal itself requests. The sender does not gain that extension
    while its clock is skewed or its etcd watch is stuck.
    """
    applied_revision: int = 0
    receives_receipts: bool = False
    """Whether this partition's receipts reach the sender."""


@dataclass(frozen=True, slots=True)
class _Hold:
    """Another partition that a write must wait for before the write becomes visible to reads.

    That partition has not confirmed that it applied the write, so it may serve the old data until its lease
    expires. ``until`` is the latest possible expiry time.
    """

    index: int
    incarnation: int | None
    """None for a hidden lease, which a process that was never seen may hold."""
    until: float


@dataclass(slots=True)
class _Pending:
    sequence: int
    names: tuple[RecordName, ...]
    holds: tuple[_Hold, ...]
    position: Position | None = None
    """None after a load, which only renewals can confirm."""


def _pending_name(name: RecordName) -> RecordName:
    """Return the name under which unfinished writes to a record are tracked. Key names are lowercased.

    Key names are case-insensitive, so a read of key "a" must wait for an unfinished write to key "A".
    """
    return ("key", name[1].lower()) if name[0] == "key" else name


class FreshnessTracker:
    """One partition's view of the other partitions' leases. Not thread-safe."""

    def __init__(self, own_index: int) -> None:
        self._own_index = own_index
        self._peers: dict[int, PeerRenewal] = {}
        """The latest renewal of each peer. An entry is replaced, but never removed."""
        self._receipts: dict[int, deque[Receipt]] = {}
        """The latest receipts of each peer, in ascending order."""
        self._exited: dict[int, int] = {}
        """The highest incarnation of each peer that is known to have exited. It never decreases."""
        self._reported: dict[int, int] = {}
        """The incarnation that a peer's unverified renewal stated, until its next verified one."""
        self._queue: deque[_Pending] = deque()
        """The applied transactions that are not stable yet, in the order of their sequence."""
        self._pending: dict[RecordName, int] = {}
        """For each record that a transaction in ``_queue`` changed, the last such sequence."""
        self._hidden: dict[int, _Hold] = {}
        """The hidden lease of each peer that has sent no new renewal since the last load."""
        self._reloaded_revision = 0
        """The etcd revision of the last load."""
        self._reloaded_sequence = 0
        """The sequence of the last load. Until it is stable, every record is pending."""
        self.stable_sequence = 0
        """All transactions up to this one are stable. Only a load can lower it."""

    def peers(self) -> dict[int, PeerRenewal]:
        return dict(self._peers)

    def observe_renewal(self, index: int, renewal: PeerRenewal) -> bool:
        """Record a peer's renewal. Return False if it is this partition's own, or not newer than the last."""
        if index == self._own_index:
            return False
        known = self._peers.get(index)
        if known and (renewal.incarnation, renewal.counter) <= (known.incarnation, known.counter):
            return False
        self._peers[index] = renewal
        self._reported.pop(index, None)
        if renewal.applied_revision >= self._reloaded_revision:
            # The peer built this renewal after every renewal that the load may have missed.
            self._hidden.pop(index, None)
        return True

    def observe_receipt(self, index: int, receipt: Receipt) -> None:
        known = self._receipts.setdefault(index, deque(maxlen=_RECEIPTS_MAX))
        if not known or known[-1] < receipt:
            known.append(receipt)
        self._confirm(index, receipt)

    def forget_receipts(self, index: int) -> None:
        self._receipts.pop(index, None)

    def _confirm(self, index: int, receipt: Receipt) -> None:
        """Stop waiting for the receipt's sender, in its transaction and the earlier ones, if that is applied.

        Other incarnations are not affected, because a replaced process can run beside its successor.
        """
        is_covered = False
        sender = (index, receipt.incarnation)
        for pending in reversed(self._queue):
            is_covered |= pending.position == receipt.position
            if is_covered:
                pending.holds = tuple(
                    hold for hold in pending.holds if (hold.index, hold.incarnation) != sender
                )

    def receipts_from(self) -> frozenset[int]:
        """Return the peers whose receipts can replace their renewals, because none is known to be missing."""
        return frozenset(
            index
            for index, peer in self._peers.items()
            if index not in self._hidden
            and (receipts := self._receipts.get(index))
            and receipts[-1].incarnation == peer.incarnation
            and receipts[-1].position.sequence >= peer.applied_sequence
        )

    def all_receive_receipts(self, now: float) -> bool:
        return all(self._peers[index].receives_receipts for index in self.lease_holders(now))

    def is_superseded(self, index: int, incarnation: int) -> bool:
        """Return whether a peer is known to have restarted since this incarnation."""
        known = self._peers.get(index)
        return known is not None and incarnation < known.incarnation

    def incarnation_seen(self, index: int) -> int:
        """Return the highest known boot count (incarnation) of another partition, or 0 if none is known.

        The number may come from a lease renewal that could not be verified (see :meth:`observe_unverified`).
        An unverified number is only provisional: it grants no lease, and the partition's next verified
        renewal replaces it, even with a lower number.
        """
        known = self._peers.get(index)
        return max(known.incarnation if known else 0, self._reported.get(index, 0))

    def observe_unverified(self, index: int, now: float, incarnation: int) -> None:
        """Record a peer's renewal that could not be authenticated, because its key has since been rotated.

        To be safe, assume that the renewal was valid and that the peer may now hold a lease. ``incarnation``
        is the boot count that the renewal states, or 0 if it is unknown.
        """
        if index == self._own_index:
            return
        self._reported[index] = max(incarnation, self._reported.get(index, 0))
        known = self._peers.get(index)
        incarnation_min = self._exited.get(index, 0) + 1
        if known and known.incarnation >= incarnation_min:
            self._peers[index] = replace(known, surrendered=False, observed_at=now)
        else:
            self._peers[index] = PeerRenewal(incarnation_min, 0, 0, False, now)

    def observe_exit(self, index: int, incarnation: int) -> None:
        """Record a node agent's report that a partition's process has exited.

        ``incarnation`` is the boot count of that process. The report is ignored if it is higher than the boot
        count in the partition's latest known lease renewal, or if no renewal is known.
        """
        known = self._peers.get(index)
        if known is not None and incarnation <= known.incarnation:
            self._exited[index] = max(incarnation, self._exited.get(index, 0))

    def applied(
        self, sequence: int, names: tuple[RecordName, ...], now: float, position: Position | None = None
    ) -> None:
        """Record that a transaction was applied here. The records that it changed become pending."""
        names = tuple(map(_pending_name, names))
        self._queue.append(_Pending(sequence, names, self._holds(), position))
        for index, receipts in self._receipts.items():
            for receipt in receipts:
                if receipt.position.sequence == sequence:
                    self._confirm(index, receipt)
        for name in names:
            self._pending[name] = sequence
        self.advance(now)

    def reset(self, sequence: int, revision: int, now: float) -> None:
        """Record that the state was reloaded from etcd. Call this after observing the loaded renewals.

        Reads of every record then wait until no other partition can still serve an older state.
        """
        self._queue.clear()
        self._pending.clear()
        self._hidden = {index: _Hold(index, None, now + WAIT_SECONDS) for index in self._peers}
        self._reloaded_revision = revision
        self._reloaded_sequence = sequence
        self._queue.append(_Pending(sequence, (), self._holds()))
        self.stable_sequence = min(self.stable_sequence, sequence - 1)
        self.advance(now)

    def advance(self, now: float) -> bool:
        """Mark transactions as stable once no peer can serve the older data; return whether any were."""
        moved = False
        while self._queue and self._released(self._queue[0], now):
            done = self._queue.popleft()
            self.stable_sequence = max(self.stable_sequence, done.sequence)
            for name in done.names:
                if self._pending.get(name) == done.sequence:
                    del self._pending[name]
            moved = True
        return moved

    def next_release(self) -> float | None:
        """Return when the last lease that holds back the oldest pending transaction expires, or None."""
        if not self._queue:
            return None
        return max((hold.until for hold in self._queue[0].holds if self._holds_on(hold)), default=0.0)

    def pending_sequence(self, name: RecordName) -> int:
        """Return the sequence number of the write that a read of this record must wait for, or 0 if none."""
        name = _pending_name(name)
        if self.stable_sequence < self._reloaded_sequence:
            return self._pending.get(name, self._reloaded_sequence)
        return self._pending.get(name, 0)

    def serving(self, now: float) -> frozenset[int]:
        """Return the other partitions that report that they currently hold a lease to serve requests."""
        return frozenset(index for index in self.lease_holders(now) if now < self._peers[index].lease_until)

    def lease_holders(self, now: float) -> frozenset[int]:
        """Return the other partitions whose last lease renewal is so recent that it may still be valid.

        Each renewal also reports whether its sender already holds a lease. :meth:`serving` requires such a
        report, but this method does not.
        """
        return frozenset(
            index
            for index, peer in self._peers.items()
            if not peer.surrendered
            and peer.incarnation > self._exited.get(index, 0)
            and now < peer.observed_at + limits.LEASE_SECONDS
        )

    def running(self) -> frozenset[int]:
        """Return the indexes of the other partitions that have neither given up their lease nor exited."""
        return frozenset(hold.index for hold in self._known_holds())

    def _holds(self) -> tuple[_Hold, ...]:
        return (*self._known_holds(), *self._hidden.values())

    def _known_holds(self) -> tuple[_Hold, ...]:
        return tuple(
            _Hold(index, peer.incarnation, peer.observed_at + WAIT_SECONDS)
            for index, peer in self._peers.items()
            if not peer.surrendered and peer.incarnation > self._exited.get(index, 0)
        )

    def _holds_on(self, hold: _Hold) -> bool:
        return hold.incarnation is None or hold.incarnation > self._exited.get(hold.index, 0)

    def _released(self, pending: _Pending, now: float) -> bool:
        for hold in pending.holds:
            shown = self._peers[hold.index].applied_sequence >= pending.sequence
            if not shown and self._holds_on(hold) and now < hold.until:
                return False
        return True


def clock_skew_seconds(offsets: dict[int, float], own_index: int) -> float:
    """Return how far this partition's clock is from the median of all known clocks.

    ``offsets`` holds each partition's wall-clock time minus the local CLOCK_BOOTTIME, in seconds. The result
    is 0.0 if fewer than three are known, because two clocks that disagree do not show which is wrong.
    """
    if len(offsets) < 3 or own_index not in offsets:
        return 0.0
    ordered = sorted(offsets.values())
    return abs(offsets[own_index] - ordered[len(ordered) // 2])


def agreed_clock_offset(offsets: Mapping[int, float], partitions: int) -> float | None:
    """Return the lower median of the offsets (see :func:`clock_skew_seconds`), which a majority has reached.

    Return None if fewer than a majority are known, because a single clock cannot be checked.
    """
    if 2 * len(offsets) <= partitions:
        return None
    return sorted(offsets.values())[(len(offsets) - 1) // 2]
