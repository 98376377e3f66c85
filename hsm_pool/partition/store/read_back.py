"""Builds a transaction and decodes it again before it is sent, so that faulty code stores nothing.

The other partitions would apply a wrongly encoded record as readily as a correct one, or stop at it. This
check uses the writer's own decoder, so it misses a bug that both directions share. The firmware self-test
finds those with samples of the released formats.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import structlog

from hsm_pool.common import logs
from hsm_pool.errors import WriteNotVerified
from hsm_pool.partition.core.model import JournalRecord, ObjectVersion, Record, RecordName
from hsm_pool.partition.core.objects import unreadable
from hsm_pool.partition.core.regions import items
from hsm_pool.partition.core.state import Changes
from hsm_pool.partition.store import chain, codec
from hsm_pool.partition.store.applied import Decoded, decode_transaction
from hsm_pool.partition.store.sealing import open_record, open_version
from hsm_pool.partition.store.snapshot import Snapshot
from mhsm.record.v1 import record_pb2

_log = structlog.get_logger()


def build_verified(
    snapshot: Snapshot,
    index: int,
    changes: Changes,
    audit: Sequence[bytes],
    header: bytes = b"",
    decode: Callable[[Snapshot, Mapping[str, bytes | None]], Decoded] = decode_transaction,
) -> chain.Transaction:
    """Return partition ``index``'s transaction to follow ``snapshot``. See ``chain.build_transaction``.

    Raises:
        WriteNotVerified: A follower would reject the transaction, or read other values from it. The message
            names no object, because every caller in the batch receives it.
    """
    try:
        transaction = chain.build_transaction(
            snapshot.keys, index, snapshot.head, snapshot.table, changes, audit, header
        )
        decoded = decode(snapshot, {**transaction.puts, **dict.fromkeys(transaction.deletes)})
        difference = _find_difference(snapshot, transaction, decoded, changes, audit)
    except Exception as error:  # noqa: BLE001 - faulty code can raise anything
        _log.error("a transaction cannot be encoded or decoded", **logs.error_fields(error))
        difference = "a transaction"
    if difference:
        raise WriteNotVerified.of(difference)
    return transaction


def _find_difference(
    snapshot: Snapshot,
    transaction: chain.Transaction,
    decoded: Decoded,
    changes: Changes,
    audit: Sequence[bytes],
) -> str:
    """Return the first part of the transaction that differs from what was intended, or "" if none does."""
    if (decoded.head.sequence, decoded.entry.transaction_id) != (
        transaction.sequence,
        transaction.transaction_id,
    ):
        return "a log entry"
    if decoded.unreadable:
        return "a record of type version"
    if decoded.audit != list(audit):
        return "an audit record"
    for name in changes.keys() | decoded.records.keys():
        if decoded.records.get(name) != changes.get(name):
            return f"a record of type {name[0]}"
    removed = (snapshot.keys.opaque_id(name) for name, record in changes.items() if record is None)
    deleted = {opaque_id for opaque_id in removed if snapshot.table.get(opaque_id)}
    if set(decoded.deleted) != deleted or set(transaction.deletes) != set(map(chain.record_key, deleted)):
        return "a deletion"
    for opaque_id, name in decoded.names.items():
        record = decoded.records[name]
        for source in (name, *_restated_versions(record)):
            if is_misread(snapshot, source):
                return f"the previous value of a record of type {source[0]}"
        # An update keeps the stored material, for which this partition's code is not responsible.
        is_new = not snapshot.table.get(opaque_id)
        if is_new and isinstance(record, ObjectVersion) and not unreadable.is_placeholder(record):
            open_version(snapshot.keys, record)
    return ""


def _restated_versions(record: Record | None) -> list[RecordName]:
    """Return the versions whose attributes a recovery has copied into a journal for the other region."""
    if not isinstance(record, JournalRecord):
        return []
    restated = {write.field for write in record.writes if write.restates is not None}
    return list(filter(None, (items.version_of_field(record.item, field) for field in restated)))


def is_misread(snapshot: Snapshot, name: RecordName) -> bool:
    """Return whether a stored record changes if it is decoded and encoded.

    An update starts from the decoded record, so it would store the decoder's mistake on every partition.
    """
    if not snapshot.sealed or not snapshot.state.get(name):
        return False
    opaque_id = snapshot.keys.opaque_id(name)
    value = snapshot.sealed.get(chain.record_key(opaque_id))
    assert value is not None
    record_type, _, body = open_record(snapshot.keys, opaque_id, value)
    stored = record_pb2.Record.FromString(body)
    stored.DiscardUnknownFields()  # of a newer release, whose record levels allow their loss
    _, encoded = codec.encode(codec.decode(record_type, body))
    return record_pb2.Record.FromString(encoded) != stored
