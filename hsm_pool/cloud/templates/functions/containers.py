"""Functions on arrays and objects. Several also treat a string as a sequence."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Iterable, Sequence
from typing import Any

from hsm_pool.cloud.templates.budget import Budget
from hsm_pool.cloud.templates.functions import text
from hsm_pool.cloud.templates.signatures import ArgumentError, Function, check_items
from hsm_pool.cloud.templates.values import OpenObject, field, identity, kind, mark_like, object_like

_RANGE_COUNT_MAX, _INT32_MAX = 10_000, 2**31 - 1
_MISSING = object()


def unique_fields(pairs: Sequence[tuple[Any, Any]]) -> dict[str, Any]:
    """Return an object, after checking that the names are strings that differ in more than letter case."""
    check_items([name for name, _ in pairs], "string", "field names")
    if len({name.lower() for name, _ in pairs}) < len(pairs):
        raise ArgumentError("field names must be unique")
    return dict(pairs)


def _create_object(*arguments: Any) -> dict[str, Any]:
    if len(arguments) % 2:
        raise ArgumentError("the number of arguments must be even")
    check_items(arguments[::2], "string", "field names")
    return dict(zip(arguments[::2], arguments[1::2], strict=True))


def _concat(budget: Budget, *parts: Any) -> Any:
    budget.reserve(sum(budget.measure(part).characters - 2 for part in parts))
    if parts and isinstance(parts[0], list):
        return _flatten(parts)
    check_items(parts, "string|int|bool", "arguments")
    return mark_like(parts, "".join(map(str, parts)))


def _flatten(arrays: Sequence[Any]) -> list[Any]:
    check_items(arrays, "array")
    return list(itertools.chain.from_iterable(arrays))


def _contains(budget: Budget, container: Any, item: Any) -> bool:
    if isinstance(container, list):
        budget.scan(container)
        budget.scan(item)
        return identity(item) in map(identity, container)
    if not isinstance(item, str):
        raise ArgumentError(f"argument 2 must be of type string, got {kind(item)}")
    if isinstance(container, str):
        budget.scan(container)
        return item in container
    budget.lookup(container, item)
    return field(container, item, _MISSING) is not _MISSING


def _index_of(container: Any, item: Any, *, last: bool) -> int:
    if isinstance(container, list):
        wanted = identity(item)
        indexes = [index for index, element in enumerate(container) if identity(element) == wanted]
        return indexes[-1 if last else 0] if indexes else -1
    if not isinstance(item, str):
        raise ArgumentError(f"argument 2 must be of type string, got {kind(item)}")
    if not item:
        return max(text.length(container) - 1, 0) if last else 0
    value, part = text.upper(container), text.upper(item)
    if part not in value:
        return -1
    # str.rfind can take quadratic time.
    index = len(value) - len(part) - value[::-1].find(part[::-1]) if last else value.find(part)
    return text.length(value[:index])


def _length(budget: Budget, value: Any) -> int:
    if not isinstance(value, str):
        return len(value)
    budget.scan(value)
    return mark_like(value, text.length(value))


def _slice(budget: Budget, value: Any, start: int, end: int | None = None) -> Any:
    if isinstance(value, list):
        return value[start:end]
    budget.scan(value)
    return mark_like((value, start, end), text.cut(value, start, end))


def _int32(number: int) -> int:
    if not -_INT32_MAX - 1 <= number <= _INT32_MAX:
        raise ArgumentError("a count or index must fit in 32 bits")
    return number


def _skip(budget: Budget, value: Any, count: int) -> Any:
    return _slice(budget, value, max(_int32(count), 0))


def _take(budget: Budget, value: Any, count: int) -> Any:
    return _slice(budget, value, 0, max(_int32(count), 0))


def _end(budget: Budget, value: Any, *, index: int) -> Any:
    if isinstance(value, str):
        return _slice(budget, value, index, index + 1 or None)
    return value[index] if value else None


def _range(budget: Budget, start: int, count: int) -> list[int]:
    if not 0 <= count <= _RANGE_COUNT_MAX or _int32(start) + count > _INT32_MAX:
        raise ArgumentError(
            f"the count must be between 0 and {_RANGE_COUNT_MAX:,}, and the end at most {_INT32_MAX:,}"
        )
    budget.spend(count // 8)
    return list(range(start, start + count))


def _distinct(items: Iterable[Any]) -> list[Any]:
    distinct: dict[Any, Any] = {}
    for item in items:
        distinct.setdefault(identity(item), item)
    return list(distinct.values())


def _union(*values: Any) -> Any:
    check_items(values, kind(values[0]), "arguments")
    return _distinct(_flatten(values)) if isinstance(values[0], list) else _merge(values)


def _merge(objects: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Merge recursively. A repeated field moves to the end, and null does not replace a value."""
    fields: dict[str, tuple[str, list[Any]]] = {}
    for name, value in (pair for fields in objects for pair in fields.items()):
        _, values = fields.pop(name.lower(), (name, []))
        fields[name.lower()] = name, values
        if value is not None:
            values.append(value)
    return {name: _merge_values(values) if values else None for name, values in fields.values()}


def _merge_values(values: list[Any]) -> Any:
    kinds = set(map(kind, values))
    if len(kinds) > 1 and kinds & {"array", "object"}:
        raise ArgumentError(f"fields of the types {' and '.join(sorted(kinds))} cannot be merged")
    if kinds != {"object"} or len(values) == 1:
        return values[-1]
    return object_like(next((value for value in values if isinstance(value, OpenObject)), {}), _merge(values))


def _shallow_merge(objects: list[Any]) -> dict[str, Any]:
    check_items(objects, "object")
    names: dict[str, str] = {}
    return {
        names.setdefault(name.lower(), name): value for fields in objects for name, value in fields.items()
    }


def _intersection(first: Any, *others: Any) -> Any:
    check_items(others, kind(first), "arguments")
    if isinstance(first, list):
        common = set(map(identity, first)).intersection(*(map(identity, other) for other in others))
        return _distinct(item for item in first if identity(item) in common)
    first_fields, *other_fields = (
        {(name, identity(fields[name])) for name in fields} for fields in (first, *others)
    )
    names = {name for name, _ in first_fields.intersection(*other_fields)}
    return {name: value for name, value in first.items() if name in names}


def _names(fields: dict[str, Any]) -> list[str]:
    return sorted(fields, key=text.upper)


def _try_get(budget: Budget, value: Any, *keys: Any) -> Any:
    """Only the first key may be missing. The others are skipped if it is, as after Bicep's ``.?``."""
    for position, key in enumerate(keys):
        found = _MISSING
        if isinstance(value, dict) and isinstance(key, str):
            budget.lookup(value, key)
            found = field(value, key, _MISSING)
        elif isinstance(value, list) and isinstance(key, int) and 0 <= key < len(value):
            found = value[key]
        if position == 0 and (found is _MISSING or found is None):
            return None
        if found is _MISSING:
            raise ArgumentError("a property or index after the first one does not exist")
        value = found
    return value


def _from_end(items: list[Any], index: int) -> Any:
    if not 1 <= index <= len(items):
        raise ArgumentError(f"the index is out of bounds for an array of length {len(items)}")
    return items[-index]


def _try_from_end(budget: Budget, items: Any, index: int, *keys: Any) -> Any:
    return _try_get(budget, items, len(items) - index, *keys) if isinstance(items, list) else None


_copying = functools.partial(Function, derives=False)
_selecting = functools.partial(Function, derives=False, scans=False)

FUNCTIONS = {
    "array": _selecting(lambda value: value if isinstance(value, list) else [value], "any"),
    "coalesce": _selecting(
        lambda *values: next((value for value in values if value is not None), None), "any any*"
    ),
    "concat": _copying(_concat, "array|string|int|bool*", budgeted=True),
    "contains": _selecting(_contains, "array|object|string any", budgeted=True),
    "createArray": _selecting(lambda *items: list(items), "any*", takes_placeholders=True),
    "createObject": _selecting(_create_object, "any*"),
    "distinct": _copying(_distinct, "array"),
    "empty": _selecting(lambda value: not value, "array|object|string|null"),
    "first": _selecting(functools.partial(_end, index=0), "array|string", budgeted=True),
    "flatten": _copying(_flatten, "array"),
    "indexFromEnd": _selecting(_from_end, "array int"),
    "indexOf": Function(functools.partial(_index_of, last=False), "array|string any"),
    "intersection": _copying(_intersection, "array|object array|object array|object*"),
    "items": _copying(
        lambda fields: [{"key": name, "value": fields[name]} for name in _names(fields)], "object"
    ),
    "last": _selecting(functools.partial(_end, index=-1), "array|string", budgeted=True),
    "lastIndexOf": Function(functools.partial(_index_of, last=True), "array|string any"),
    "length": _selecting(_length, "array|object|string", budgeted=True),
    "objectKeys": _copying(_names, "object"),
    "range": Function(_range, "int int", budgeted=True),
    "shallowMerge": _copying(_shallow_merge, "array"),
    "skip": _selecting(_skip, "array|string int", budgeted=True),
    "take": _selecting(_take, "array|string int", budgeted=True),
    "tryGet": _selecting(_try_get, "any string|int string|int*", budgeted=True),
    "tryIndexFromEnd": _selecting(_try_from_end, "any int string|int*", budgeted=True),
    "union": _copying(_union, "array|object array|object array|object*"),
}
