"""Case-insensitive lookup of object names, as in Azure.

Names contain only ASCII letters, digits and hyphens, so case folding just maps A-Z to a-z. An object keeps
the spelling that it was created with; its stored records, encrypted material and hashed etcd keys depend on
that spelling.

Pools created by the first release may hold keys whose names differ only in case, and all of these keys are
kept. A lookup prefers an exact match. Otherwise it uses the only case-insensitive match, and fails if there
are several.
"""

from __future__ import annotations

from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.model import ObjectRecord, object_name
from hsm_pool.partition.core.objects.ids import ObjectId
from hsm_pool.partition.core.state import View


def find(view: View, object_id: ObjectId) -> ObjectRecord | None:
    """Return the active or soft-deleted object with this name, or None if there is none.

    Raises:
        InvalidField: There is no exact match, and several keys match when case is ignored.
    """
    exact = view.get(object_name(object_id))
    if isinstance(exact, ObjectRecord):
        return exact
    others = spellings(view, object_id)
    if len(others) > 1:
        names = " and ".join(str(other.object_id) for other in others)
        raise InvalidField(f"keys {names} differ only in case: specify the exact name", field="name")
    return others[0] if others else None


def check_new_version(record: ObjectRecord, version_id: str) -> None:
    """Reject a version id that the object already has. The callers of a testing pool can choose the id."""
    if version_id in record.version_ids:
        raise InvalidField(f"{record.object_id.label} already has version {version_id}", field="name")


def spellings(view: View, object_id: ObjectId) -> list[ObjectRecord]:
    """Return the records of all objects whose name matches ``object_id`` when case is ignored, in order.

    Only a pool that was created by the first release can have more than one match.
    """
    records = (view.get(object_name(other)) for other in view.spellings(object_id))
    return [record for record in records if isinstance(record, ObjectRecord)]


def same(view: View, one: ObjectId, other: ObjectId) -> bool:
    """Return whether two ids refer to the same object.

    Case is ignored, unless the pool has several objects whose names differ only in case.
    """
    return one == other or (one.folded() == other.folded() and len(spellings(view, one)) < 2)
