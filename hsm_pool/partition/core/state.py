"""An immutable snapshot of a pool's records, and an overlay that adds uncommitted changes to a snapshot.

Commands are evaluated against a :class:`View`. The overlay also tracks which records they read. A command's
changes are a mapping from record name to new record, in which ``None`` deletes the record. The partition and
the tests' reference model use the same classes.
"""

from __future__ import annotations

import copy
import itertools
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import Protocol

from hsm_pool.partition.core.model import (
    POOL,
    REGION,
    AccessRecord,
    JournalRecord,
    ObjectRecord,
    PoolRecord,
    Record,
    RecordName,
    RegionRecord,
    RequestRecord,
    StagedRecord,
    journal_name,
    name_of,
    stored_bytes,
)
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.core.persistent import OrderedMap, ShardedMap, SortedSet

Changes = Mapping[RecordName, Record | None]
"""New records by name; None stands for a deletion."""


class View(Protocol):
    """Read-only access to a pool's records, as commands see them."""

    def get(self, name: RecordName) -> Record | None:
        """Return a record, or None when it does not exist."""

    def object_count(self, vault: str | None = None) -> int:
        """Count the objects, even soft-deleted ones, of a vault, the Managed HSM ("") or the pool (None)."""

    def oldest_requests(self, count: int) -> list[RequestRecord]:
        """Return up to ``count`` of the responses stored for idempotent retries, oldest first."""

    def request_count(self) -> int:
        """Return the number of responses stored for idempotent retries."""

    def bytes_held(self, *kinds: str) -> int:
        """Return the total stored size in bytes of all records of the given kinds.

        A record's kind is the first element of its name, such as "request".
        """

    def object_ids(self, count: int) -> list[ObjectId]:
        """Return the first ``count`` object IDs in sort order. Managed HSM keys precede vault objects."""

    def object_ids_of_vault(self, vault: str, count: int) -> list[ObjectId]:
        """Return the IDs of at most ``count`` objects in the vault."""

    def spellings(self, object_id: ObjectId) -> Collection[ObjectId]:
        """Return the sorted IDs of the objects that match ``object_id`` when letter case is ignored.

        The result may include objects that no longer exist, so the caller must read each object's record to
        check. The record then belongs to the caller's read set, so a concurrent change to it is detected.
        """

    def staged(self, count: int) -> list[StagedRecord]:
        """Return up to ``count`` backup records from the staging area of a full restore, oldest first."""

    def access_records(self) -> list[AccessRecord]:
        """Return the access control records: principals' role assignments, custom roles and vaults."""

    def journal(self) -> list[JournalRecord]:
        """Return the writes that are kept for the Managed HSM's other region."""


class LazyRecords(Protocol):
    """An immutable set of records that were loaded from etcd and are decrypted only on first access.

    A :class:`State` holds such a set together with the records that were written after the load.
    """

    def get(self, name: RecordName) -> Record | None:
        """Return a record, or None if it is not in this set. Repeated calls return the same object."""

    def name_of(self, opaque_id: bytes) -> RecordName | None:
        """Return the name of the record that etcd stores under ``opaque_id``, if this set can read it."""

    def without(self, names: Iterable[RecordName]) -> LazyRecords:
        """Return this set without the named records. Names that are not in it are ignored."""

    def decrypted_names(self) -> list[RecordName]:
        """Return the names of the records that have been decrypted so far."""

    def oldest_requests(self, count: int) -> list[RequestRecord]:
        """Return up to ``count`` of the responses stored for idempotent retries, oldest first."""

    def request_count(self) -> int:
        """Return how many of these records are responses stored for idempotent retries."""

    def bytes_held(self, kind: str) -> int:
        """Return the total stored size in bytes of those records that have the given kind."""


class State:
    """All records of a pool, by name. Immutable, so any thread may read it without a lock.

    A record that :meth:`apply` does not change is the same object in the new state. Callers detect changes by
    comparing records with ``is``.
    """

    def __init__(
        self, records: Iterable[tuple[RecordName, Record]] = (), lazy: LazyRecords | None = None
    ) -> None:
        self._lazy = lazy
        self._records: ShardedMap[RecordName, Record] = ShardedMap()
        self._bytes: Counter[str] = Counter()
        self._object_ids: SortedSet[ObjectId] = SortedSet()
        self._counts: Counter[str | None] = Counter()
        """The number of objects in each vault, and under None in the whole pool."""
        self._spellings: ShardedMap[ObjectId, tuple[ObjectId, ...]] = ShardedMap()
        self._requests: OrderedMap[RecordName, RequestRecord] = OrderedMap()
        self._staged: OrderedMap[RecordName, StagedRecord] = OrderedMap()
        self._access_records: OrderedMap[RecordName, AccessRecord] = OrderedMap()
        self._journal: OrderedMap[RecordName, JournalRecord] = OrderedMap()
        self._initialize(dict(records))

    @property
    def lazy(self) -> LazyRecords | None:
        """The records that are unchanged since they were loaded from etcd. Each is decrypted on first use."""
        return self._lazy

    def get(self, name: RecordName) -> Record | None:
        record = self._records.get(name)
        return self._lazy.get(name) if record is None and self._lazy else record

    def pool(self) -> PoolRecord:
        record = self._records.get(POOL)
        return record if isinstance(record, PoolRecord) else PoolRecord()

    def object_count(self, vault: str | None = None) -> int:
        return self._counts[vault]

    def object_ids_after(self, after: ObjectId | None, count: int) -> list[ObjectId]:
        """Return at most ``count`` object IDs that sort after ``after``. None starts at the first."""
        return list(itertools.islice(self._object_ids.after(after or ()), count))

    def object_ids_in(self, vault: str, kind: ObjectKind, after: str, count: int) -> list[ObjectId]:
        """Return the IDs of at most ``count`` objects of one kind whose names sort after ``after``."""
        following = self.object_ids_after(ObjectId(vault, kind, after), count)
        return [found for found in following if found.vault == vault and found.kind is kind]

    def oldest_requests(self, count: int) -> list[RequestRecord]:
        loaded = self._lazy.oldest_requests(count) if self._lazy else []
        return [*loaded, *itertools.islice(self._requests.values(), count - len(loaded))]

    def request_count(self) -> int:
        return len(self._requests) + (self._lazy.request_count() if self._lazy else 0)

    def bytes_held(self, *kinds: str) -> int:
        lazy = sum(self._lazy.bytes_held(kind) for kind in kinds) if self._lazy else 0
        return lazy + sum(self._bytes[kind] for kind in kinds)

    def object_ids(self, count: int) -> list[ObjectId]:
        return self.object_ids_after(None, count)

    def object_ids_of_vault(self, vault: str, count: int) -> list[ObjectId]:
        following = itertools.islice(self._object_ids.after((vault,)), count)
        return [found for found in following if found.vault == vault]

    def spellings(self, object_id: ObjectId) -> Collection[ObjectId]:
        return self._spellings.get(object_id.folded()) or ()

    def staged(self, count: int) -> list[StagedRecord]:
        return list(itertools.islice(self._staged.values(), count))

    def access_records(self) -> list[AccessRecord]:
        return list(self._access_records.values())

    def journal(self) -> list[JournalRecord]:
        return list(self._journal.values())

    def staged_count(self) -> int:
        """Return the number of records that a restore has staged but not yet applied."""
        return len(self._staged)

    def names(self) -> list[RecordName]:
        """Return the names of all records, except those loaded from etcd that have not been decrypted yet."""
        return [*self._records, *(self._lazy.decrypted_names() if self._lazy else ())]

    def apply(self, changes: Changes) -> State:
        """Return a copy of this state with ``changes`` applied. A value of None deletes the record."""
        state = copy.copy(self)
        state._lazy = self._lazy.without(changes) if self._lazy else None
        state._initialize(changes)
        return state

    def _initialize(self, changes: Changes) -> None:
        """Apply changes to a new state that no other thread can see yet.

        The state's collections may be shared with an older state, so they are replaced instead of modified in
        place.
        """
        self._bytes = self._bytes.copy()
        requests: dict[RecordName, RequestRecord | None] = {}
        staged: dict[RecordName, StagedRecord | None] = {}
        access: dict[RecordName, AccessRecord | None] = {}
        journal: dict[RecordName, JournalRecord | None] = {}
        added: list[ObjectId] = []
        removed: list[ObjectId] = []
        for name, record in changes.items():
            before = self._records.get(name)
            self._bytes[name[0]] += stored_bytes(record) - stored_bytes(before)
            either = record or before
            if isinstance(either, ObjectRecord):
                if before is None or record is None:
                    (added if record else removed).append(either.object_id)
            elif isinstance(either, RequestRecord):
                requests[name] = either if record else None
            elif isinstance(either, StagedRecord):
                staged[name] = either if record else None
            elif isinstance(either, AccessRecord):
                access[name] = either if record else None
            elif isinstance(either, JournalRecord):
                journal[name] = either if record else None
        self._records = self._records.updated(changes)
        region = self._records.get(REGION)
        self.region = region if isinstance(region, RegionRecord) else None
        """None unless the pool replicates to another region. Cached, because every REST request reads it."""
        self._requests = self._requests.updated(requests)
        self._staged = self._staged.updated(staged)
        self._access_records = self._access_records.updated(access)
        self._journal = self._journal.updated(journal)
        if added or removed:
            self._index_objects(added, removed)

    def _index_objects(self, added: list[ObjectId], removed: list[ObjectId]) -> None:
        self._object_ids = self._object_ids.updated(added, removed)
        self._counts = self._counts.copy()
        spellings: dict[ObjectId, tuple[ObjectId, ...] | None] = {}
        for object_ids, step in ((added, 1), (removed, -1)):
            for object_id in object_ids:
                self._counts[object_id.vault] += step
                folded_id = object_id.folded()
                known = spellings.get(folded_id, self._spellings.get(folded_id)) or ()
                spellings[folded_id] = tuple(sorted({*known} ^ {object_id})) or None
        self._counts[None] += len(added) - len(removed)
        self._spellings = self._spellings.updated(spellings)


class Overlay:
    """A view with uncommitted changes on top of a base view. It tracks the record names that are read."""

    def __init__(self, base: View) -> None:
        self._base = base
        self._changes: dict[RecordName, Record | None] = {}
        self._bytes: defaultdict[str, int] = defaultdict(int)
        """The net change in stored bytes, by record kind."""
        self._counts: defaultdict[str, int] = defaultdict(int)
        """The net change in the number of records, by record kind."""
        self._object_counts: defaultdict[str, int] = defaultdict(int)
        """The net change in the number of objects, by vault."""
        self._objects: dict[ObjectId, ObjectId] = {}
        """The lowercase id of each object that was created, changed or removed."""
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

    def object_count(self, vault: str | None = None) -> int:
        added = self._counts["key"] if vault is None else self._object_counts[vault]
        return self._base.object_count(vault) + added

    def oldest_requests(self, count: int) -> list[RequestRecord]:
        """Skip the responses that have uncommitted changes."""
        changed = {name[1] for name in self._changes if name[0] == "request"}
        known = self._base.oldest_requests(count + len(changed))
        return [record for record in known if record.request_key.hex() not in changed][:count]

    def request_count(self) -> int:
        return self._base.request_count() + self._counts["request"]

    def bytes_held(self, *kinds: str) -> int:
        return self._base.bytes_held(*kinds) + sum(self._bytes[kind] for kind in kinds)

    def object_ids(self, count: int) -> list[ObjectId]:
        """Return at most ``count`` object IDs in sort order. Skip objects that have uncommitted changes."""
        known = self._base.object_ids(count + len(self._changes))
        return [object_id for object_id in known if object_id not in self._objects][:count]

    def object_ids_of_vault(self, vault: str, count: int) -> list[ObjectId]:
        """Return the IDs of at most ``count`` objects in the vault. Skip those with uncommitted changes."""
        known = self._base.object_ids_of_vault(vault, count + len(self._changes))
        return [object_id for object_id in known if object_id not in self._objects][:count]

    def spellings(self, object_id: ObjectId) -> Collection[ObjectId]:
        wanted = object_id.folded()
        changed = (other for other, folded in self._objects.items() if folded == wanted)
        return sorted({*self._base.spellings(object_id), *changed})

    def staged(self, count: int) -> list[StagedRecord]:
        """Skip the staged records that have uncommitted changes."""
        known = self._base.staged(count + len(self._changes))
        return [record for record in known if name_of(record) not in self._changes][:count]

    def access_records(self) -> list[AccessRecord]:
        records = {name_of(record): record for record in self._base.access_records()}
        for name, record in self._changes.items():
            if isinstance(record, AccessRecord):
                records[name] = record
            else:
                records.pop(name, None)
        return list(records.values())

    def journal(self) -> list[JournalRecord]:
        stored = self._base.journal()
        unchanged = [record for record in stored if journal_name(record.item) not in self._changes]
        return unchanged + [record for record in self._changes.values() if isinstance(record, JournalRecord)]

    def put(self, changes: Changes) -> None:
        for name, record in changes.items():
            before = self._changes[name] if name in self._changes else self._base.get(name)
            added = (record is not None) - (before is not None)
            self._bytes[name[0]] += stored_bytes(record) - stored_bytes(before)
            self._counts[name[0]] += added
            if isinstance(changed := record or before, ObjectRecord):
                self._object_counts[changed.object_id.vault] += added
                self._objects[changed.object_id] = changed.object_id.folded()
            self._changes[name] = record


def differences(view: View, wanted: Changes) -> dict[RecordName, Record | None]:
    """Omit the changes without effect. A version's deletion stays: it may be stored but unreadable."""
    return {
        name: record
        for name, record in wanted.items()
        if view.get(name) != record or (record is None and name[0] == "version")
    }


def pool_record(view: View) -> PoolRecord:
    """Return the record that holds pool-wide state, or a record with default values if none is stored."""
    record = view.get(POOL)
    return record if isinstance(record, PoolRecord) else PoolRecord()
