"""Counts the unreadable object versions that a partition has found, for its status."""

from __future__ import annotations

import threading

from hsm_pool.partition.core.cluster import restore
from hsm_pool.partition.core.model import (
    ObjectRecord,
    ObjectVersion,
    RecordName,
    SealedMaterial,
    object_name,
    version_name,
)
from hsm_pool.partition.core.objects import unreadable
from hsm_pool.partition.core.objects.ids import ObjectId
from hsm_pool.partition.core.state import State
from hsm_pool.partition.store.applied import AppliedState

_SEARCHED_VERSIONS = 200
"""About how many versions one count decodes. Decoding all of a large pool's versions would take seconds."""


class UnreadableVersions:
    """Requests and backups report what they find, and each count searches some more objects. Thread-safe."""

    def __init__(self, applied: AppliedState) -> None:
        self._applied = applied
        self._lock = threading.Lock()
        self._found: dict[tuple[ObjectId, str], SealedMaterial] = {}
        """Each version's material when it was found. A restore replaces it."""
        self._position: ObjectId | None = None
        """Where the next search continues, or None to begin at the first object."""

    def add(self, object_id: ObjectId, version_id: str) -> None:
        state = self._applied.snapshot.state
        with self._lock:
            self._add(unreadable.version_or_placeholder(state, object_id, version_id))

    def count(self) -> int:
        """Soft-deleted objects do not count, because purge protection may retain them for months."""
        state = self._applied.snapshot.state
        running = restore.restore_of(state)
        if running and not running.phase.over:
            return 0  # a restore may store an object before its versions
        with self._lock:
            self._search(state)
            self._found = {
                (object_id, version_id): material
                for (object_id, version_id), material in self._found.items()
                if version_id in _active_version_ids(state, object_id)
                and unreadable.version_or_placeholder(state, object_id, version_id).sealed_material
                == material
            }
            return len(self._found)

    def names(self) -> list[RecordName]:
        """Return the versions that have been found so far, oldest finding first."""
        with self._lock:
            return [version_name(*found) for found in self._found]

    def _add(self, version: ObjectVersion) -> None:
        self._found[version.object_id, version.version_id] = version.sealed_material

    def _search(self, state: State) -> None:
        searched = 0
        for object_id in state.object_ids_after(self._position, _SEARCHED_VERSIONS):
            version_ids = _active_version_ids(state, object_id)
            for version_id in version_ids:
                version = unreadable.version_or_placeholder(state, object_id, version_id)
                if unreadable.is_placeholder(version):
                    self._add(version)
            searched += max(1, len(version_ids))
            if searched >= _SEARCHED_VERSIONS:
                self._position = object_id
                return
        self._position = None


def _active_version_ids(state: State, object_id: ObjectId) -> tuple[str, ...]:
    record = state.get(object_name(object_id))
    if not isinstance(record, ObjectRecord) or record.deleted:
        return ()
    return record.stored_version_ids
