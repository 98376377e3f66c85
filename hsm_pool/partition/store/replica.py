"""Linearizable reads from a partition's in-memory copy of the pool's records.

:class:`Replica` passes each etcd revision to its parts, which own the state:

* ``applied``: the verified records;
* ``lease``: whether this partition may serve;
* ``peers``: the other partitions' leases, and the writes that they have confirmed;
* ``idleness``, ``clock`` and ``turns``: when renewals pause, the pool's time, and who commits next.

The parts share one lock, so a revision changes all of them at once. Their methods that record an event
require the caller to hold it; those for the rest of the partition take it themselves.

A read first checks the partition's lease, then takes the latest snapshot, and then runs without the lock. The
order matters: a snapshot taken after a successful lease check contains every write that was acknowledged
before that check. The result is returned only after every partition that may be serving has applied the
writes that it depends on. A later read on another partition therefore cannot return older data (guarantee G2,
linearizability).
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Hashable, Mapping
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from hsm_pool.errors import LimitExceeded, MHSMError, NotFresh, PartitionDrained
from hsm_pool.partition.core.model import POOL, PoolRecord, Record, RecordName
from hsm_pool.partition.core.state import Overlay, State, View
from hsm_pool.partition.deadline import Deadline, boot_time
from hsm_pool.partition.store import chain, loading
from hsm_pool.partition.store.applied import AppliedState, MutationLog
from hsm_pool.partition.store.chain import Head
from hsm_pool.partition.store.clock import PoolClock
from hsm_pool.partition.store.etcd_client import Revision
from hsm_pool.partition.store.idleness import Idleness
from hsm_pool.partition.store.lease import Lease
from hsm_pool.partition.store.monitor import Monitor
from hsm_pool.partition.store.peers import Peers, Stopped
from hsm_pool.partition.store.receipts import Receipts
from hsm_pool.partition.store.renewals import Renewals
from hsm_pool.partition.store.sealing import PoolKeys, Tampered
from hsm_pool.partition.store.snapshot import Snapshot
from hsm_pool.partition.store.turn_taking import TurnTaking
from hsm_pool.partition.store.unreadable_versions import UnreadableVersions

T = TypeVar("T")
R = TypeVar("R")

_ATTEMPTS_MAX = 5
"""Maximum attempts to compute a response while the records that it depends on keep changing."""
_CACHE_ENTRIES_MAX = 4_096
"""Maximum number of cached read results."""
_LEASE_WAIT_SECONDS = 0.5
"""How long a request waits for a lease before it fails over to another partition."""


@dataclass(slots=True)
class ReadResult(Generic[T]):
    """The result of a read, and the records that it depends on."""

    value: T
    read_set: Mapping[RecordName, Record | None]
    checked_at: Head | None = None
    """The hash chain head at which those records were last confirmed to be unchanged."""


class Replica:
    """Thread-safe. The callbacks run on the thread that loads and applies revisions.

    Args:
        on_removed: Receives the name of each deleted record, with the lock held.
        on_header: Receives each new pool header.
        on_loaded: Receives the pool-wide settings after a full load, before its data is served.
        retains_sealed: Whether snapshots also hold the stored bytes, against which updates are checked.
    """

    def __init__(
        self,
        keys: PoolKeys,
        index: int,
        incarnation: int,
        *,
        mutation_log: MutationLog,
        wall_time_ms: Callable[[], int],
        on_removed: Callable[[RecordName], None],
        on_header: Callable[[bytes], None],
        on_loaded: Callable[[PoolRecord], None],
        retains_sealed: bool = False,
    ) -> None:
        self.index = index
        self._incarnation = incarnation
        self.mutation_log = mutation_log
        self.renewal_due = threading.Event()
        """Set when the partition must renew its lease at once."""
        self._on_header = on_header
        self._on_loaded = on_loaded
        self._cache: dict[Hashable, ReadResult[Any]] = {}
        """The results of reads that gave a cache key. An entry may be outdated, so ``read`` validates it."""
        self._monitor = Monitor()
        self._applied = AppliedState(keys, mutation_log, on_removed, retains_sealed=retains_sealed)
        self.decode = self._applied.decode
        self.unreadable = UnreadableVersions(self._applied)
        self.idleness = Idleness(self._monitor, self.renewal_due)
        self.clock = PoolClock(self._monitor, index, self._applied, self.idleness, wall_time_ms)
        self.lease = Lease(self._monitor, self.idleness, self.clock, mutation_log)
        self.peers = Peers(self._monitor, index, incarnation, self._applied, self.idleness, self.lease)
        self.turns = TurnTaking(self._monitor, index, self.lease, self.renewal_due)
        self.renewals = Renewals(
            monitor=self._monitor,
            index=index,
            incarnation=incarnation,
            applied=self._applied,
            idleness=self.idleness,
            clock=self.clock,
            lease=self.lease,
            peers=self.peers,
            turns=self.turns,
            due=self.renewal_due,
        )
        self.receipts = Receipts(self._monitor, index, incarnation, self._applied, self.peers, self.renewals)

    @property
    def snapshot(self) -> Snapshot:
        """The latest applied snapshot. Reading it takes no lock and does not check the lease."""
        return self._applied.snapshot

    @property
    def revision(self) -> int:
        return self._applied.revision

    def wait_until(self, predicate: Callable[[], bool], timeout_seconds: float) -> bool:
        """Wait until a predicate on the snapshot or the leases is true; return False on timeout.

        No revision is applied while the predicate runs, so it must be quick and must not block. It also runs
        on the threads that change the replica, so it must have no side effects.
        """
        with self._monitor:
            return self._monitor.wait_for(predicate, timeout_seconds)

    def wait_applied(self, sequence: int, timeout_seconds: float) -> bool:
        """Wait until transaction ``sequence`` is applied or the replica stops; return False on timeout."""
        return self.wait_until(
            lambda: self.lease.stopped or self.snapshot.head.sequence >= sequence, timeout_seconds
        )

    def transaction_at(self, sequence: int) -> bytes | None:
        """Return the ID of the transaction with this sequence number, if it was applied recently."""
        with self._monitor:
            return self._applied.transaction_at(sequence)

    def add_keys(self, keys: PoolKeys, active_generation: int = 0) -> None:
        """Add keys to the keyring. Only a committed transaction changes the active key-encryption key."""
        with self._monitor:
            self._applied.add_keys(keys, active_generation)

    def load(self, revision: int, values: Mapping[str, bytes], known: tuple[int, bytes] | None) -> None:
        """Replace the in-memory state with a full copy of the pool's records, read at one etcd revision.

        See ``loading.read_table`` for ``values`` and ``known``.

        Raises:
            Tampered: The records do not match the hash chain, or the chain lacks the ``known`` transaction.
            MissingEpoch: The records use a key-encryption key that this partition does not have.
        """
        loaded = loading.read_table(self.snapshot.keys, values, known)
        pool = loaded.state.pool()
        if known is None:
            self._check_first_start(values, pool)
        renewals = [value for key, value in values.items() if key.startswith(chain.FRESH_PREFIX)]
        if self.revision == 0:
            self._check_boot_count(values, pool)
        else:
            # A start skips this check, so that one history can be backed up while the other's machine is off.
            self.renewals.check_history(renewals, loaded.head)
        with self._monitor:
            self._applied.load(revision, values, loaded)
            self.lease.surrender()
            self.renewals.load(renewals)
            self._observe_membership()
            self.peers.observe_load(loaded.head.sequence)
            self._monitor.notify_ready()
        self._on_header(loaded.header)
        self._on_loaded(pool)
        self.idleness.keep_awake()
        self.renewal_due.set()

    def _observe_membership(self) -> None:
        pool = self.snapshot.state.pool()
        # Peers ignore the renewals of a replaced process, so it stays drained when its successor resumes.
        self.lease.observe_drain(leaving=self._is_replaced(pool) or self.index in pool.drained)

    def _is_replaced(self, pool: PoolRecord) -> bool:
        admission = pool.admissions.get(self.index)
        return admission is not None and self._incarnation < admission.incarnation

    def _check_boot_count(self, values: Mapping[str, bytes], pool: PoolRecord) -> None:
        """Check, before the first renewal, that no earlier process had this boot count or a higher one.

        Otherwise the peers would ignore this process's renewals as late ones, and would acknowledge writes
        without waiting for its lease (guarantee G2).
        """
        value = values.get(f"{chain.FRESH_PREFIX}{self.index}")
        if value is None or self._is_replaced(pool):
            return
        if self.renewals.parse(value).incarnation >= self._incarnation:
            raise Tampered(
                f"the boot count went backwards, so nodes/{self.index}/partition/incarnation was lost or "
                "restored from an old copy: run mhsm-fabric replace to let the partition rejoin the pool"
            )

    def _check_first_start(self, values: Mapping[str, bytes], pool: PoolRecord) -> None:
        """Check that a partition without a local state file is either new or an approved replacement.

        A partition saves its position in the hash chain to the state file before it first renews its lease.
        So if etcd holds a lease renewal from this partition but no position is saved, the disk was lost or
        replaced. Such a partition must not start, because without the position it cannot detect that etcd was
        rolled back (guarantee G6).
        """
        value = values.get(f"{chain.FRESH_PREFIX}{self.index}")
        if value is None:
            return
        last = self.renewals.parse(value)
        admission = pool.admissions.get(self.index)
        if admission is None or not admission.ready or last.incarnation >= admission.incarnation:
            raise Tampered(
                "the state file of this partition is missing, so its disk was probably lost: run "
                "mhsm-fabric replace to let it rejoin the pool"
            )

    def apply(self, revision: Revision) -> bool:
        """Apply all changes of one etcd revision. Return whether the caller must confirm it with a receipt.

        Raises:
            Tampered: The revision does not match the hash chain.
        """
        values = {change.key: change.value for change in revision.changes}
        renewals = [values.pop(key) for key in list(values) if key.startswith(chain.FRESH_PREFIX)]
        changes_pool = False
        with self._monitor:
            if revision.revision <= self.revision:
                return False
            if chain.HEAD_KEY in values:
                applied = self._applied.apply(values)
                self.turns.observe_transaction(applied.writer, applied.sequence)
                self._observe_membership()
                self.peers.observe_transaction(applied.names)
                changes_pool = POOL in applied.names
            elif values:
                entry = next(iter(values)).split("/")[0]
                raise Tampered(
                    f"etcd entry {entry} was changed, but the hash chain has no record of the change"
                )
            for value in renewals:
                if value is not None:
                    self.renewals.observe(self.renewals.parse(value), from_watch=True)
            self._applied.advance(revision.revision)
            self.peers.release_confirmed()
            self._monitor.notify_ready()
        header = values.get(chain.HEADER_KEY)
        if header:
            self._on_header(header)
        is_renewing = self.renewals.request_if_awaited()
        if chain.HEAD_KEY not in values:
            return False
        self.idleness.keep_awake()
        # Drains and rotations take effect through renewals. And a partition that catches up after a pause
        # must not sync its disk for each transaction.
        if changes_pool or not self.lease.remaining():
            self.renewal_due.set()
            return False
        return not is_renewing  # the renewer sends a receipt too

    def read(
        self, decide: Callable[[View], T], deadline: Deadline, cache_key: Hashable = None
    ) -> ReadResult[T]:
        """Run ``decide`` on a snapshot of the pool's records, as a linearizable read.

        With a ``cache_key``, the result is reused until one of the records that it read changes. The key must
        include every input of ``decide`` other than the records.

        Raises:
            NotFresh: There is no lease, or the other partitions did not confirm the records read in time.
            PartitionDrained: This partition is drained.
            MHSMError: The error that ``decide`` raised, once the other partitions have confirmed the records
                that it read.
        """
        self.idleness.keep_awake()
        cached = self._cache.get(cache_key)
        if cached is not None and self.unchanged(cached):
            return cached
        result = self._read_stable(decide, deadline)
        if cache_key is not None:
            if len(self._cache) >= _CACHE_ENTRIES_MAX:
                self._cache.clear()
            self._cache[cache_key] = result
        return result

    def _read_stable(self, decide: Callable[[View], T], deadline: Deadline) -> ReadResult[T]:
        while True:
            self._await_lease(deadline)
            snapshot = self._applied.snapshot
            overlay = Overlay(snapshot.state)
            error: MHSMError | None = None
            value: T | None = None
            try:
                value = decide(overlay)
            except LimitExceeded:
                # A limit error depends on all counted records, so a retry might never find them stable.
                self._confirm(snapshot, deadline)
                raise
            except MHSMError as raised:
                error = raised
            with self._monitor:
                awaited = self.awaited(snapshot, overlay.reads)
                if awaited <= self.peers.stable_sequence and self.lease.remaining():
                    break
                self.peers.wait_stable(awaited, deadline)
        if error is not None:
            raise error
        read_set = {name: snapshot.state.get(name) for name in overlay.reads}
        return ReadResult(value, read_set, snapshot.head)  # type: ignore[arg-type]

    def awaited(
        self, snapshot: Snapshot, reads: Collection[RecordName], error: MHSMError | None = None
    ) -> int:
        """Return the transaction number that all serving partitions must apply before a response is sent.

        ``snapshot`` is the one that was read, and may be older than the latest. A limit error is based on a
        count, so it also depends on records that are not in ``reads``.
        """
        if isinstance(error, LimitExceeded):
            return snapshot.head.sequence
        pending = self.peers.pending_sequence(reads)
        # The tracker knows only a record's latest change, which may hide an earlier one in the snapshot.
        return min(pending, snapshot.head.sequence)

    def respond(
        self,
        decide: Callable[[View], T],
        compute: Callable[[T], R],
        deadline: Deadline,
        conflict_message: str,
        cache_key: Hashable = None,
    ) -> R:
        """Compute a response from a :meth:`read`, retrying if the records that were read change meanwhile.

        Raises:
            NotFresh: There is no lease, or the records kept changing.
            MHSMError: ``decide`` or ``compute`` raised it.
        """
        for _ in range(_ATTEMPTS_MAX):
            result = self.read(decide, deadline, cache_key)
            response = compute(result.value)
            if self.idleness.asleep:  # the computation took longer than the pool waits before it sleeps
                self.peers.await_awake(deadline)
            if self.unchanged(result):
                return response
        raise NotFresh(conflict_message)

    def unchanged(self, result: ReadResult[T]) -> bool:
        """Return whether this partition still holds its lease, and no record that was read has changed."""
        if not self.lease.remaining():
            return False
        snapshot = self._applied.snapshot
        if result.checked_at is not snapshot.head:
            find = snapshot.state.get
            for name, record in result.read_set.items():
                if find(name) is not record:
                    return False
            result.checked_at = snapshot.head
        return True

    def stable_snapshot(self, deadline: Deadline) -> Snapshot:
        """Return a snapshot of the records that includes every write acknowledged to a client so far.

        This method waits until all serving partitions have applied the writes in that snapshot.

        Raises:
            NotFresh: There is no lease, or the other partitions did not confirm the snapshot in time.
            PartitionDrained: This partition is drained.
        """
        self._await_lease(deadline)
        snapshot = self._applied.snapshot
        self._confirm(snapshot, deadline)
        return snapshot

    def read_all(self, decide: Callable[[State], T], deadline: Deadline) -> T:
        """Run ``decide`` on a snapshot that all serving partitions have applied.

        Use this for reads that depend on all records, such as listings.
        """
        value = decide(self.stable_snapshot(deadline).state)
        self._await_lease(deadline)
        return value

    def _confirm(self, snapshot: Snapshot, deadline: Deadline) -> None:
        """Wait until all serving partitions have applied a snapshot and this partition has a valid lease."""
        self.peers.wait_stable(snapshot.head.sequence, deadline)
        self._await_lease(deadline)

    def _await_lease(self, deadline: Deadline) -> None:
        self.idleness.keep_awake()
        if self.lease.remaining():
            return
        with self._monitor:
            self.idleness.keep_awake()  # the partition may have fallen asleep just now
            # A lease would have bridged an etcd election, so a partition that slept waits equally long.
            until = min(deadline.at, boot_time() + max(_LEASE_WAIT_SECONDS, self.lease.standby_remaining()))
            while not self.lease.remaining():
                if self.lease.stopped:
                    raise Stopped
                if self.lease.drained:
                    raise PartitionDrained("this partition is drained; send the request to another partition")
                remaining = until - boot_time()
                if remaining <= 0:
                    raise NotFresh(
                        "this partition cannot confirm that its data is current: it holds no freshness lease"
                    )
                with deadline.idle():
                    self._monitor.wait_for(
                        lambda: self.lease.stopped or self.lease.drained or self.lease.remaining() > 0,
                        remaining,
                    )
