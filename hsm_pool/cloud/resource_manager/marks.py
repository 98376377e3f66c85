"""Stores which values of a resource are secure or placeholders, so that they stay so when they are read back.

The resource itself has ``***`` for each secure value. The values are in a separate encrypted document, which
no request returns. It is deleted with the resource. A mark ends when a client writes another value.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator
from typing import Any, Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.templates import placeholders
from hsm_pool.cloud.templates.values import REDACTED, Placeholder, Secure, is_secure, mark, redact
from hsm_pool.common.azure.arm_json import field_at
from hsm_pool.common.azure.resource_ids import ResourceId

_Path = tuple[str | int, ...]
_KIND: Final = "marks"
_SETTINGS: Final[dict[tuple[str, ...], str]] = {
    ("", "properties", "configuration", "secrets"): "secrets",
    ("listsecrets", "value"): "secrets",
    **{
        path: name
        for name in ("appsettings", "connectionstrings")
        for path in (
            ("", "properties", "siteconfig", name),
            ("web", "properties", name),
            (name, "properties"),
        )
    },
}
"""The collections that are written at one path and read at another. A path starts with a child or action."""


def key(target: ResourceId) -> str:
    """Return the key of a resource's marks. No resource id has an empty segment."""
    return f"{(target.parent if _child(target) else target).key}//{_KIND}"


def are_affected(documents: DocumentStore, target: ResourceId, body: Document) -> bool:
    """Return whether :func:`save` has anything to add or remove."""
    return is_secure(body) or bool(placeholders.origins_of(body) or documents.get(key(target)))


def save(documents: DocumentStore, target: ResourceId, body: Document) -> None:
    """Store the marks of a request that has succeeded."""
    groups: dict[str, dict[str, Document]] = {}

    def visit(value: Any, path: _Path) -> None:
        group, name = _locate(path)
        entries = groups.setdefault(group, {})
        if isinstance(value, Placeholder):
            entries.setdefault(name, {}).update(origins=value.origins, stored=_scalar(value.guess))
            value = value.guess
        if isinstance(value, Secure):
            entries.setdefault(name, {}).update(secret=value)
        for step, item in _parts(value):
            if not is_secure(step):
                visit(item, (*path, step))

    visit(body, (_child(target),))
    with documents.transaction():
        stored = _load(documents, target)
        merged = {group: entries for group, entries in (stored | groups).items() if entries}
        if not merged:
            documents.delete(key(target))
        elif json.dumps(merged) != json.dumps(stored):
            documents.put(key(target), _KIND, {"groups": merged})


def restore(documents: DocumentStore, target: ResourceId, document: Any) -> Any:
    """Return a resource, or the result of the action ``target``, with its secure values and placeholders."""
    groups = _load(documents, target)

    def visit(value: Any, path: _Path) -> Any:
        group, name = _locate(path)
        entry = groups.get(group, {}).get(name, {})
        origins = tuple(entry.get("origins", ())) if entry.get("stored") == _scalar(value) else ()
        if isinstance(value, dict | list):
            items = [visit(item, (*path, step)) for step, item in _parts(value)]
            value = dict(zip(value, items, strict=True)) if isinstance(value, dict) else items
        elif value == REDACTED and "secret" in entry:
            value = mark(entry["secret"])
        return placeholders.derive(value, origins)

    return visit(document, (_child(target),)) if groups else document


def restore_secrets(documents: DocumentStore, target: ResourceId, document: Document) -> Document:
    """Return a resource as JSON, with its secure values. One that was not stored remains ``***``."""
    restored: Document = placeholders.resolve(restore(documents, target, document))
    return restored


def _load(documents: DocumentStore, target: ResourceId) -> Document:
    return dict((documents.get(key(target)) or {}).get("groups", {}))


def _child(target: ResourceId) -> str:
    """Return the name of an action, or of a web app's configuration. Both use the marks of their parent."""
    kind, name = map(str.lower, target.pairs[-1]) if target.pairs else ("", "")
    return name if kind == "config" else "" if name else kind


def _locate(path: _Path) -> tuple[str, str]:
    """Return the group of marks that a request replaces as a whole, and the value's name in it."""
    start = tuple(str(step).lower() for step in path[:4])
    for length in range(2, len(start) + 1):
        if group := _SETTINGS.get(start[:length]):
            rest = path[length:]
            is_value = len(rest) == 2 and str(rest[1]).lower() in {"value", "connectionstring"}
            return group, repr(rest[:1] if is_value else rest)
    return f"/{path[0]}", repr(path[1:])


def _parts(value: Any) -> Iterator[tuple[str | int, Any]]:
    """Yield the fields or items. Items go by their names if possible, because a client may reorder them."""
    if isinstance(value, dict):
        yield from value.items()
    elif isinstance(value, list):
        names = [
            redact(field_at(item, "name")) if isinstance(item, dict) else None for item in map(_guess, value)
        ]
        counts = Counter(name for name in names if isinstance(name, str))
        for index, (name, item) in enumerate(zip(names, value, strict=True)):
            yield name if isinstance(name, str) and counts[name] == 1 else index, item


def _guess(value: Any) -> Any:
    return placeholders.guess_as(value, "any")


def _scalar(value: Any) -> Any:
    """Return what a stored value must equal to keep its mark. Providers add fields to objects and arrays."""
    return None if isinstance(value, dict | list) else redact(value)
