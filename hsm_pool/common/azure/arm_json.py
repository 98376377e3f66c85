"""Defines how the JSON of Azure Resource Manager is read, so that a check and a provider see the same values.

- Field names ignore case.
- A null field is absent. An empty string is a value, and the provider decides what it means.
- If an object has several spellings of a name, the last one counts, whichever spelling the reader uses.
  The others are retained, because the keys of a map such as an app's settings may differ only in case.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField

_ENVELOPE: Final = {
    name.lower(): name
    for name in ("id", "name", "type", "location", "tags", "identity", "kind", "sku", "properties")
}
"""Azure's spelling of the top-level fields that all resource types share."""


def normalized(body: Mapping[str, Any]) -> dict[str, Any]:
    """Return a request body whose shared top-level fields have Azure's spelling.

    Raises:
        InvalidField: Two spellings of such a field have different values.
    """
    result: dict[str, Any] = {}
    for given, value in body.items():
        name = _ENVELOPE.get(given.lower(), given)
        if result.get(name) is None:
            result[name] = value
        elif value is not None and value != result[name]:
            raise InvalidField(f"{given} must not be given twice", field=given)
    return result


def spelling(fields: Mapping[str, Any], name: str) -> str:
    """Return the key under which ``fields`` has the value of ``name``, or ``name`` if it is absent."""
    wanted = name.lower()
    for key in reversed(list(fields)):
        if key.lower() == wanted and fields[key] is not None:
            return key
    return name


def field_at(value: Any, *path: str) -> Any:
    """Return a nested field, or None if it is absent. ``value`` can have any shape."""
    for name in path:
        if not isinstance(value, Mapping):
            return None
        value = value.get(spelling(value, name))
    return value


def lowercase(fields: JsonFields) -> JsonFields:
    """Return an object with lowercase field names, and without its null fields."""
    present = {name.lower(): value for name, value in fields.value.items() if value is not None}
    return JsonFields(present, fields.path)


def folded(fields: JsonFields, name: str) -> JsonFields:
    """Return a nested object with lowercase field names, or raise InvalidField if it is not an object."""
    return lowercase(fields.nested(spelling(fields.value, name)))


def merged(
    stored: Mapping[str, Any], patch: Mapping[str, Any], ignored: Collection[object] = ()
) -> dict[str, Any]:
    """Apply a JSON merge patch (RFC 7396), except for the fields whose value is in ``ignored``."""
    result = dict(stored)
    stored_names = {name.lower(): name for name, value in stored.items() if value is not None}
    for given, value in patch.items():
        if value in ignored:
            continue
        counted = stored_names.get(given.lower(), given)
        name = given if given in stored else counted
        before = result.get(name)
        if name != counted or value is None:
            result.pop(name, None)  # a new value goes last, so that it is the one that counts
        if isinstance(value, dict):
            result[name] = merged(before if isinstance(before, dict) else {}, value, ignored)
        elif value is not None:
            result[name] = value
    return result
