"""The pool's hash chain, which makes tampering with etcd detectable (guarantee G6).

Each transaction adds one log entry to the chain. The entry contains the digest of the previous entry, the old
and new digest of each changed record, and a digest of all records after the change (the "table"). A partition
applies transactions only in sequence order, and only if these digests match. At startup, the loaded records
must match the table digest in the newest entry (the "head").

**Epochs.** An epoch is a version of the pool's key-encryption key. A transaction belongs to the epoch that is
active after it is applied, so the transaction that activates an epoch is the first of that epoch. The keys of
that epoch protect the transaction's head, log entry, changed records and audit records. Epochs never decrease
along the chain. Once the chain has reached a newer epoch, an attacker who has only older keys therefore
cannot add transactions to it (guarantee G4).
"""

from __future__ import annotations

import bisect
import hashlib
import os
import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from hsm_pool import limits
from hsm_pool.partition.core.model import POOL, PoolRecord, Record, RecordName
from hsm_pool.partition.store import codec
from hsm_pool.partition.store.sealing import PoolKeys, Tampered, open_record, seal_record
from mhsm.record.v1 import record_pb2

HEAD_KEY = "head"
HEADER_KEY = "header"
RECORD_PREFIX = "record/"
LOG_PREFIX = "log/"
LOG_END = "log0"
"""The smallest key that sorts after all log keys."""
FRESH_PREFIX = "fresh/"

_HEAD_LABEL = b"mhsm/head/v1"
_LOG_LABEL = b"mhsm/log/v1"
_GENESIS_LABEL = b"mhsm/genesis/v1"
_AUDIT: RecordName = ("audit",)
_BUCKETS = 256


@dataclass(frozen=True, slots=True)
class Head:
    """The end of the hash chain: the newest transaction's sequence number and the digest of its log entry."""

    sequence: int
    digest: bytes
    value: bytes
    """The serialized head, as stored in etcd."""
    epoch: int = 0
    """The epoch of the head's transaction; 0 before the first transaction."""


@dataclass(frozen=True, slots=True)
class Transaction:
    """An etcd transaction that commits only if no other has extended the hash chain since it was built."""

    transaction_id: bytes
    sequence: int
    puts: Mapping[str, bytes]
    deletes: tuple[str, ...]


class TableDigest:
    """A SHA-256 digest over the (id, digest) pairs of all stored records.

    The pairs are sorted and hashed in 256 buckets, so a change rehashes only its own bucket.
    """

    def __init__(self) -> None:
        # Each entry is an id followed by its digest, so entries sort by id. Buckets are copy-on-write.
        self._buckets: list[list[bytes]] = [[]] * _BUCKETS
        self._digests = [_bucket_digest([])] * _BUCKETS
        self._changed: set[int] = set()
        """Buckets whose cached digest is stale."""

    def get(self, opaque_id: bytes) -> bytes:
        """Return the digest of the stored value of the record ``opaque_id``, or b"" if there is no record."""
        bucket = self._buckets[opaque_id[0]]
        position = bisect.bisect_left(bucket, opaque_id)
        found = bucket[position] if position < len(bucket) else b""
        return found[len(opaque_id) :] if found.startswith(opaque_id) else b""

    def after(self, changes: Iterable[tuple[bytes, bytes]]) -> TableDigest:
        """Return a copy with the (record id, digest) changes applied. An empty digest removes the id."""
        copy = TableDigest()
        copy._buckets = self._buckets.copy()
        copy._digests = self._digests.copy()
        copy._changed = self._changed.copy()
        copy.update(changes)
        return copy

    def update(self, changes: Iterable[tuple[bytes, bytes]]) -> None:
        """Apply the given (record id, digest) changes in place. An empty digest removes the id."""
        shared = self._buckets.copy()
        for opaque_id, digest in changes:
            index = opaque_id[0]
            if self._buckets[index] is shared[index]:
                self._buckets[index] = shared[index].copy()
            bucket = self._buckets[index]
            position = bisect.bisect_left(bucket, opaque_id)
            known = position < len(bucket) and bucket[position].startswith(opaque_id)
            bucket[position : position + known] = [opaque_id + digest] if digest else []
            self._changed.add(index)

    def root(self) -> bytes:
        for index in self._changed:
            self._digests[index] = _bucket_digest(self._buckets[index])
        self._changed.clear()
        return hashlib.sha256(b"mhsm/table/v1\x00" + b"".join(self._digests)).digest()


def _bucket_digest(bucket: list[bytes]) -> bytes:
    return hashlib.sha256(b"".join(bucket)).digest()


def value_digest(value: bytes) -> bytes:
    return hashlib.sha256(value).digest()


def genesis_digest(pool_id: str) -> bytes:
    """Return the initial digest of the hash chain, which the first log entry refers to as its predecessor."""
    return hashlib.sha256(_GENESIS_LABEL + b"\x00" + pool_id.encode()).digest()


def log_key(sequence: int) -> str:
    """Return the etcd key of a log entry. The log is a ring buffer, so a new entry reuses an old key."""
    return f"{LOG_PREFIX}{sequence % limits.LOG_RING_ENTRIES:05d}"


def record_key(opaque_id: bytes) -> str:
    return RECORD_PREFIX + opaque_id.hex()


def build_transaction(
    keys: PoolKeys,
    partition_index: int,
    head: Head,
    table: TableDigest,
    changes: Mapping[RecordName, Record | None],
    audit: Sequence[bytes],
    header: bytes = b"",
) -> Transaction:
    """Encrypt record changes, and build the etcd transaction that appends them to the hash chain.

    ``head`` is the current end of the chain. ``changes`` may be empty. If a new pool header is given,
    ``changes`` must include a pool record that holds the header's digest.

    The transaction also carries the ``audit`` records of its writes, so that every partition can add each
    committed write to its own audit log (guarantee G7).
    """
    sequence = head.sequence + 1
    pool = changes.get(POOL)
    epoch = pool.epoch if isinstance(pool, PoolRecord) else keys.epoch
    puts: dict[str, bytes] = {}
    deletes: list[str] = []
    digests: list[tuple[bytes, bytes]] = []
    entry = record_pb2.LogEntry(
        sequence=sequence,
        transaction_id=os.urandom(16),
        previous_digest=head.digest,
        partition_index=partition_index,
        epoch=epoch,
    )
    for name, record in sorted(changes.items()):
        opaque_id = keys.opaque_id(name)
        old = table.get(opaque_id)
        if record is None:
            if not old:
                continue
            deletes.append(record_key(opaque_id))
            new = b""
        else:
            record_type, body = codec.encode(record)
            value = seal_record(keys, epoch, record_type, opaque_id, sequence, head.digest, body)
            puts[record_key(opaque_id)] = value
            new = value_digest(value)
        digests.append((opaque_id, new))
        entry.changes.add(opaque_id=opaque_id, old_digest=old, new_digest=new)
    entry.table_digest = table.after(digests).root()
    body = zlib.compress(b"\n".join(audit))
    kind = record_pb2.RECORD_TYPE_AUDIT
    opaque_id = keys.opaque_id(_AUDIT)
    entry.sealed_audit = seal_record(keys, epoch, kind, opaque_id, sequence, head.digest, body)
    entry.mac = keys.mac(epoch, _LOG_LABEL, entry.SerializeToString(deterministic=True))
    log_value = entry.SerializeToString(deterministic=True)
    puts[log_key(sequence)] = log_value
    if header:
        puts[HEADER_KEY] = header
    puts[HEAD_KEY] = _head_value(keys, epoch, sequence, value_digest(log_value))
    return Transaction(entry.transaction_id, sequence, puts, tuple(deletes))


def _head_value(keys: PoolKeys, epoch: int, sequence: int, digest: bytes) -> bytes:
    head = record_pb2.Head(sequence=sequence, digest=digest, epoch=epoch)
    head.mac = keys.mac(epoch, _HEAD_LABEL, _head_content(head))
    return head.SerializeToString(deterministic=True)


def _head_content(head: record_pb2.Head) -> bytes:
    return head.epoch.to_bytes(4, "big") + head.sequence.to_bytes(8, "big") + head.digest


def read_head(keys: PoolKeys, value: bytes) -> Head:
    """Parse the stored head, and verify its MAC.

    Raises:
        Tampered: The head is malformed or its MAC is invalid.
    """
    try:
        message = record_pb2.Head.FromString(value)
    except Exception:  # noqa: BLE001
        raise Tampered(
            "the pointer to the newest transaction (the head of the chain) is not readable as protobuf"
        ) from None
    keys.check_mac(message.epoch, _HEAD_LABEL, _head_content(message), message.mac, "the head of the chain")
    return Head(message.sequence, message.digest, value, message.epoch)


def read_log_entry(keys: PoolKeys, value: bytes) -> record_pb2.LogEntry:
    """Parse a log entry and verify its MAC. Its position in the hash chain is not checked.

    Raises:
        Tampered: The entry is malformed or its MAC is invalid.
    """
    try:
        entry = record_pb2.LogEntry.FromString(value)
    except Exception:  # noqa: BLE001
        raise Tampered("a log entry of the hash chain is not readable as protobuf") from None
    mac = entry.mac
    entry.mac = b""
    keys.check_mac(entry.epoch, _LOG_LABEL, entry.SerializeToString(deterministic=True), mac, "a log entry")
    entry.mac = mac
    return entry


def read_audit(keys: PoolKeys, entry: record_pb2.LogEntry) -> list[bytes]:
    """Decrypt the audit records in a hash chain entry. The caller must already have verified the entry.

    Raises:
        Tampered: The records are missing, cannot be decrypted, or belong to another sequence.
    """
    if not entry.sealed_audit:
        raise Tampered(f"the log entry of transaction {entry.sequence} has no audit records")
    epochs = range(entry.epoch, entry.epoch + 1)
    kind, sequence, body = open_record(keys, keys.opaque_id(_AUDIT), entry.sealed_audit, epochs)
    if kind != record_pb2.RECORD_TYPE_AUDIT or sequence != entry.sequence:
        raise Tampered(
            f"the audit records of transaction {entry.sequence} have the wrong type or sequence number"
        )
    return zlib.decompress(body).split(b"\n")


def check_link(head: Head, entry: record_pb2.LogEntry) -> None:
    """Check that ``entry`` is the direct successor of ``head`` in the hash chain.

    Raises:
        Tampered: The sequence or previous digest does not match, or the epoch decreases.
    """
    if entry.sequence != head.sequence + 1:
        raise Tampered(
            f"transaction {entry.sequence} does not follow transaction {head.sequence} in the hash chain"
        )
    if entry.previous_digest != head.digest:
        raise Tampered(f"transaction {entry.sequence} does not contain the digest of the previous log entry")
    if entry.epoch < head.epoch:
        raise Tampered(
            f"transaction {entry.sequence} uses an outdated key version: epoch {head.epoch} has replaced "
            f"epoch {entry.epoch}"
        )
