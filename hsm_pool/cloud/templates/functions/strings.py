"""String functions. Those that also take arrays are in ``containers``."""

from __future__ import annotations

from typing import Any

from hsm_pool.cloud.templates.budget import Budget
from hsm_pool.cloud.templates.functions import text
from hsm_pool.cloud.templates.signatures import ArgumentError, Function, check_items
from hsm_pool.common.azure import wildcards

_PADDED_LENGTH_MAX = 16
_WHITE_SPACE = "\t\n\v\f\r \x85\xa0\u1680\u2028\u2029\u202f\u205f\u3000" + "".join(
    map(chr, range(0x2000, 0x200B))
)


def _join(budget: Budget, items: list[Any], delimiter: str) -> str:
    check_items(items, "string|int|bool")
    budget.reserve(len(delimiter) * (len(items) - 1))
    return delimiter.join(map(str, items))


def _like(budget: Budget, value: str, pattern: str) -> bool:
    budget.spend(pattern.count("*"))
    return wildcards.matches(text.upper(pattern), text.upper(value))


def _pad_left(value: str | int, width: int, character: str = " ") -> str:
    if not 1 <= width <= _PADDED_LENGTH_MAX:
        raise ArgumentError(f"the total length must be between 1 and {_PADDED_LENGTH_MAX}")
    if text.length(character) != 1:
        raise ArgumentError("the padding must be one character")
    return character * (width - text.length(str(value))) + str(value)


def _replace(budget: Budget, value: str, old: str, new: str) -> str:
    if not old:
        raise ArgumentError("the string to replace must not be empty")
    budget.reserve(len(value) + value.count(old) * (len(new) - len(old)))
    return value.replace(old, new)


def _split(budget: Budget, value: str, delimiter: str | list[str]) -> list[str]:
    """At each position the first matching delimiter applies."""
    delimiters = [delimiter] if isinstance(delimiter, str) else delimiter
    check_items(delimiters, "string")
    for candidate in filter(None, delimiters):
        budget.scan(value)
        budget.spend(value.count(candidate) * len(delimiters))
    positions = dict.fromkeys(filter(None, delimiters), -1)
    parts: list[str] = []
    start = 0
    while True:
        positions = {
            needle: at if at >= start else value.find(needle, start) for needle, at in positions.items()
        }
        positions = {needle: at for needle, at in positions.items() if at >= 0}
        if not positions:
            return [*parts, value[start:]]
        first = min(positions, key=positions.__getitem__)
        parts.append(value[start : positions[first]])
        start = positions[first] + len(first)
        budget.spend(sum(map(len, positions)) // 64)


def _substring(value: str, start: int = 0, count: int | None = None) -> str:
    end = text.length(value) if count is None else start + count
    if not 0 <= start <= end <= text.length(value):
        raise ArgumentError("the index and length must refer to a part of the string")
    return text.cut(value, start, end)


FUNCTIONS = {
    "endsWith": Function(lambda value, end: text.upper(value).endswith(text.upper(end)), "string string"),
    "format": Function(text.composite_format, "string any*", budgeted=True),
    "join": Function(_join, "array string", budgeted=True),
    "like": Function(_like, "string string", budgeted=True),
    "padLeft": Function(_pad_left, "string|int int string?"),
    "replace": Function(_replace, "string string string", budgeted=True),
    "split": Function(_split, "string string|array", budgeted=True),
    "startsWith": Function(
        lambda value, start: text.upper(value).startswith(text.upper(start)), "string string"
    ),
    "string": Function(text.to_string, "any"),
    "substring": Function(_substring, "string int? int?"),
    "toLower": Function(text.lower, "string"),
    "toUpper": Function(text.upper, "string"),
    "trim": Function(lambda value: value.strip(_WHITE_SPACE), "string"),
}
