"""Typed, validated access to the fields of a JSON object in an Azure request."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, TypeVar

from hsm_pool.errors import InvalidField
from security_domain.encoding import decode_lenient

T = TypeVar("T")

_STRINGS_MAX: Final = 1000
"""Maximum number of items that ``bounded_strings`` accepts."""
_TYPES: dict[type, str] = {
    str: "a string",
    int: "an integer",
    bool: "true or false",
    dict: "an object",
    list: "an array",
}


def _type_name(value: object) -> str:
    """Return the JSON type of a value for an error message, without revealing the value."""
    if isinstance(value, bool):
        return "a boolean"
    if isinstance(value, int):
        return "a number"
    if isinstance(value, float):
        return "a floating-point number"
    return _TYPES.get(type(value), "an unsupported type")


class JsonFields:
    """Reads the fields of a JSON object and checks their types.

    A field whose value is null counts as absent. Fields that the caller never reads are ignored. ``path`` is
    the object's path in the request, for error messages; "" for the request body itself.
    """

    def __init__(self, value: Mapping[str, Any], path: str = "") -> None:
        self.value = value
        self.path = path

    def __contains__(self, name: str) -> bool:
        return self.value.get(name) is not None

    def field(self, name: str) -> str:
        """Return the full path of a field in the request, such as ``policy.key_props.kty``."""
        return f"{self.path}.{name}" if self.path else name

    def field_error(self, message: str, name: str) -> InvalidField:
        return InvalidField(f"{self.field(name)}: {message}", field=self.field(name))

    def string(self, name: str) -> str:
        """Return a string field, or "" if it is absent."""
        found = self.value.get(name)
        if not isinstance(found, str):
            return self.find(name, str) or ""
        if not found.isascii():
            try:
                found.encode()
            except UnicodeEncodeError:  # JSON can encode an unpaired surrogate
                raise self._invalid(name, "a valid Unicode string, got an unpaired surrogate") from None
        return found

    def number(self, name: str) -> int:
        """Return an integer field, or 0 if it is absent."""
        return self.find(name, int) or 0

    def flag(self, name: str) -> bool | None:
        """Return a boolean field, or None if it is absent."""
        return self.find(name, bool)

    def base64url(self, name: str) -> bytes:
        """Decode a field in any form of base64. Return b"" if it is absent."""
        text = self.string(name)
        try:
            return decode_lenient(text)
        except ValueError:
            raise self._invalid(name, "a base64url-encoded string") from None

    def nested(self, name: str) -> JsonFields:
        """Return a nested object, or an empty one if it is absent."""
        return JsonFields(self.find(name, dict) or {}, self.field(name))

    def strings(self, name: str) -> list[str] | None:
        """Return an array of strings, or None if it is absent."""
        found = self.find(name, list)
        if found is not None and not all(isinstance(item, str) for item in found):
            raise self._invalid(name, "an array of strings")
        return found

    def objects(self, name: str) -> list[JsonFields]:
        """Return an array of objects, or an empty list if it is absent."""
        found = self.find(name, list) or []
        if not all(isinstance(item, dict) for item in found):
            raise self._invalid(name, "an array of objects")
        return [JsonFields(item, f"{self.field(name)}[{index}]") for index, item in enumerate(found)]

    def string_map(self, name: str) -> dict[str, str] | None:
        """Return an object with string values, such as tags, or None if it is absent."""
        found = self.find(name, dict)
        if found is None:
            return None
        inner = JsonFields(found, self.field(name))
        return {key: inner.string(key) for key in found}

    def bounded_string(self, name: str, length_max: int) -> str:
        """Return a string of at most ``length_max`` characters, or "" if it is absent."""
        found = self.find(name, str) or ""
        if len(found) > length_max:
            raise self.field_error(f"must be at most {length_max} characters long, got {len(found)}", name)
        return found

    def bounded_strings(self, name: str, length_max: int) -> tuple[str, ...] | None:
        """Return an array of strings of 1 to ``length_max`` characters, or None if it is absent."""
        found = self.strings(name)
        if found is None:
            return None
        if len(found) > _STRINGS_MAX or not all(0 < len(item) <= length_max for item in found):
            requirement = f"must have at most {_STRINGS_MAX} strings, each 1 to {length_max} characters long"
            raise self.field_error(requirement, name)
        return tuple(found)

    def bounded_number(self, name: str, minimum: int, maximum: int) -> int | None:
        """Return an integer from ``minimum`` to ``maximum`` inclusive, or None if it is absent."""
        found = self.find(name, int)
        if found is not None and not minimum <= found <= maximum:
            raise self.field_error(f"must be an integer from {minimum} to {maximum}", name)
        return found

    def choice(self, name: str, choices: Mapping[str, T], default: T) -> T:
        """Map a string field through ``choices``, ignoring case. Return ``default`` if it is absent."""
        word = self.find(name, str)
        return default if word is None else self._look_up(word, choices, name)

    def choices(self, name: str, choices: Mapping[str, T]) -> tuple[T, ...]:
        """Map an array of strings through ``choices``, ignoring case and dropping duplicates."""
        return tuple(dict.fromkeys(self._look_up(word, choices, name) for word in self.strings(name) or ()))

    def find(self, name: str, kind: type[T]) -> T | None:
        """Return the value of the field ``name``, or None if it is absent."""
        found = self.value.get(name)
        if found is None:
            return None
        if not isinstance(found, kind) or (kind is int and isinstance(found, bool)):
            raise self._invalid(name, f"{_TYPES[kind]}, got {_type_name(found)}")
        return found

    def _look_up(self, word: str, choices: Mapping[str, T], name: str) -> T:
        for known, choice in choices.items():
            if word.lower() == known.lower():
                return choice
        raise self.field_error(f"must be one of {', '.join(choices)}", name)

    def _invalid(self, name: str, requirement: str) -> InvalidField:
        return InvalidField(f"{self.field(name)} must be {requirement}", field=self.field(name))
