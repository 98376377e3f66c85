"""Creates and resolves placeholders, which stand for values that only Azure could compute.

A value that depends on a placeholder, even through a condition, is a placeholder too. A placeholder has no
JSON type, so code that overlooks one fails instead of trusting its guess.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from hsm_pool.cloud.templates.values import (
    OpenArray,
    OpenObject,
    Placeholder,
    field,
    is_secure,
    kind,
    mark,
    redact,
)
from hsm_pool.common.azure import placeholder_text

Origins = tuple[str, ...]
_ORIGINS_MAX: Final = 3
_ORIGIN_LENGTH_MAX: Final = 400
_EMPTY: Final[dict[str, Any]] = {"array": [], "object": {}, "int": 0, "float": 0.0, "bool": False}
_COMPLETE_FIELDS: Final = ("identity", "tags")
"""The top-level fields of a resource to which Azure adds nothing that the simulator lacks."""
_MISSING: Final = object()


def opaque(*origins: str, secure: bool = False) -> Placeholder:
    """Return a placeholder of unknown type. Its guess is a string that depends only on the origins."""
    text = mark(placeholder_text.KEY) if secure else placeholder_text.word(" ".join(origins))
    return Placeholder(text, origins, is_opaque=True)


def find(value: Any, path: str = "") -> Iterator[tuple[str, Placeholder]]:
    """Yield each placeholder in a value, with its path."""
    if isinstance(value, Placeholder):
        yield path.removeprefix("."), value
    elif isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            if isinstance(item, dict | list | Placeholder):
                yield from find(item, extend(path, key))


def origins_of(value: Any) -> Origins:
    """Return the first few origins of the placeholders in a value."""
    if isinstance(value, dict | list):
        return merge(*map(origins_of, value.values() if isinstance(value, dict) else value))
    return value.origins if isinstance(value, Placeholder) else ()


def merge(*groups: Origins) -> Origins:
    if not any(groups):
        return ()
    return tuple(dict.fromkeys(origin for group in groups for origin in group))[:_ORIGINS_MAX]


def extend(path: str, key: Any) -> str:
    """Return the path of a property or item, without secrets."""
    step = f".{redact(key)}" if isinstance(key, str) else f"[{redact(key)}]"
    return (path + step)[:_ORIGIN_LENGTH_MAX]


def resolve(value: Any) -> Any:
    """Return a copy in which each placeholder is replaced by its guess."""
    if isinstance(value, dict):
        return {name: resolve(item) for name, item in value.items()}
    if isinstance(value, list):
        return list(map(resolve, value))
    return value.guess if isinstance(value, Placeholder) else value


def guess_as(value: Any, *kinds: str) -> Any:
    """Return a placeholder's guess, or a default if it has none of the types. Other values are unchanged."""
    if not isinstance(value, Placeholder):
        return value
    if kind(value.guess) in kinds or "any" in kinds:
        return value.guess
    return opaque(*value.origins).guess if "string" in kinds else _EMPTY.get(kinds[0])


def derive(value: Any, origins: Origins, known_items: list[Any] | None = None) -> Any:
    """Return ``value`` as a placeholder that also depends on the origins, if there are any."""
    if not origins:
        return value
    if isinstance(value, Placeholder):
        return replace(value, origins=merge(origins, value.origins), known_items=[])
    return Placeholder(resolve(value), merge(origins, origins_of(value)), known_items=known_items or [])


def recognize(text: str, origin: str) -> Any:
    """Return a stored string as a placeholder if it has the text of one."""
    return Placeholder(text, (origin,)) if placeholder_text.contains_placeholder(text) else text


def incomplete(value: Any, origin: str, *, secure: bool = False, is_root: bool = True) -> Any:
    """Return a recorded resource or ``list*`` result in which each missing part reads as a placeholder."""

    def convert(key: str | int, item: Any) -> Any:
        if is_root and str(key).lower() in _COMPLETE_FIELDS:
            return item
        return incomplete(item, extend(origin, key), secure=secure, is_root=False)

    if isinstance(value, dict):
        fields = {name: convert(name, item) for name, item in value.items()}
        return OpenObject(fields, origin, secure, _COMPLETE_FIELDS if is_root else ())
    if isinstance(value, list):
        items = [convert(*pair) for pair in enumerate(value)]
        return OpenArray(items, origin, secure) if items else Placeholder([], (origin,))
    return recognize(value, origin) if isinstance(value, str) else value


def select(target: Any, key: Any) -> Any:
    """Return a property or item, given that the target or the key is a placeholder."""
    if isinstance(target, Placeholder) and kind(key) == "int" and 0 <= key < len(target.known_items):
        return target.known_items[key]
    origins = origins_of([part for part in (target, key) if isinstance(part, Placeholder)])
    container, name, found = guess_as(target, "any"), guess_as(key, "any"), _MISSING
    if isinstance(container, dict) and isinstance(name, str):
        found = field(container, name, _MISSING)
    elif isinstance(container, list) and kind(name) == "int" and 0 <= name < len(container):
        found = container[name]
    if found is not _MISSING:
        return derive(found, origins)
    if not isinstance(key, Placeholder) and (target.is_opaque or not container):
        origins = (extend(origins[0], key), *origins[1:])
    return opaque(*origins, secure=is_secure(container))


def for_missing(container: Any, key: Any) -> Placeholder | None:
    """Return a placeholder if an object or array lacks a property or item that it could have on Azure."""
    if isinstance(container, OpenObject) and isinstance(key, str):
        is_unknown = (
            key.lower() not in container.complete_fields and field(container, key, _MISSING) is _MISSING
        )
    else:
        is_unknown = isinstance(container, OpenArray) and kind(key) == "int" and key >= len(container)
    return opaque(extend(container.origin, key), secure=container.is_secure) if is_unknown else None
