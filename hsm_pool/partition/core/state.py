"""The applied state of a pool and a read-tracking overlay over it.

Commands are evaluated against a :class:`View`. Their changes are a mapping from
record name to new record (``None`` deletes). The same classes serve the partition
and the tests' reference model.
"""

from __future__ import annotations

import bisect
import itertools
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import Protocol

from hsm_pool.partition.core.model import (
    POOL,
    AccessRecord,
    KeyRecord,
    PoolRecord,
    PrincipalRecord,
    Record,
    RecordName,
    RequestRecord,
    RoleDefinitionRecord,
    StagedRecord,
    VaultRecord,
    folded,
    name_of,
    stored_bytes,
)
from hsm_pool.partition.core.objects import places

Changes = Mapping[RecordName, Record | None]
"""New records by name; None stands for a deletion."""


class View(Protocol):
    """Read-only access to a pool's records, as commands see them."""

    def get(self, name: RecordName) -> Record | None:
        """Return a record, or None when it does not exist."""

    def key_count(self, vault: str | None = None) -> int:
        """Count objects, including soft-deleted ones, in a vault, the Managed HSM ("") or all (None)."""

    def oldest_requests(self, count: int) -> list[RequestRecord]:
        """Return up to count stored responses, oldest first."""

    def request_count(self) -> int:
        """Return the number of stored responses."""

    def bytes_held(self, *kinds: str) -> int:
        """Return the stored size of all records of these kinds. A kind is a record name's first part."""

    def key_ids(self, count: int) -> list[str]:
        """Return up to count key ids in order: Managed HSM keys first, then vault objects."""

    def key_ids_of_vault(self, vault: str, count: int) -> list[str]:
        """Return up to count ids of a vault's objects."""

    def spellings(self, key_id: str) -> Collection[str]:
        """Return the key ids that match this one when case is ignored, in order.

        Some may have been deleted. The caller must read their records, which also adds them to its read set.
        """

    def staged(self, count: int) -> list[StagedRecord]:
        """Return up to count staged records, the oldest first."""

    def access_records(self) -> list[AccessRecord]:
        """Return all principals that have role assignments, all custom role definitions and all vaults."""


class Unopened(Protocol):
    """Records that predate all others in the state and are decrypted lazily, on first access."""

    def get(self, name: RecordName) -> Record | None:
        """Return a record, or None if it is not in this set. Repeated calls return the same object."""

    def discard(self, name: RecordName) -> None:
        """Drop a record that was changed or deleted, if it is in this set."""

    def opened(self) -> list[RecordName]:
        """Return the names of the records that have been decrypted so far."""

    def oldest_requests(self, count: int) -> list[RequestRecord]:
        """Return up to count stored responses, oldest first."""

    def request_count(self) -> int:
        """Return the number of stored responses in this set."""

    def bytes_held(self, kind: str) -> int:
        """Return how many bytes the records of a kind take as stored."""


class State:
    """All records of a pool, by name. Not thread-safe: one writer, guarded by its owner."""

    def __init__(
        self, records: Iterable[tuple[RecordName, Record]] = (), unopened: Unopened | None = None
    ) -> None:
        self._unopened = unopened
        self._records: dict[RecordName, Record] = {}
        self._bytes: Counter[str] = Counter()
        self._key_ids: list[tuple[str, str]] = []
        """Sorted (namespace, key id) pairs, so objects that are listed together are adjacent."""
        self._counts: Counter[str] = Counter()
        """The number of objects in each vault."""
        self._spellings: dict[str, tuple[str, ...]] = {}
        self._requests: dict[RecordName, RequestRecord] = {}
        self._staged: dict[RecordName, StagedRecord] = {}
        self._access_records: dict[RecordName, AccessRecord] = {}
        for name, record in records:
            self._put(name, record)

    def get(self, name: RecordName) -> Record | None:
        """Return a record, or None when it does not exist."""
        record = self._records.get(name)
        return self._unopened.get(name) if record is None and self._unopened else record

    def pool(self) -> PoolRecord:
        """Return the record of pool-wide state, or its defaults if none is stored."""
        record = self._records.get(POOL)
        return record if isinstance(record, PoolRecord) else PoolRecord()

    def key_count(self, vault: str | None = None) -> int:
        """Count objects, including soft-deleted ones, in a vault, the Managed HSM ("") or all (None)."""
        return len(self._key_ids) if vault is None else self._counts[vault]

    def key_ids_after(self, key_id: str, count: int) -> list[str]:
        """Return up to count key ids after key_id, in order; "" starts at the first."""
        start = bisect.bisect_right(self._key_ids, _placed(key_id)) if key_id else 0
        return [found for _, found in self._key_ids[start : start + count]]

    def key_ids_in(self, place: str, after: str, count: int) -> list[str]:
        """Return up to count key ids of one namespace, in order, following ``after`` ("" for the start)."""
        start = bisect.bisect_right(self._key_ids, (place, after))
        return [found for where, found in self._key_ids[start : start + count] if where == place]

    def oldest_requests(self, count: int) -> list[RequestRecord]:
        """Return up to count stored responses, oldest first."""
        found = self._unopened.oldest_requests(count) if self._unopened else []
        return [*found, *itertools.islice(self._requests.values(), count - len(found))]

    def request_count(self) -> int:
        """Return the number of stored responses."""
        return len(self._requests) + (self._unopened.request_count() if self._unopened else 0)

    def bytes_held(self, *kinds: str) -> int:
        """Return how many bytes the records of these kinds take as stored."""
        unopened = sum(self._unopened.bytes_held(kind) for kind in kinds) if self._unopened else 0
        return unopened + sum(self._bytes[kind] for kind in kinds)

    def key_ids(self, count: int) -> list[str]:
        """Return up to count key ids in order: Managed HSM keys first, then vault objects."""
        return [found for _, found in self._key_ids[:count]]

    def key_ids_of_vault(self, vault: str, count: int) -> list[str]:
        """Return up to count ids of a vault's objects."""
        start = bisect.bisect_left(self._key_ids, (f"{vault}/", ""))
        found = self._key_ids[start : start + count]
        return [key_id for _, key_id in found if places.vault_of(key_id) == vault]

    def spellings(self, key_id: str) -> Collection[str]:
        """Return the key ids that match this one when case is ignored, in order."""
        return self._spellings.get(folded(key_id), ())

    def staged(self, count: int) -> list[StagedRecord]:
        """Return up to count staged records, the oldest first."""
        return list(itertools.islice(self._staged.values(), count))

    def access_records(self) -> list[AccessRecord]:
        """Return all principals that have role assignments, all custom role definitions and all vaults."""
        return list(self._access_records.values())

    def staged_count(self) -> int:
        """Return the number of staged records."""
        return len(self._staged)

    def names(self) -> list[RecordName]:
        """Return the names of all records that may have been read, which excludes undecrypted ones."""
        return [*self._records, *(self._unopened.opened() if self._unopened else ())]

    def apply(self, changes: Changes) -> None:
        """Store the changed records, and delete those that map to None."""
        for name, record in changes.items():
            if record is None:
                self._remove(name)
            else:
                self._put(name, record)

    def _put(self, name: RecordName, record: Record) -> None:
        if self._unopened:
            self._unopened.discard(name)
        self._bytes[name[0]] += stored_bytes(record) - _bytes_of(self._records.get(name))
        if isinstance(record, KeyRecord) and name not in self._records:
            bisect.insort(self._key_ids, _placed(record.key_id))
            self._counts[places.vault_of(record.key_id)] += 1
            known = self._spellings.get(folded(record.key_id), ())
            self._spellings[folded(record.key_id)] = tuple(sorted((*known, record.key_id)))
        if isinstance(record, RequestRecord):
            self._requests[name] = record
        if isinstance(record, StagedRecord):
            self._staged[name] = record
        if isinstance(record, PrincipalRecord | RoleDefinitionRecord | VaultRecord):
            self._access_records[name] = record
        self._records[name] = record

    def _remove(self, name: RecordName) -> None:
        if self._unopened:
            self._unopened.discard(name)
        record = self._records.pop(name, None)
        self._bytes[name[0]] -= _bytes_of(record)
        if isinstance(record, KeyRecord):
            index = bisect.bisect_left(self._key_ids, _placed(record.key_id))
            del self._key_ids[index]
            self._counts[places.vault_of(record.key_id)] -= 1
            left = tuple(other for other in self.spellings(record.key_id) if other != record.key_id)
            if left:
                self._spellings[folded(record.key_id)] = left
            else:
                del self._spellings[folded(record.key_id)]
        self._requests.pop(name, None)
        self._staged.pop(name, None)
        self._access_records.pop(name, None)


class Overlay:
    """A view with uncommitted changes on top of a base view. It tracks the record names that are read."""

    def __init__(self, base: View) -> None:
        self._base = base
        self._changes: dict[RecordName, Record | None] = {}
        self._bytes: Counter[str] = Counter()
        """The net change in stored bytes, by record kind."""
        self._counts: Counter[str] = Counter()
        """The net change in the number of records, by record kind."""
        self._key_counts: Counter[str] = Counter()
        """The net change in the number of objects, by vault."""
        self.reads: set[RecordName] = set()

    @property
    def changes(self) -> Changes:
        """The uncommitted changes added with :meth:`put`."""
        return self._changes

    def get(self, name: RecordName) -> Record | None:
        """Return a record, preferring uncommitted changes, and add its name to the read set."""
        self.reads.add(name)
        if name in self._changes:
            return self._changes[name]
        return self._base.get(name)

    def key_count(self, vault: str | None = None) -> int:
        """Return the number of keys with the changes counted."""
        added = self._counts["key"] if vault is None else self._key_counts[vault]
        return self._base.key_count(vault) + added

    def oldest_requests(self, count: int) -> list[RequestRecord]:
        """Return up to count stored responses that the overlay has not changed, oldest first."""
        extra = len(self._changes)
        unchanged = [
            record
            for record in self._base.oldest_requests(count + extra)
            if ("request", record.request_key.hex()) not in self._changes
        ]
        return unchanged[:count]

    def request_count(self) -> int:
        """Return the number of stored responses, including uncommitted changes."""
        return self._base.request_count() + self._counts["request"]

    def bytes_held(self, *kinds: str) -> int:
        """Return how many bytes the records of these kinds take as stored, with the changes counted."""
        return self._base.bytes_held(*kinds) + sum(self._bytes[kind] for kind in kinds)

    def key_ids(self, count: int) -> list[str]:
        """Return up to count ids of keys that the overlay has not changed, in order."""
        known = self._base.key_ids(count + len(self._changes))
        return [key_id for key_id in known if ("key", key_id) not in self._changes][:count]

    def key_ids_of_vault(self, vault: str, count: int) -> list[str]:
        """Return up to count ids of a vault's objects that the overlay has not changed."""
        known = self._base.key_ids_of_vault(vault, count + len(self._changes))
        return [key_id for key_id in known if ("key", key_id) not in self._changes][:count]

    def spellings(self, key_id: str) -> Collection[str]:
        """Return the key ids that match when case is ignored, in order. Some may have been deleted."""
        wanted = folded(key_id)
        changed = (name[1] for name in self._changes if name[0] == "key" and folded(name[1]) == wanted)
        return sorted({*self._base.spellings(key_id), *changed})

    def staged(self, count: int) -> list[StagedRecord]:
        """Return up to count staged records that the overlay has not changed, oldest first."""
        known = self._base.staged(count + len(self._changes))
        return [record for record in known if name_of(record) not in self._changes][:count]

    def access_records(self) -> list[AccessRecord]:
        """Return all principals that have role assignments, all custom role definitions and all vaults."""
        found = {name_of(record): record for record in self._base.access_records()}
        for name, record in self._changes.items():
            if isinstance(record, PrincipalRecord | RoleDefinitionRecord | VaultRecord):
                found[name] = record
            else:
                found.pop(name, None)
        return list(found.values())

    def put(self, changes: Changes) -> None:
        """Add uncommitted changes to the overlay."""
        for name, record in changes.items():
            before = self._changes[name] if name in self._changes else self._base.get(name)
            added = (record is not None) - (before is not None)
            self._bytes[name[0]] += _bytes_of(record) - _bytes_of(before)
            self._counts[name[0]] += added
            if name[0] == "key":
                self._key_counts[places.vault_of(name[1])] += added
            self._changes[name] = record


def _placed(key_id: str) -> tuple[str, str]:
    return places.place_of(key_id), key_id


def _bytes_of(record: Record | None) -> int:
    return stored_bytes(record) if record else 0
