"""A partition's in-memory copy of the pool's records, built from verified etcd revisions.

Before a transaction is applied, each record change in it is verified against the hash chain. This detects
tampering with etcd (guarantee G6). A mismatch raises :class:`~hsm_pool.partition.store.sealing.Tampered`, and
nothing is applied.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple, Protocol

from hsm_pool.partition.core.model import POOL, PoolRecord, Record, RecordName
from hsm_pool.partition.core.persistent import ShardedMap
from hsm_pool.partition.core.state import State
from hsm_pool.partition.store import chain, loading
from hsm_pool.partition.store.lazy_records import open_covered, unreadable_record
from hsm_pool.partition.store.sealing import PoolKeys, Tampered
from hsm_pool.partition.store.snapshot import Snapshot
from mhsm.record.v1 import record_pb2


class MutationLog(Protocol):
    """The audit log interface that a replica uses to record committed writes.

    A partition writes a transaction's audit records to this log before it reports the transaction as applied
    (guarantee G7, audit).
    """

    sequence: int
    """The sequence number of the newest transaction whose audit records are in the log."""

    @property
    def refuses(self) -> bool:
        """Whether the audit log is unwritable, in which case this partition must not serve."""

    def append(self, *records: bytes) -> None:
        """Write the records of operations that committed nothing."""

    def append_mutations(self, sequence: int, records: Sequence[bytes]) -> None:
        """Append the audit records of a transaction. Idempotent.

        Raises:
            AuditUnavailable: The records could not be written.
        """


class Transaction(NamedTuple):
    sequence: int
    writer: int
    names: tuple[RecordName, ...]


class Decoded(NamedTuple):
    """A verified transaction. Except in ``records``, records are identified by their opaque ids."""

    head: chain.Head
    entry: record_pb2.LogEntry
    table: chain.TableDigest
    records: dict[RecordName, Record]
    names: dict[bytes, RecordName]
    deleted: list[bytes]
    unreadable: list[bytes]
    """The object versions that were written, but cannot be decoded."""
    audit: list[bytes]


class AppliedState:
    """The caller of each method except :meth:`decode` must hold the replica's lock."""

    def __init__(
        self,
        keys: PoolKeys,
        log: MutationLog,
        on_removed: Callable[[RecordName], None],
        *,
        retains_sealed: bool,
    ) -> None:
        self._log = log
        self._on_removed = on_removed
        genesis = chain.Head(0, chain.genesis_digest(keys.pool_id), b"")
        self._no_sealed = ShardedMap[str, bytes]() if retains_sealed else None
        self.snapshot = Snapshot(genesis, State(), keys, chain.TableDigest(), self._no_sealed)
        """It is replaced as a whole, so readers need no lock."""
        self.revision = 0
        """The last etcd revision that was applied, including those that only renewed a lease."""
        self._names: dict[bytes, RecordName] = {}
        """The name of each decoded record, by its opaque id. A deletion names only the id."""
        self._recent: OrderedDict[int, bytes] = OrderedDict()
        """The ids of the latest transactions by sequence, oldest first. They resolve an unknown commit."""
        self._last: tuple[Snapshot, Mapping[str, bytes | None], Decoded] | None = None
        """The arguments and result of the latest :meth:`decode`."""

    def add_keys(self, keys: PoolKeys, active_generation: int) -> None:
        self.snapshot = replace(self.snapshot, keys=self.snapshot.keys.merged(keys, active_generation))

    def load(self, revision: int, values: Mapping[str, bytes], loaded: loading.LoadedTable) -> None:
        """Replace the records with the verified result of a full load, and audit the missed transactions."""
        keys = self.snapshot.keys
        for name in self.snapshot.state.names():
            if loaded.state.get(name) is None:
                self._on_removed(name)
        for sequence, records in loading.audit_records(keys, values, loaded.head, self._log.sequence):
            self._log.append_mutations(sequence, records)
        self.snapshot = Snapshot(
            loaded.head,
            loaded.state,
            keys.at_epoch(loaded.head.epoch),
            loaded.table,
            _retain(self._no_sealed, values),
        )
        self.revision = revision
        self._names = loaded.names
        self._recent = loaded.recent

    def advance(self, revision: int) -> None:
        self.revision = revision

    def transaction_at(self, sequence: int) -> bytes | None:
        return self._recent.get(sequence)

    def decode(self, snapshot: Snapshot, values: Mapping[str, bytes | None]) -> Decoded:
        """Call :func:`decode_transaction` with a cache, so that a writer decodes its transaction once."""
        last = self._last
        if last is None or last[0] is not snapshot or last[1] != values:
            last = (snapshot, values, decode_transaction(snapshot, values))
            self._last = last
        return last[2]

    def apply(self, values: Mapping[str, bytes | None]) -> Transaction:
        """Verify and apply the etcd values that one transaction wrote."""
        snapshot = self.snapshot
        decoded = self.decode(snapshot, values)
        self._last = None  # the old snapshot may hold purged records
        head = decoded.head
        overwritten = self._names_of(decoded.unreadable)
        if any(name[0] != "version" for name in overwritten):
            raise unreadable_record(head.sequence)
        # The previous value of an unreadable version is outdated, so it must not be served.
        changes: dict[RecordName, Record | None] = dict.fromkeys(
            overwritten + self._names_of(decoded.deleted)
        )
        changes.update(decoded.records)
        self._log.append_mutations(head.sequence, decoded.audit)
        self.snapshot = Snapshot(
            head,
            snapshot.state.apply(changes),
            snapshot.keys.at_epoch(head.epoch),
            decoded.table,
            _retain(snapshot.sealed, values),
        )
        self._names.update(decoded.names)
        for opaque_id in (*decoded.unreadable, *decoded.deleted):
            self._names.pop(opaque_id, None)
        for name, changed in changes.items():
            if changed is None:
                self._on_removed(name)
        self._recent[head.sequence] = decoded.entry.transaction_id
        while len(self._recent) > loading.RECENT_TRANSACTIONS:
            self._recent.popitem(last=False)
        return Transaction(head.sequence, decoded.entry.partition_index, tuple(changes))

    def _names_of(self, opaque_ids: list[bytes]) -> list[RecordName]:
        """Return the names of the existing, readable records among these IDs (keyed hashes of names)."""
        lazy = self.snapshot.state.lazy
        names = []
        for opaque_id in opaque_ids:
            name = self._names.get(opaque_id)
            if name is None and lazy:
                name = lazy.name_of(opaque_id)
            if name:
                names.append(name)
        return names


def _retain(
    sealed: ShardedMap[str, bytes] | None, values: Mapping[str, bytes | None]
) -> ShardedMap[str, bytes] | None:
    if sealed is None:
        return None
    return sealed.updated(
        {key: value for key, value in values.items() if key.startswith(chain.RECORD_PREFIX)}
    )


def decode_transaction(snapshot: Snapshot, values: Mapping[str, bytes | None]) -> Decoded:
    """Verify that the etcd values are the transaction that follows ``snapshot``, and decrypt them."""
    head_value = values[chain.HEAD_KEY]
    if head_value is None:
        raise Tampered(
            "the head of the chain of transactions (the pointer to its newest entry) was deleted from etcd"
        )
    head = chain.read_head(snapshot.keys, head_value)
    log_value = values.get(chain.log_key(head.sequence))
    if log_value is None or chain.value_digest(log_value) != head.digest:
        raise Tampered(f"the hash chain ends at transaction {head.sequence}, which has no matching log entry")
    entry = chain.read_log_entry(snapshot.keys, log_value)
    chain.check_link(snapshot.head, entry)
    epochs = range(entry.epoch, entry.epoch + 1)
    digests: list[tuple[bytes, bytes]] = []
    records: dict[RecordName, Record] = {}
    deleted: list[bytes] = []
    unreadable: list[bytes] = []
    expected = {chain.HEAD_KEY, chain.log_key(head.sequence)}
    names: dict[bytes, RecordName] = {}
    for change in entry.changes:
        key = chain.record_key(change.opaque_id)
        expected.add(key)
        if change.old_digest != snapshot.table.get(change.opaque_id):
            raise Tampered(
                f"transaction {head.sequence} changes a record, but the old value that it expects "
                "differs from this partition's copy"
            )
        digests.append((change.opaque_id, change.new_digest))
        if not change.new_digest:
            if key not in values or values[key] is not None:
                raise Tampered(f"a record deleted by transaction {head.sequence} is still in etcd")
            deleted.append(change.opaque_id)
            continue
        value = values.get(key)
        if value is None or chain.value_digest(value) != change.new_digest:
            raise Tampered(f"a record written by transaction {head.sequence} does not match its log entry")
        opened = open_covered(snapshot.keys, change.opaque_id, value, epochs)
        if opened is None:
            unreadable.append(change.opaque_id)
            continue
        name, record = opened
        records[name] = record
        names[change.opaque_id] = name
    expected |= _check_header(snapshot, values.get(chain.HEADER_KEY), records.get(POOL))
    if set(values) - expected:
        raise Tampered(f"transaction {head.sequence} changes records that its log entry does not list")
    table = snapshot.table.after(digests)
    if table.root() != entry.table_digest:
        raise Tampered(
            f"the digest of all records after transaction {head.sequence} does not match its log entry"
        )
    pool = records.get(POOL)
    active_epoch = pool.epoch if isinstance(pool, PoolRecord) else snapshot.keys.epoch
    if not head.epoch == entry.epoch == active_epoch:
        raise Tampered(f"transaction {head.sequence} does not use the pool's active key version (epoch)")
    return Decoded(
        head, entry, table, records, names, deleted, unreadable, chain.read_audit(snapshot.keys, entry)
    )


def _check_header(snapshot: Snapshot, header: bytes | None, pool: Record | None) -> set[str]:
    """Verify the new pool header, if a transaction changes it.

    The header is the pool's unencrypted metadata in etcd, and the pool record holds its digest. If the
    transaction changes that digest, it must also write a header that matches the new digest.

    Return a set with the header's etcd key if the digest changed, and otherwise an empty set.
    """
    old = snapshot.state.pool().header_digest
    new = pool.header_digest if isinstance(pool, PoolRecord) else old
    if new == old:
        return set()  # the caller rejects a header that was written anyway
    if header is None or chain.value_digest(header) != new:
        raise Tampered("the pool header in etcd does not match its digest in the chain of transactions")
    return {chain.HEADER_KEY}
