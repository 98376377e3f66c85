"""Functions that take a lambda. Each call of the lambda is paid for by the evaluator."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from hsm_pool.cloud.templates.budget import Budget
from hsm_pool.cloud.templates.functions.containers import unique_fields
from hsm_pool.cloud.templates.signatures import ArgumentError, Function
from hsm_pool.cloud.templates.values import kind

_Lambda = Callable[..., Any]


def _result(value: Any, expected: str) -> Any:
    if kind(value) != expected:
        raise ArgumentError(f"the lambda must return a value of type {expected}, got {kind(value)}")
    return value


def _filter(items: list[Any], keep: _Lambda) -> list[Any]:
    return [item for index, item in enumerate(items) if _result(keep(item, index), "bool")]


def _map(items: list[Any], convert: _Lambda) -> list[Any]:
    return [convert(item, index) for index, item in enumerate(items)]


def _map_values(fields: dict[str, Any], convert: _Lambda) -> dict[str, Any]:
    return {name: convert(value) for name, value in fields.items()}


def _reduce(items: list[Any], result: Any, combine: _Lambda) -> Any:
    for index, item in enumerate(items):
        result = combine(result, item, index)
    return result


def _sort(items: list[Any], before: _Lambda) -> list[Any]:
    """Equal items keep their order, whether the lambda tests "less" or "less or equal"."""

    def compare(left: Any, right: Any) -> int:
        return -1 if _result(before(left, right), "bool") and not before(right, left) else 0

    return sorted(items, key=functools.cmp_to_key(compare))


def _name(budget: Budget, value: Any) -> str:
    budget.scan(value)
    name: str = _result(value, "string")
    return name


def _to_object(
    budget: Budget, items: list[Any], key: _Lambda, value: _Lambda | None = None
) -> dict[str, Any]:
    return unique_fields([(_name(budget, key(item)), value(item) if value else item) for item in items])


def _group_by(budget: Budget, items: list[Any], key: _Lambda) -> dict[str, Any]:
    groups: dict[str, tuple[str, list[Any]]] = {}
    for item in items:
        name = _name(budget, key(item))
        groups.setdefault(name.lower(), (name, []))[1].append(item)
    return dict(groups.values())


_function = functools.partial(Function, derives=False, scans=False)

FUNCTIONS = {
    "filter": _function(_filter, "array lambda"),
    "groupBy": _function(_group_by, "array lambda", budgeted=True),
    "map": _function(_map, "array lambda"),
    "mapValues": _function(_map_values, "object lambda"),
    "reduce": _function(_reduce, "array any lambda"),
    "sort": _function(_sort, "array lambda"),
    "toObject": _function(_to_object, "array lambda lambda?", budgeted=True),
}
