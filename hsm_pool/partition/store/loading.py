"""Verifies a full copy of the pool's records, read from etcd, against the hash chain before it is used."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import dataclass
from operator import itemgetter
from typing import Final

from hsm_pool import limits
from hsm_pool.common.health.fault_cause import FaultCause
from hsm_pool.partition.core.model import Record, RecordName
from hsm_pool.partition.core.state import State
from hsm_pool.partition.store import chain
from hsm_pool.partition.store.chain import Head, TableDigest
from hsm_pool.partition.store.lazy_records import SealedRecords, open_as_record, unreadable_record
from hsm_pool.partition.store.sealing import MissingEpoch, PoolKeys, RolledBack, Tampered, read_envelope
from mhsm.record.v1 import record_pb2

RECENT_TRANSACTIONS: Final = 1024
"""How many recent transaction ids are cached.

A partition that loads the store for the first time also verifies this many of the newest log entries.
"""


@dataclass(frozen=True, slots=True)
class LoadedTable:
    """All of the pool's records, loaded from etcd and verified against the hash chain."""

    head: Head
    header: bytes
    state: State
    table: TableDigest
    names: dict[bytes, RecordName]
    """Names of the decrypted records, by opaque id."""
    recent: OrderedDict[int, bytes]
    """Ids of the newest transactions, by sequence."""


def read_table(keys: PoolKeys, values: Mapping[str, bytes], known: tuple[int, bytes] | None) -> LoadedTable:
    """Verify and decrypt the pool's records. ``values`` holds all of its etcd keys, read at one revision.

    ``keys.epoch`` is the last epoch known to be active. ``known`` is the (sequence number, digest) of the
    last transaction that this partition applied, if any.

    Raises:
        Tampered: The records do not match the hash chain, or the chain lacks the ``known`` transaction.
        MissingEpoch: The records use a key-encryption key that this partition does not have.
    """
    head = _read_head(keys, values)
    recent = _verify_chain(keys, head, values, known)
    if head.epoch < keys.epoch:
        raise RolledBack(
            f"the store was rolled back: its last transaction uses key version (epoch) {head.epoch}, "
            f"but the active epoch is {keys.epoch}"
        )
    last = chain.read_log_entry(keys, values[chain.log_key(head.sequence)])
    state, table, names = _read_records(keys, values, head.epoch, last.table_digest)
    if last.table_digest != table.root():
        raise Tampered(
            f"the records in the store do not match the hash chain at transaction {head.sequence}: a record "
            "was changed, swapped, replayed, removed or added without a valid transaction"
        )
    if not last.epoch == head.epoch == state.pool().epoch:
        raise Tampered(f"transaction {head.sequence} does not use the pool's active key version (epoch)")
    header = values.get(chain.HEADER_KEY, b"")
    if state.pool().header_digest != chain.value_digest(header):
        raise Tampered("the pool header in the store does not match its digest in the chain")
    return LoadedTable(head, header, state, table, names, recent)


def log_slots(
    keys: PoolKeys, values: Mapping[str, bytes], known: tuple[int, bytes] | None, recorded: int
) -> list[tuple[str, str]]:
    """Return the (first key, exclusive end key) ranges of the log entries that a full load needs.

    The entries verify the chain since ``known`` (see :func:`read_table`), and update the audit log, whose
    last transaction is ``recorded``. ``values`` holds all of the pool's etcd keys except the log.

    Raises:
        Tampered: The head of the hash chain is missing or has an invalid MAC.
        MissingEpoch: The head uses a key-encryption key that this partition does not have.
    """
    newest = _read_head(keys, values).sequence
    oldest = min(known[0] if known else newest - RECENT_TRANSACTIONS, recorded, newest)
    if newest - oldest >= limits.LOG_RING_ENTRIES:
        return [(chain.LOG_PREFIX, chain.LOG_END)]
    first = chain.log_key(max(0, oldest))
    last = chain.log_key(newest)
    if first <= last:
        return [(first, f"{last}\x00")]
    return [(first, chain.LOG_END), (chain.LOG_PREFIX, f"{last}\x00")]


def audit_records(
    keys: PoolKeys, values: Mapping[str, bytes], head: Head, recorded: int
) -> list[tuple[int, list[bytes]]]:
    """Return (sequence number, audit records) for each transaction after ``recorded``, in order.

    Each log entry is verified against its digest in the following entry. Its MAC is not enough: an attacker
    who has an old key could rewrite the entries that were created with that key.

    Raises:
        Tampered: An entry does not match its digest in the hash chain.
    """
    oldest = max(recorded + 1, head.sequence - limits.LOG_RING_ENTRIES + 1)
    expected_digest = head.digest
    found = []
    for sequence in range(head.sequence, oldest - 1, -1):
        value = values.get(chain.log_key(sequence), b"")
        if chain.value_digest(value) != expected_digest:
            raise Tampered(f"the log entry of transaction {sequence} does not match its digest in the chain")
        entry = chain.read_log_entry(keys, value)
        expected_digest = entry.previous_digest
        found.append((entry.sequence, chain.read_audit(keys, entry)))
    return found[::-1]


def opaque_id_of(key: str) -> bytes:
    """Return the opaque id (the keyed hash of a record's name) in an etcd key.

    Raises:
        Tampered: The key does not contain a valid opaque id.
    """
    try:
        opaque_id = bytes.fromhex(key.removeprefix(chain.RECORD_PREFIX))
    except ValueError:
        opaque_id = b""
    if len(opaque_id) != 32:
        raise Tampered("a record is stored under an etcd key that is not a valid record id")
    return opaque_id


def _read_head(keys: PoolKeys, values: Mapping[str, bytes]) -> Head:
    value = values.get(chain.HEAD_KEY)
    if value is None:
        raise Tampered(
            "the store has lost the head of the chain of transactions (the pointer to its newest entry)"
        )
    try:
        return chain.read_head(keys, value)
    except Tampered:
        if _missed_epoch(keys, value, values.get(chain.HEADER_KEY, b"")):
            raise MissingEpoch from None
        raise


def _missed_epoch(keys: PoolKeys, head: bytes, header: bytes) -> bool:
    """Return whether the head and the pool header both name a newer epoch that this partition lacks.

    Neither value can be authenticated without the new key, so the result is only a hint. The partition must
    obtain the key from another partition, and then verify both values.
    """
    try:
        epoch = record_pb2.Head.FromString(head).epoch
        sealed = record_pb2.PoolHeader.FromString(header).sealed_epoch.epoch
    except Exception:  # noqa: BLE001 - the protobuf parser's own error
        return False
    return epoch == sealed and epoch > keys.epoch and not keys.holds(epoch)


def _verify_chain(
    keys: PoolKeys, head: Head, values: Mapping[str, bytes], known: tuple[int, bytes] | None
) -> OrderedDict[int, bytes]:
    """Verify that each entry of the hash chain links to the previous one, up to the newest entry, ``head``.

    Verification starts at ``known``, the last position that this partition applied. If ``known`` is None,
    only the most recent entries are verified. Return the ids of recent transactions by sequence number.
    """
    sequence, digest = known or (max(0, head.sequence - RECENT_TRANSACTIONS), b"")
    if head.sequence < sequence:
        raise RolledBack(
            f"the store was rolled back: it ends at transaction {head.sequence}, "
            f"but this partition has already applied transaction {sequence}"
        )
    if head.sequence - sequence >= limits.LOG_RING_ENTRIES:
        sequence = head.sequence - limits.LOG_RING_ENTRIES + 1
        digest = b""
    recent: OrderedDict[int, bytes] = OrderedDict()
    position: Head | None = None
    if sequence == 0:
        position = Head(0, chain.genesis_digest(keys.pool_id), b"")
    elif digest:
        position = _known_head(keys, values, sequence, digest)
    for next_sequence in range(sequence + 1, head.sequence + 1):
        value = values.get(chain.log_key(next_sequence))
        if value is None:
            raise Tampered(f"the log entry of transaction {next_sequence} is missing")
        entry = chain.read_log_entry(keys, value)
        if position is None:
            if entry.sequence != next_sequence:
                raise Tampered(
                    f"the hash chain is invalid: the log position for transaction {next_sequence} contains "
                    "another entry, which has a different sequence number"
                )
        else:
            chain.check_link(position, entry)
        position = Head(next_sequence, chain.value_digest(value), b"", entry.epoch)
        recent[next_sequence] = entry.transaction_id
        while len(recent) > RECENT_TRANSACTIONS:
            recent.popitem(last=False)
    if position is not None and position.digest != head.digest:
        raise Tampered(
            "the head of the chain (the pointer to the newest transaction) does not match the digest of its "
            "log entry"
        )
    return recent


class _Diverged(Tampered):
    """The store was rolled back and has grown since. Unlike RolledBack, a stale read cannot cause this."""

    cause = FaultCause.STORE_ROLLED_BACK


def _known_head(keys: PoolKeys, values: Mapping[str, bytes], sequence: int, digest: bytes) -> Head:
    value = values.get(chain.log_key(sequence), b"")
    if chain.value_digest(value) != digest:
        raise _Diverged(
            "the store does not contain the head of the hash chain as this partition last saw it "
            f"(transaction {sequence}): that log entry is missing or different"
        )
    return Head(sequence, digest, b"", chain.read_log_entry(keys, value).epoch)


def _read_records(
    keys: PoolKeys, values: Mapping[str, bytes], newest_epoch: int, table_digest: bytes
) -> tuple[State, TableDigest, dict[bytes, RecordName]]:
    epochs = range(1, newest_epoch + 1)
    stored = [
        (opaque_id_of(key), value) for key, value in values.items() if key.startswith(chain.RECORD_PREFIX)
    ]
    table = TableDigest()
    table.update((opaque_id, chain.value_digest(value)) for opaque_id, value in stored)
    records: list[tuple[int, RecordName, Record]] = []
    names: dict[bytes, RecordName] = {}
    deferred: list[tuple[int, int, bytes, bytes]] = []
    for opaque_id, value in stored:
        epoch, sequence, record_type = read_envelope(value)
        if SealedRecords.takes(record_type) and epoch in epochs and keys.holds(epoch):
            deferred.append((sequence, record_type, opaque_id, value))
            continue
        try:
            sequence, name, record = open_as_record(keys, opaque_id, value, epochs)
        except Tampered:
            if epoch in epochs and table.root() == table_digest:
                raise unreadable_record(sequence) from None
            raise
        records.append((sequence, name, record))
        names[opaque_id] = name
    deferred.sort(key=itemgetter(0))
    lazy = SealedRecords(keys, epochs, map(itemgetter(1, 2, 3), deferred))
    records.sort(key=itemgetter(0))
    return State(((name, record) for _, name, record in records), lazy), table, names
