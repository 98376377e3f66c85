"""Case-insensitive lookup of key names, as in Azure.

Names contain only ASCII letters, digits and hyphens, so case folding just maps A-Z to a-z. A key keeps the
spelling that it was created with; records, sealed material and opaque ids depend on that spelling.

Pools created by the first release may hold keys that differ only in case. They are all kept. An exact match
wins; otherwise a single case-insensitive match is used, and several matches are an error.
"""

from __future__ import annotations

from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.model import KeyRecord, folded, key_name
from hsm_pool.partition.core.state import View


def find(view: View, key_id: str) -> KeyRecord | None:
    """Return the active or soft-deleted key with this name, or None if there is none.

    Raises:
        InvalidField: There is no exact match, and several keys match when case is ignored.
    """
    exact = view.get(key_name(key_id))
    if isinstance(exact, KeyRecord):
        return exact
    others = spellings(view, key_id)
    if len(others) > 1:
        names = " and ".join(other.key_id for other in others)
        raise InvalidField(f"keys {names} differ only in case: specify the exact name", field="name")
    return others[0] if others else None


def spellings(view: View, key_id: str) -> list[KeyRecord]:
    """Return all keys that match a name when case is ignored, in order. Only old pools can have several."""
    found = (view.get(key_name(other)) for other in view.spellings(key_id))
    return [record for record in found if isinstance(record, KeyRecord)]


def same(view: View, name: str, other: str) -> bool:
    """Return whether two names refer to the same key. Case matters only if several spellings exist."""
    return name == other or (folded(name) == folded(other) and len(spellings(view, name)) < 2)
