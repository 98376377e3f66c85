"""Parses a seed (YAML, JSON or a Python mapping) into a tree in which every scalar is a string.

Each scalar keeps the text that the user typed.

Error messages never quote the document, not even a field name, because a name may be part of a secret. For
example, YAML reads the unquoted value in ``{a: one, two}`` as ``one`` followed by a field named ``two``.
"""

from __future__ import annotations

import difflib
import json
import os
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import date
from typing import Final

import yaml

from hsm_pool.errors import MHSMError
from hsm_pool.seed import mistakes, secret_files
from hsm_pool.seed.model import InvalidSeed
from hsm_pool.seed.secret_files import line_error, with_cause
from security_domain.errors import SecurityDomainError, UnreadableFile

DEPTH_MAX: Final = 16
SIZE_MAX: Final = 16 * 1024 * 1024
"""Maximum size of a document with its aliases expanded, in characters."""
_NODE_SIZE: Final = 64
"""The size that each node counts toward SIZE_MAX in addition to its text. This limits the number of nodes."""

_JSON_TOKEN: Final = re.compile(r'"(?>(?:\\.|[^"\\])*)"|[\[{]|[^\s,:\]}]++')
_INTEGER: Final = re.compile(r"[0-9]{1,10}")
_MERGE_KEY: Final = "<<"


@dataclass(frozen=True, slots=True)
class _Value:
    """A parsed scalar, list or mapping. A YAML alias shares its content with the anchor that it refers to."""

    line: int
    """The line number in the file, or 0 if the value comes from a Python mapping."""
    content: str | list[_Value] | dict[str, tuple[int, _Value]] | None = field(repr=False)
    """The text of a scalar, the items of a list, or None for null.

    For a mapping, it maps each key to the key's line number and its value.
    """
    size: int
    reading: mistakes.Reading = field(default_factory=mistakes.Reading)


@dataclass(frozen=True, slots=True)
class Node:
    """A value and its location in the document. Its methods raise InvalidSeed if the type is wrong."""

    _value: _Value
    source: str
    line: int
    warnings: list[str] = field(default_factory=list)
    """The warnings about the whole document. All of its nodes share this list."""
    _parent_path: str = ""
    _step: str = field(default="", repr=False)

    @property
    def where(self) -> str:
        """This value's location for error messages, such as ``seed.yaml: line 4 (vaults.kv1)``."""
        return self._location(self._parent_path if self.is_null else self._path)

    @property
    def is_null(self) -> bool:
        """Whether the value is null or missing from the document."""
        return self._value.content is None

    @property
    def is_mapping(self) -> bool:
        return isinstance(self._value.content, dict)

    @property
    def is_list(self) -> bool:
        return isinstance(self._value.content, list)

    def error(self, problem: str, remedy: str = "") -> InvalidSeed:
        return InvalidSeed(f"{self.where}: {problem}", remedy)

    def name_error(self, problem: str, remedy: str = "") -> InvalidSeed:
        """Return the error for a problem with the mapping key under which this value is stored.

        The message does not quote the key, because a mistyped key may be part of a secret.
        """
        cause = self._value.reading.null_cause
        return InvalidSeed(f"{self._location(self._parent_path)}: {with_cause(problem, cause)}", remedy)

    @contextmanager
    def checking(self, password: Node | None = None) -> Iterator[None]:
        """Catch validation and parsing errors in the ``with`` block, and raise them again as InvalidSeed.

        The new error's message includes this value's location in the document. It also says if the file's
        syntax may have changed ``password``, which would explain why decryption failed.
        """
        warning = password._value.reading.warning if password else ""
        note = f"; in the password, {warning}" if warning else ""
        try:
            yield
        except InvalidSeed:
            raise
        except MHSMError as error:
            raise self.error(error.message + note) from None
        except SecurityDomainError as error:
            raise self.error(f"{error}{note}") from None

    def entries(self) -> dict[str, Node]:
        """Return the entries of a mapping. A null value is treated as an empty mapping."""
        content = self._value.content
        if content is None:
            return {}
        if not isinstance(content, dict):
            form = " of NAME: VALUE entries, not a list" if isinstance(content, list | tuple) else ""
            raise self.error(f"must be a mapping{form}")
        dot = "." if self._path else ""
        return {
            key: Node(value, self.source, line, self.warnings, self._path, dot + key)
            for key, (line, value) in content.items()
        }

    def fields(self, known: Collection[str], remedy: str = "") -> dict[str, Node]:
        """Return the entries of a mapping. Raise InvalidSeed if it has a key that is not in ``known``."""
        found = self.entries()
        for key, node in found.items():
            if key not in known:
                close = difflib.get_close_matches(key[:64], known, 1)
                hint = f"did you mean {close[0]}?" if close else f"expected one of {', '.join(known)}"
                raise node.name_error(f"unknown field; {hint}", "" if close else remedy)
        return found

    def items(self) -> list[Node]:
        """Return the items of a list. A null value is treated as an empty list."""
        content = self._value.content
        if content is None:
            return []
        if not isinstance(content, list):
            raise self.error("must be a list")
        return [
            Node(value, self.source, value.line, self.warnings, self._path, f"[{index}]")
            for index, value in enumerate(content)
        ]

    def text(self) -> str:
        """Return a scalar's text as it appears in the document, without converting it to another type."""
        content = self._value.content
        if content is None:
            remedy = (
                'write "" for an empty value; if the value is literal text such as null, put it in quotes'
            )
            raise self.name_error(
                "the value is missing or null", "" if self._value.reading.null_cause else remedy
            )
        if not isinstance(content, str):
            raise self.error("must be a string: put a value that starts with [ or { in quotes")
        return content

    def secret_text(self) -> str:
        """Return :meth:`text`, and add a warning if the file's syntax may have shortened or changed it."""
        if warning := self._value.reading.warning:
            self.warnings.append(f"{self.where}: {warning}")
        return self.text()

    def flag(self) -> bool:
        """Return this value as a boolean. It must be true or false."""
        text = self.text().lower()
        if text not in {"true", "false"}:
            raise self.error("must be true or false")
        return text == "true"

    def number(self, minimum: int, maximum: int) -> int:
        """Return this value as an integer. It must be a decimal number from ``minimum`` to ``maximum``."""
        text = self.text()
        if not _INTEGER.fullmatch(text) or not minimum <= int(text) <= maximum:
            raise self.error(f"must be an integer from {minimum} to {maximum}")
        return int(text)

    def choice(self, names: Iterable[str]) -> str:
        """Return the item of ``names`` that equals this value, ignoring case."""
        known = {name.lower(): name for name in names}
        found = known.get(self.text().lower())
        if found is None:
            raise self.error(f"must be one of {', '.join(known.values())}")
        return found

    @property
    def _path(self) -> str:
        return self._parent_path + self._step

    def _location(self, path: str) -> str:
        if not self.line:
            return f"{self.source}: {path}" if path else self.source
        return f"{self.source}: line {self.line}" + (f" ({path})" if path else "")


def parse_file(content: bytes, file_name: str) -> Node:
    """Parse a file as JSON if its name ends in .json, and otherwise as YAML."""
    try:
        text = secret_files.decode_text(content)
        if not text.strip():
            raise UnreadableFile("the file is empty")
        root = _json_root(text) if file_name.lower().endswith(".json") else _yaml_root(text)
    except UnreadableFile as error:
        raise InvalidSeed(f"{file_name}: {error}", error.remedy) from None
    return Node(root, file_name, root.line)


def parse_mapping(mapping: Mapping[str, object]) -> Node:
    """Convert a seed that is given as a Python mapping into the same kind of tree as a parsed file."""
    try:
        return Node(_python_value(mapping, 0), "seed", 0)
    except UnreadableFile as error:
        raise InvalidSeed(f"seed: {error}", error.remedy) from None


def _error(line: int, problem: str, remedy: str = "") -> UnreadableFile:
    return line_error(line, problem, remedy) if line else UnreadableFile(problem, remedy)


def _scalar(line: int, text: str | None, reading: mistakes.Reading | None = None) -> _Value:
    try:
        return _Value(line, text, _NODE_SIZE + len((text or "").encode()), reading or mistakes.Reading())
    except UnicodeEncodeError:
        raise _error(line, "the value contains an unpaired surrogate") from None


def _collection(line: int, depth: int, children: Iterator[_Value], *, is_mapping: bool) -> _Value:
    """Build a list or a mapping from ``children``, enforcing the limits on nesting depth and size.

    If ``is_mapping`` is true, ``children`` yields keys and values alternately. It is read one item at a time,
    so parsing stops as soon as a limit is exceeded.
    """
    if depth == DEPTH_MAX:
        raise _error(line, f"values must not be nested more than {DEPTH_MAX} deep")
    items, size = [], _NODE_SIZE
    for child in children:
        items.append(child)
        size += child.size
        if size > SIZE_MAX:
            raise _error(child.line, "the seed is too large with its aliases expanded", "split it")
    if not is_mapping:
        return _Value(line, items, size)
    entries: dict[str, tuple[int, _Value]] = {}
    for key, value in zip(items[::2], items[1::2], strict=True):
        if not isinstance(key.content, str):
            raise _error(
                key.line, "a name must be a string: put a name or value that starts with [ or { in quotes"
            )
        if key.content == _MERGE_KEY:
            raise _error(key.line, "YAML merge keys (<<) are not supported", "use an alias for a whole value")
        if key.content in entries:
            raise _error(key.line, f"duplicate key; it first appears on line {entries[key.content][0]}")
        entries[key.content] = key.line, value
    return _Value(line, entries, size)


def _python_value(value: object, depth: int) -> _Value:
    if isinstance(value, Mapping):
        children = (_python_value(part, depth + 1) for entry in value.items() for part in entry)
        return _collection(0, depth, children, is_mapping=True)
    if isinstance(value, list | tuple):
        return _collection(0, depth, (_python_value(item, depth + 1) for item in value), is_mapping=False)
    if value is None or isinstance(value, str):
        return _scalar(0, value)
    if isinstance(value, int):
        return _scalar(0, json.dumps(value))
    if isinstance(value, date):
        return _scalar(0, value.isoformat())
    if isinstance(value, os.PathLike):
        return _scalar(0, os.fsdecode(value))
    raise _error(0, f"a value of type {type(value).__name__} is not supported; use a string")


def _json_root(text: str) -> _Value:
    parsed = secret_files.load_json(text)

    def located_tokens() -> Iterator[tuple[int, str]]:
        """Yield the line and source of each JSON key and value. The json module does not report them."""
        line, previous = 1, 0
        for token in _JSON_TOKEN.finditer(text):
            line, previous = line + text.count("\n", previous, token.start()), token.start()
            yield line, token[0]

    tokens = located_tokens()

    def convert(value: object, depth: int) -> _Value:
        line, source = next(tokens)
        if isinstance(value, tuple):
            children = (convert(part, depth + 1) for pair in value for part in pair)
            return _collection(line, depth, children, is_mapping=True)
        if isinstance(value, list):
            return _collection(line, depth, (convert(item, depth + 1) for item in value), is_mapping=False)
        if isinstance(value, float):
            raise _error(line, "NaN and Infinity are not JSON numbers", "put the value in quotes")
        content = value if value is None or isinstance(value, str) else json.dumps(value)
        return _scalar(line, content, mistakes.json_reading(source))

    return convert(parsed, 0)


def _yaml_root(text: str) -> _Value:
    """Build the tree from YAML parser events.

    ``yaml.load`` is not used, because it would convert ``no`` to False and silently drop duplicate keys.
    """
    events = secret_files.yaml_events(text)
    anchors: dict[str, _Value] = {}

    def children(depth: int) -> Iterator[_Value]:
        for line, event in events:
            if isinstance(event, yaml.CollectionEndEvent):
                return
            if isinstance(event, yaml.NodeEvent):
                yield convert(line, event, depth)

    def convert(line: int, event: yaml.NodeEvent, depth: int) -> _Value:
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in anchors:
                raise _error(line, mistakes.UNKNOWN_ALIAS)
            anchors[event.anchor].reading.has_unused_anchor = False
            return replace(anchors[event.anchor], line=line)
        assert isinstance(event, yaml.ScalarEvent | yaml.CollectionStartEvent)
        if event.tag not in secret_files.YAML_TAGS:
            raise _error(line, mistakes.UNKNOWN_TAG)
        if isinstance(event, yaml.ScalarEvent):
            is_null = event.style is None and event.tag is None and event.value in secret_files.YAML_NULLS
            value = _scalar(line, None if is_null else event.value, mistakes.yaml_reading(text, event))
        else:
            is_mapping = isinstance(event, yaml.MappingStartEvent)
            value = _collection(line, depth, children(depth + 1), is_mapping=is_mapping)
        if event.anchor:
            anchors[event.anchor] = value
        return value

    documents = children(0)
    root = next(documents, None)
    if root is None:
        raise UnreadableFile("the file is empty")
    if second := next(documents, None):
        raise _error(second.line, "the file must contain only one YAML document")
    return root
