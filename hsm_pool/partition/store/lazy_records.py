"""Lazy decryption of the records in a loaded table.

Most records are cached responses and key versions, and most of those are never read. The hash chain already
authenticates each stored value, so a starting partition can serve before it decrypts them.
"""

from __future__ import annotations

import itertools
from collections import Counter
from typing import Final

from hsm_pool.partition.core.model import Record, RecordName, RequestRecord, name_of, stored_bytes
from hsm_pool.partition.store import codec
from hsm_pool.partition.store.sealing import PoolKeys, Tampered, open_record

_KINDS: Final[dict[int, str]] = {codec.REQUEST: "request", codec.KEY_VERSION: "version"}
"""The record types that are decrypted lazily. They are looked up by name and never listed."""


def open_as_record(
    keys: PoolKeys, opaque_id: bytes, value: bytes, epochs: range
) -> tuple[int, RecordName, Record]:
    """Decrypt and parse a record; return (sequence, name, record).

    Raises:
        Tampered: This pool did not seal the record under this id.
    """
    record_type, sequence, body = open_record(keys, opaque_id, value, epochs)
    try:
        record = codec.decode(record_type, body)
    except ValueError as error:
        raise Tampered(str(error)) from None
    name = name_of(record)
    if keys.opaque_id(name) != opaque_id:
        raise Tampered("a record is stored under another record's id")
    return sequence, name, record


class UnopenedRecords:
    """Sealed records by opaque id, in the order in which they were written.

    Not thread-safe, like the state that contains it. A record that was already returned may be requested
    again without the lock.

    Args:
        keys: The pool's keys.
        epochs: The epochs that a record may be sealed under.
    """

    def __init__(self, keys: PoolKeys, epochs: range) -> None:
        self._keys = keys
        self._epochs = epochs
        self._records: dict[bytes, bytes | Record] = {}
        self._requests: dict[bytes, None] = {}
        self._opened: dict[RecordName, Record] = {}
        self._bytes: Counter[str] = Counter()

    @staticmethod
    def takes(record_type: int) -> bool:
        """Return whether records of this type may be decrypted lazily."""
        return record_type in _KINDS

    def add(self, record_type: int, opaque_id: bytes, value: bytes) -> None:
        """Add a sealed record. Records must be added oldest first."""
        self._records[opaque_id] = value
        self._bytes[_KINDS[record_type]] += len(value)
        if record_type == codec.REQUEST:
            self._requests[opaque_id] = None

    def get(self, name: RecordName) -> Record | None:
        """Return a record, decrypting it on first use, or None if it is not in this collection."""
        known = self._opened.get(name)
        if known is not None or not self._records or name[0] not in _KINDS.values():
            return known
        opaque_id = self._keys.opaque_id(name)
        return self._open(opaque_id) if opaque_id in self._records else None

    def name_of(self, opaque_id: bytes) -> RecordName:
        """Decrypt a record and return its name."""
        return name_of(self._open(opaque_id))

    def discard(self, name: RecordName) -> None:
        """Remove a record that was changed or deleted, if it is present."""
        if not self._records or name[0] not in _KINDS.values():
            return
        opaque_id = self._keys.opaque_id(name)
        record = self._records.pop(opaque_id, None)
        if record is not None:
            self._requests.pop(opaque_id, None)
            self._opened.pop(name, None)
            self._bytes[name[0]] -= _size(record)

    def opened(self) -> list[RecordName]:
        """Return the names of the records that have been decrypted."""
        return list(self._opened)

    def oldest_requests(self, count: int) -> list[RequestRecord]:
        """Return up to ``count`` cached responses, oldest first."""
        found = (self._open(opaque_id) for opaque_id in itertools.islice(self._requests, count))
        return [record for record in found if isinstance(record, RequestRecord)]

    def request_count(self) -> int:
        """Return the number of cached responses in this collection."""
        return len(self._requests)

    def bytes_held(self, kind: str) -> int:
        """Return the stored size in bytes of all records of one kind."""
        return self._bytes[kind]

    def _open(self, opaque_id: bytes) -> Record:
        value = self._records[opaque_id]
        if not isinstance(value, bytes):
            return value
        _, name, record = open_as_record(self._keys, opaque_id, value, self._epochs)
        self._bytes[name[0]] += _size(record) - _size(value)
        self._records[opaque_id] = self._opened[name] = record
        return record


def _size(record: bytes | Record) -> int:
    return len(record) if isinstance(record, bytes) else stored_bytes(record)
