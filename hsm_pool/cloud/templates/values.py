"""Template values, which are JSON values that are never modified, and the tracking of secrets in them.

A secret string or integer has a subclass as its type. Booleans, null and the shape of a value are not
tracked. Python's own operations drop the mark, so code that derives a value calls ``mark_like``.
"""

from __future__ import annotations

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


_SECURE_TYPES: dict[type, type] = {str: SecureString, int: SecureInt, float: SecureFloat}
_PLAIN_TYPES = {secure: plain for plain, secure in _SECURE_TYPES.items()}
_KINDS = {bool: "bool", str: "string", int: "int", float: "float", list: "array", dict: "object"}
_KINDS |= {secure: _KINDS[plain] for plain, secure in _SECURE_TYPES.items()} | {type(None): "null"}


def kind(value: object) -> str:
    """Return ``string``, ``int``, ``float``, ``bool``, ``array``, ``object``, ``null`` or ``lambda``."""
    return _KINDS.get(type(value), "lambda")


def mark(value: Any) -> Any:
    """Return a copy in which every string and number is secret. Field names are not marked."""
    if isinstance(value, dict):
        return {name: mark(item) for name, item in value.items()}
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
    return any(map(is_secure, value)) if isinstance(value, list | tuple) else isinstance(value, Secure)


def redact(value: Any, replacement: Any = REDACTED) -> Any:
    """Return a copy without secrets. An object with a secret field name is replaced as a whole."""
    if isinstance(value, dict):
        if any(map(is_secure, value)):
            return replacement
        return {name: redact(item, replacement) for name, item in value.items()}
    if isinstance(value, list):
        return [redact(item, replacement) for item in value]
    return replacement if isinstance(value, Secure) else value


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
    # Numbers become bytes because a template could choose integers whose hashes collide.
    return value if isinstance(value, str) else str(value).removesuffix(".0").encode()
