"""Parses the ``$filter`` parameter of Azure Resource Manager's lists.

Source: the parameter's description in the Resources and Authorization management APIs.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final

from hsm_pool.errors import InvalidField

Filter = Callable[[Mapping[str, str]], bool]
"""Tests an item's fields, which are keyed by lowercase name."""

TAG_FIELDS: Final = ("tagName", "tagValue")
RESOURCE_FIELDS: Final = ("resourceType", "name", "location", "resourceGroup", *TAG_FIELDS)
_LENGTH_MAX: Final = 4096
_DEPTH_MAX: Final = 16
_TOKEN: Final = re.compile(r"'(?:[^']|'')*'?|[(),]|[^\s(),']+")


def parse(text: str, fields: Collection[str]) -> Filter:
    """Return the filter that ``text`` describes. An empty text matches every item.

    The terms are ``FIELD eq 'x'``, ``FIELD ne 'x'``, ``startswith(FIELD, 'x')`` and
    ``substringof('x', FIELD)``, with ``and``, ``or`` and parentheses. ``FIELD('x')`` is a synonym of ``eq``,
    and ``FIELD()`` matches if the field is not empty. Only tag values are case-sensitive.

    Raises:
        InvalidField: The text is malformed, or names a field that is not in ``fields``.
    """
    if len(text) > _LENGTH_MAX:
        raise InvalidField(f"$filter must have at most {_LENGTH_MAX} characters", field="$filter")
    parser = _Parser(text, fields)
    if not parser.tokens:
        return lambda _: True
    result = parser.alternatives(0)
    if parser.tokens:
        raise parser.error()
    return result


def matches_resource(wanted: Filter, resource: Mapping[str, Any]) -> bool:
    """Test a resource or resource group. The terms for a tag's name and value apply to the same tag."""
    fields = {
        "resourcetype": resource["type"],
        "name": resource["name"],
        "location": resource["location"],
        "resourcegroup": resource["id"].split("/")[4],
    }
    tags = resource["tags"].items() or [("", "")]
    return any(wanted({**fields, "tagname": name, "tagvalue": value}) for name, value in tags)


def _comparable(field: str, value: str) -> str:
    if field == "location":
        value = value.replace(" ", "")
    return value if field == "tagvalue" else value.casefold()


class _Parser:
    def __init__(self, text: str, fields: Collection[str]) -> None:
        self.tokens: deque[str] = deque(_TOKEN.findall(text))
        self._fields = fields

    def error(self) -> InvalidField:
        return InvalidField(
            f"$filter must use the fields {', '.join(self._fields)}, "
            "with eq, ne (except for tags), startswith, substringof, and, or",
            field="$filter",
        )

    def alternatives(self, depth: int) -> Filter:
        groups = [[self._term(depth)]]
        while (is_alternative := self._accept("or")) or self._accept("and"):
            if is_alternative:
                groups.append([])
            groups[-1].append(self._term(depth))
        return lambda item: any(all(term(item) for term in group) for group in groups)

    def _term(self, depth: int) -> Filter:
        if depth < _DEPTH_MAX and self._accept("("):
            result = self.alternatives(depth + 1)
        elif self._accept("startswith", "("):
            field = self._field()
            self._expect(",")
            result = _comparison(field, str.startswith, self._value())
        elif self._accept("substringof", "("):
            value = self._value()
            self._expect(",")
            result = _comparison(self._field(), str.__contains__, value)
        else:
            field = self._field()
            if self._accept("eq"):
                return _comparison(field, str.__eq__, self._value())
            if not field.startswith("tag") and self._accept("ne"):  # any second tag would satisfy it
                return _comparison(field, str.__ne__, self._value())
            if self._accept("(", ")"):
                return _comparison(field, str.__ne__, "")
            self._expect("(")
            result = _comparison(field, str.__eq__, self._value())
        self._expect(")")
        return result

    def _field(self) -> str:
        for name in map(str.lower, self._fields):
            if self._accept(name):
                return name
        raise self.error()

    def _value(self) -> str:
        """Read a quoted string, or a bare word: clients send object ids without quotes."""
        if not self.tokens or self.tokens[0] in {"(", ")", ","} or self.tokens[0].count("'") % 2:
            raise self.error()
        token = self.tokens.popleft()
        return token[1:-1].replace("''", "'") if token.startswith("'") else token

    def _accept(self, *words: str) -> bool:
        if [token.lower() for _, token in zip(words, self.tokens, strict=False)] != list(words):
            return False
        for _ in words:
            self.tokens.popleft()
        return True

    def _expect(self, word: str) -> None:
        if not self._accept(word):
            raise self.error()


def _comparison(field: str, compare: Callable[[str, str], bool], value: str) -> Filter:
    value = _comparable(field, value)
    return lambda item: compare(_comparable(field, item[field]), value)
