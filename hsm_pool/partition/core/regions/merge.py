"""Merges the writes of two regions, and chooses a field's value if both wrote it concurrently.

Choosing between two values as they arrive would not be associative, because some rules prefer the later value
and others a revocation. A field therefore keeps the latest write of each region, and its value is computed
from those. Azure does not document conflicts, so the rules are this simulator's choice.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from hsm_pool.partition.core.model import Write


def merge(first: Iterable[Write], second: Iterable[Write]) -> tuple[Write, ...]:
    """Return each region's latest write of each field. Commutative, associative and idempotent."""
    ordered = sorted((*first, *second), key=_position)
    latest = {(write.field, write.by_primary): write for write in ordered}
    return tuple(sorted(latest.values(), key=_position))


def _position(write: Write) -> tuple[int, bool, str]:
    return write.number, write.by_primary, write.field


def resolve(merged: Iterable[Write]) -> dict[str, Any]:
    """Return the value of each field in the result of :func:`merge`, or None for a field that was removed."""
    first_writes: dict[str, Write] = {}
    values = {}
    for write in merged:
        other = first_writes.setdefault(write.field, write)
        if other is write or write.seen >= other.number:
            values[write.field] = write.value
        elif other.seen < write.number:
            # The primary wins a tie.
            earlier, later = sorted((other, write), key=lambda each: (each.time_ms, each.by_primary))
            values[write.field] = _choose(write.field, earlier.value, later.value)
    return values


def outvoted(merged: Sequence[Write]) -> list[Write]:
    """Return the enablings that lose in :func:`resolve` only because a recovery repeated an older disabling.

    Every release must resolve the same writes to the same value, so the caller writes them again instead.
    """
    enablings = {write.field: write for write in merged if write.value is True}
    found = []
    for write in merged:
        other = enablings.get(write.field)
        if other is None or write.restates is None or write.value is not False:
            continue
        if write.restates <= other.seen < write.number and write.seen < other.number:
            found.append(other)
    return found


def _choose(field: str, earlier: Any, later: Any) -> Any:
    kind = field.partition("/")[0]
    if earlier is None or later is None:
        if kind in {"grant", "definition"}:
            return None
        # A purge removes only what it has seen. The key stays soft-deleted because of its "deleted" field.
        if later is None:
            return earlier
        return later
    match kind:
        case "enabled":
            return earlier and later
        case "deleted":
            return later or earlier
        case "release_policy" if earlier.get("immutable") and not later.get("immutable"):
            return earlier
        case "order":
            return [*earlier, *(version_id for version_id in later if version_id not in earlier)]
        case "grant":
            # Both names stay, because a client treats "not found" as a successful deletion.
            return {**earlier, **later}
    return later
