"""Validates and evaluates a subscription's advanced filters.

Source: the Azure Event Grid documentation on event filtering.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from operator import contains, eq, ge, gt, le, lt
from typing import Any, Final, NamedTuple

from hsm_pool.cloud.documents import Document
from hsm_pool.common.azure.arm_json import field_at
from hsm_pool.common.azure.request_schema import Schema
from hsm_pool.common.json_fields import JsonFields

FIELD: Final = "advancedFilters"
SCHEMA: Final = Schema("operatorType", "key", "value", "values")
_FILTERS_MAX: Final = 25
_VALUES_MAX: Final = 25
"""Across all filters of a subscription. A range counts as one value."""
_STRING_LENGTH_MAX: Final = 512


def _is_number(value: object) -> bool:
    return type(value) is int or (isinstance(value, float) and math.isfinite(value))


def _is_range(value: Any) -> bool:
    match value:
        case [low, high]:
            return _is_number(low) and _is_number(high) and bool(low <= high)
    return False


def _in_range(value: float, bounds: list[float]) -> bool:
    return bounds[0] <= value <= bounds[1]


class _Operand(NamedTuple):
    field: str
    requirement: str
    is_valid: Callable[[Any], bool]
    event_types: tuple[type, ...]
    """An event's values of other types are ignored."""


_BOOLEAN: Final = _Operand("value", "true or false", lambda value: isinstance(value, bool), (bool,))
_NUMBER: Final = _Operand("value", "a number", _is_number, (int, float))
_NUMBERS: Final = _Operand("values", "a non-empty array of numbers", _is_number, (int, float))
_RANGES: Final = _Operand("values", "a non-empty array of [low, high] ranges", _is_range, (int, float))
_STRINGS: Final = _Operand(
    "values",
    f"a non-empty array of strings of at most {_STRING_LENGTH_MAX} characters",
    lambda value: isinstance(value, str) and len(value) <= _STRING_LENGTH_MAX,
    (str,),
)


@dataclass(frozen=True, slots=True)
class _Operator:
    operand: _Operand | None = None
    compare: Callable[[Any, Any], bool] = eq
    """Takes the event's value and the filter's."""
    negated: bool = False
    matches_missing: bool = False


_OPERATORS: Final = {
    "NumberIn": _Operator(_NUMBERS),
    "NumberNotIn": _Operator(_NUMBERS, negated=True, matches_missing=True),
    "NumberLessThan": _Operator(_NUMBER, lt),
    "NumberLessThanOrEquals": _Operator(_NUMBER, le),
    "NumberGreaterThan": _Operator(_NUMBER, gt),
    "NumberGreaterThanOrEquals": _Operator(_NUMBER, ge),
    "NumberInRange": _Operator(_RANGES, _in_range),
    "NumberNotInRange": _Operator(_RANGES, _in_range, negated=True, matches_missing=True),
    "BoolEquals": _Operator(_BOOLEAN),
    "StringIn": _Operator(_STRINGS),
    "StringNotIn": _Operator(_STRINGS, negated=True, matches_missing=True),
    "StringContains": _Operator(_STRINGS, contains),
    "StringNotContains": _Operator(_STRINGS, contains, negated=True),
    "StringBeginsWith": _Operator(_STRINGS, str.startswith),
    "StringNotBeginsWith": _Operator(_STRINGS, str.startswith, negated=True),
    "StringEndsWith": _Operator(_STRINGS, str.endswith),
    "StringNotEndsWith": _Operator(_STRINGS, str.endswith, negated=True),
    "IsNotNull": _Operator(),
    "IsNullOrUndefined": _Operator(negated=True, matches_missing=True),
}


def parse(event_filter: JsonFields) -> list[Document]:
    """Return the advanced filters of a ``filter`` property in their stored form, or raise InvalidField."""
    filters = [_parse_filter(fields) for fields in event_filter.objects(FIELD)]
    if len(filters) > _FILTERS_MAX or sum(len(_operands(item)) for item in filters) > _VALUES_MAX:
        message = f"must have at most {_FILTERS_MAX} filters, with at most {_VALUES_MAX} values in total"
        raise event_filter.field_error(message, FIELD)
    return filters


def matches(advanced_filter: Document, event: Document, *, on_arrays: bool) -> bool:
    operator = _OPERATORS[advanced_filter["operatorType"]]
    value = field_at(event, *advanced_filter["key"].split("."))
    if value is None:
        return operator.matches_missing
    is_match = operator.operand is None or any(
        operator.compare(_fold_case(item), _fold_case(operand))
        for item in (value if on_arrays and isinstance(value, list) else [value])
        if type(item) in operator.operand.event_types
        for operand in _operands(advanced_filter)
    )
    return is_match != operator.negated


def _parse_filter(fields: JsonFields) -> Document:
    parsed: Document = {
        "operatorType": fields.choice("operatorType", {name: name for name in _OPERATORS}, ""),
        "key": fields.bounded_string("key", _STRING_LENGTH_MAX),
    }
    for name, text in parsed.items():
        if not text:
            raise fields.field_error("is required", name)
    if operand := _OPERATORS[parsed["operatorType"]].operand:
        parsed[operand.field] = fields.value.get(operand.field)
        values = _operands(parsed)
        if not (isinstance(values, list) and values and all(map(operand.is_valid, values))):
            raise fields.field_error(f"must be {operand.requirement}", operand.field)
    for name in ("value", "values"):
        if name not in parsed and fields.value.get(name) not in (None, "", []):
            raise fields.field_error(f"must not be set for {parsed['operatorType']}", name)
    return parsed


def _operands(advanced_filter: Document) -> Any:
    return [advanced_filter["value"]] if "value" in advanced_filter else advanced_filter.get("values", [])


def _fold_case(value: object) -> object:
    return value.lower() if isinstance(value, str) else value
