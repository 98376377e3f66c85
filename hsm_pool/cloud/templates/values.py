"""Template values, which are JSON values that are never modified, and the tracking of secrets in them.

A secret string or integer has a subclass as its type. Booleans, null and the shape of a value are not
tracked. Python's own operations drop the mark, so code that derives a value calls ``mark_like``.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Hashable, Mapping
from typing import Any, TypeVar

REDACTED = "***"
INTEGERS = range(-(2**63), 2**63)
"""Test only plain integers against it: for a subclass, ``in`` iterates."""
_T = TypeVar("_T")


class Secure:
    """The mark of a secret. Its ``repr`` hides the value."""

    __slots__ = ()

    def __repr__(self) -> str:
        return REDACTED


class SecureString(Secure, str):
    __slots__ = ()


class SecureInt(Secure, int):
    def __str__(self) -> str:
        return int.__repr__(self)


class SecureFloat(Secure, float):
    def __str__(self) -> str:
        return float.__repr__(self)


@dataclasses.dataclass(frozen=True, slots=True)
class Placeholder:
    """A value that only Azure could compute, or that depends on one. See ``placeholders``."""

    guess: Any
    """The JSON value that is used in its place. It can contain secrets, but no placeholders."""
    origins: tuple[str, ...]
    """The unknown properties on which it depends."""
    is_opaque: bool = False
    """Whether the guess is arbitrary, and not computed by the template."""
    known_items: list[Any] = dataclasses.field(default_factory=list)
    """For an array or its length, the leading items that the array has in any case."""


class OpenObject(dict[str, Any]):
    """An object that may have more properties on Azure, other than those in ``complete_fields``."""

    def __init__(
        self, fields: Mapping[str, Any], origin: str, is_secure: bool, complete_fields: tuple[str, ...]
    ) -> None:
        super().__init__(fields)
        self.origin, self.is_secure, self.complete_fields = origin, is_secure, complete_fields

    def with_fields(self, fields: Mapping[str, Any]) -> OpenObject:
        return OpenObject(fields, self.origin, self.is_secure, self.complete_fields)


class OpenArray(list[Any]):
    """An array that may have more items on Azure."""

    def __init__(self, items: list[Any], origin: str, is_secure: bool) -> None:
        super().__init__(items)
        self.origin, self.is_secure = origin, is_secure


def object_like(original: dict[str, Any], fields: dict[str, Any]) -> dict[str, Any]:
    """Return the fields as an object that is open if the original is."""
    return original.with_fields(fields) if isinstance(original, OpenObject) else fields


_SECURE_TYPES: dict[type, type] = {str: SecureString, int: SecureInt, float: SecureFloat}
_PLAIN_TYPES = {secure: plain for plain, secure in _SECURE_TYPES.items()}
_KINDS = {bool: "bool", str: "string", int: "int", float: "float", list: "array", dict: "object"}
_KINDS |= {secure: _KINDS[plain] for plain, secure in _SECURE_TYPES.items()} | {type(None): "null"}
_KINDS |= {OpenObject: "object", OpenArray: "array", Placeholder: "placeholder"}


def kind(value: object) -> str:
    """Return the name of a JSON type, such as ``int`` or ``array``, or ``placeholder`` or ``lambda``."""
    return _KINDS.get(type(value), "lambda")


def mark(value: Any) -> Any:
    """Return a copy in which every string and number is secret. Field names are not marked."""
    if isinstance(value, dict):
        return object_like(value, {name: mark(item) for name, item in value.items()})
    if isinstance(value, Placeholder):
        return dataclasses.replace(value, guess=mark(value.guess), known_items=mark(value.known_items))
    if isinstance(value, list):
        return [mark(item) for item in value]
    secure = _SECURE_TYPES.get(type(value))
    return secure(value) if secure else value


def mark_like(source: Any, value: _T) -> _T:
    """Return ``value``, marked with its field names if ``source`` contains a secret."""
    if not is_secure(source):
        return value
    marked: _T = _convert(value, mark)
    return marked


def is_secure(value: Any) -> bool:
    """Return whether a value contains a secret, also as a field name."""
    if isinstance(value, dict):
        return any(map(is_secure, value)) or any(map(is_secure, value.values()))
    if isinstance(value, Placeholder):
        return is_secure(value.guess)
    return any(map(is_secure, value)) if isinstance(value, list | tuple) else isinstance(value, Secure)


def redact(value: Any) -> Any:
    """Return a copy without secrets. An object with a secret field name is replaced as a whole."""
    if isinstance(value, dict):
        if any(map(is_secure, value)):
            return REDACTED
        return {name: redact(item) for name, item in value.items()}
    if isinstance(value, list):
        return [redact(item) for item in value]
    if isinstance(value, Placeholder):
        return redact(value.guess)
    return REDACTED if isinstance(value, Secure) else value


def reveal(value: Any) -> Any:
    """Return a copy without marks, for the request that is meant to carry the secrets."""
    return _convert(value, lambda item: _PLAIN_TYPES[type(item)](item) if isinstance(item, Secure) else item)


def _convert(value: Any, convert: Callable[[Any], Any]) -> Any:
    if isinstance(value, dict):
        return {convert(name): _convert(item, convert) for name, item in value.items()}
    return [_convert(item, convert) for item in value] if isinstance(value, list) else convert(value)


def field(fields: Mapping[str, Any], name: str, default: Any = None) -> Any:
    """Return the field with a name in any letter case. An exact match is preferred."""
    if name in fields:
        return fields[name]
    name = name.lower()
    return next((value for key, value in fields.items() if key.lower() == name), default)


def identity(value: Any) -> Hashable:
    """Return a key that is equal for equal values. Unlike in Python, ``true`` differs from 1."""
    if isinstance(value, dict):
        return frozenset((name, identity(item)) for name, item in value.items())
    if isinstance(value, list):
        return tuple(map(identity, value))
    if isinstance(value, Placeholder):
        return Placeholder, value.origins, identity(value.guess)
    # Numbers become bytes because a template could choose integers whose hashes collide.
    return value if isinstance(value, str) else str(value).removesuffix(".0").encode()
