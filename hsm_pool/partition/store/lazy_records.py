"""Lazy decryption of the records that a partition loads from etcd.

Most records are key versions or responses stored for retries, and most of those are never read. Each
encrypted value is already authenticated by the pool's hash chain, so a starting partition can serve requests
before it has decrypted them.
"""

from __future__ import annotations

import copy
import itertools
import threading
from collections import Counter
from collections.abc import Iterable
from typing import Final

from hsm_pool.common.health.fault_cause import FaultCause
from hsm_pool.partition.core.model import Record, RecordName, RequestRecord, name_of
from hsm_pool.partition.core.persistent import OrderedMap, ShardedMap
from hsm_pool.partition.store import codec
from hsm_pool.partition.store.sealing import PoolKeys, Tampered, open_record, read_envelope

_KINDS: Final[dict[int, str]] = {codec.REQUEST: "request", codec.KEY_VERSION: "version"}
"""The record types that are decrypted lazily. They are looked up by name and never listed."""
_KIND_NAMES: Final = frozenset(_KINDS.values())


class _UnreadableRecord(Tampered):
    cause = FaultCause.UNREADABLE_RECORD


def open_covered(
    keys: PoolKeys, opaque_id: bytes, value: bytes, epochs: range
) -> tuple[RecordName, Record] | None:
    """Decrypt a value whose digest is in the verified hash chain, which shows that a partition wrote it.

    Return None for an unreadable object version, which affects only its object.

    Raises:
        Tampered: The value is another unreadable record, or its epoch is not in ``epochs``.
    """
    try:
        _, name, record = open_as_record(keys, opaque_id, value, epochs)
    except Tampered:
        epoch, sequence, record_type = read_envelope(value)
        if epoch not in epochs:
            raise
        if record_type == codec.KEY_VERSION:
            return None
        raise unreadable_record(sequence) from None
    return name, record


def unreadable_record(sequence: int) -> Tampered:
    """Return the error that stops a partition, because the record may be one that restricts access."""
    return _UnreadableRecord(
        f"a record of transaction {sequence} cannot be read although it matches the hash chain, so the "
        "firmware that wrote it or this partition's firmware is faulty"
    )


def open_as_record(
    keys: PoolKeys, opaque_id: bytes, value: bytes, epochs: range
) -> tuple[int, RecordName, Record]:
    """Decrypt a record, and return the sequence number of its transaction, its name and the record.

    Raises:
        Tampered: The value was not encrypted by this pool as the record with the ID ``opaque_id``.
    """
    record_type, sequence, body = open_record(keys, opaque_id, value, epochs)
    try:
        record = codec.decode(record_type, body)
    except ValueError as error:
        raise Tampered(str(error)) from None
    except Exception as error:  # noqa: BLE001 - a faulty decoder can raise anything
        raise Tampered(f"decoding a record raised {type(error).__name__}") from None
    name = name_of(record)
    if keys.opaque_id(name) != opaque_id:
        raise Tampered("a record is stored under another record's id")
    return sequence, name, record


class _Entry:
    """One record that is decrypted on first access. All snapshots that contain the record share this object.

    On first access, ``value`` changes from the ciphertext to the decrypted record, or to None if it is an
    unreadable object version.
    """

    __slots__ = ("opaque_id", "size", "value")

    def __init__(self, opaque_id: bytes, value: bytes) -> None:
        self.opaque_id = opaque_id
        self.size = len(value)
        self.value: bytes | Record | None = value


class SealedRecords:
    """An immutable set of loaded records that are decrypted on first access. Thread-safe.

    Args:
        keys: A keyring with the key-encryption key of every record.
        epochs: The versions of the key-encryption key that a record may be encrypted under.
        records: (record type, opaque id, sealed value) of each record, oldest first.
    """

    def __init__(self, keys: PoolKeys, epochs: range, records: Iterable[tuple[int, bytes, bytes]]) -> None:
        self._keys = keys
        self._epochs = epochs
        self._bytes: Counter[str] = Counter()
        """The stored size of the records in this set, by their kind."""
        entries: dict[bytes, _Entry] = {}
        requests: dict[bytes, _Entry] = {}
        for record_type, opaque_id, value in records:
            entry = entries[opaque_id] = _Entry(opaque_id, value)
            self._bytes[_KINDS[record_type]] += entry.size
            if record_type == codec.REQUEST:
                requests[opaque_id] = entry
        self._entries = ShardedMap[bytes, _Entry]().updated(entries)
        self._requests = OrderedMap[bytes, _Entry]().updated(requests)
        self._opaque_ids: dict[RecordName, bytes] = {}
        """A cache of the hashed ids of decrypted records, which saves one HMAC per lookup.

        All copies of this set share the cache.
        """
        self._lock = threading.Lock()
        """Ensures that threads that decrypt a record concurrently get the same object."""

    @staticmethod
    def takes(record_type: int) -> bool:
        """Return whether records of this type are decrypted on first access, rather than when loaded."""
        return record_type in _KINDS

    def get(self, name: RecordName) -> Record | None:
        """Return a record, decrypting it on first use, or None if it is unreadable or not in this set."""
        entry = self._find(name)
        return self._decrypt(entry) if entry else None

    def name_of(self, opaque_id: bytes) -> RecordName | None:
        """Return the name of the record with the hashed ID ``opaque_id``, decrypting it if necessary."""
        entry = self._entries.get(opaque_id)
        record = self._decrypt(entry) if entry else None
        return name_of(record) if record else None

    def without(self, names: Iterable[RecordName]) -> SealedRecords:
        """Return this set without the named records. Names that are not in it are ignored."""
        found = {name: entry for name in names if (entry := self._find(name))}
        if not found:
            return self
        removed = dict.fromkeys(entry.opaque_id for entry in found.values())
        rest = copy.copy(self)
        rest._entries = self._entries.updated(removed)
        rest._requests = self._requests.updated(removed)
        rest._bytes = self._bytes.copy()
        for name, entry in found.items():
            rest._bytes[name[0]] -= entry.size
            self._opaque_ids.pop(name, None)
        return rest

    def decrypted_names(self) -> list[RecordName]:
        return [name for name, opaque_id in self._opaque_ids.copy().items() if self._entries.get(opaque_id)]

    def oldest_requests(self, count: int) -> list[RequestRecord]:
        """Return up to ``count`` of the responses that are stored for retries, oldest first."""
        found = map(self._decrypt, itertools.islice(self._requests.values(), count))
        return [record for record in found if isinstance(record, RequestRecord)]

    def request_count(self) -> int:
        return len(self._requests)

    def bytes_held(self, kind: str) -> int:
        """Return the stored size in bytes of all records of one kind."""
        return self._bytes[kind]

    def _find(self, name: RecordName) -> _Entry | None:
        if name[0] not in _KIND_NAMES or not self._entries:
            return None
        return self._entries.get(self._opaque_ids.get(name) or self._keys.opaque_id(name))

    def _decrypt(self, entry: _Entry) -> Record | None:
        value = entry.value
        if not isinstance(value, bytes):
            return value
        opened = open_covered(self._keys, entry.opaque_id, value, self._epochs)
        if opened is None:
            entry.value = None
            return None
        name, record = opened
        with self._lock:
            if isinstance(entry.value, bytes):
                self._opaque_ids[name] = entry.opaque_id
                entry.value = record
            return entry.value
