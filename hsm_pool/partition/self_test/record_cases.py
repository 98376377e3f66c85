"""Generates records of every stored type from the model's annotations, so a new field has a case at once."""

from __future__ import annotations

import inspect
import zlib
from collections.abc import Mapping
from dataclasses import replace
from enum import Enum
from functools import cache
from types import NoneType, UnionType
from typing import Any, Final, get_args, get_origin, get_type_hints

from hsm_pool.partition.core import model
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind

_64_BIT_FIELDS: Final = ("time_ms", "ed_ms", "before_ms", "expires_ms", "offset_ms", "digest", "member_id")
"""Suffixes of the fields whose real values exceed 32 bits."""


def records(seed: str = "") -> list[model.Record]:
    """Return, for each type, a record with every field set, its variations, and one with the defaults.

    A variation changes one field to another boolean, enum member or union member, or to an empty collection.
    """
    return _values(model.Record, seed)


def _values(annotation: Any, path: str) -> list[Any]:
    """Return values for a field. The first one is not empty, and differs from those of other paths."""
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if annotation == model.Restorable:  # their variations are already tested as records of their own
        return [_values(member, path)[0] for member in arguments]
    if origin is UnionType:
        values = [value for member in arguments for value in _values(member, path)]
        # An optional field must distinguish zero from None.
        return values + [member() for member in arguments if member in {int, float, str}]
    if origin in {tuple, frozenset}:
        return [origin(_items(arguments[0], path)), origin()]
    if origin is Mapping:
        items = _items(arguments[1], path)
        return [{_values(arguments[0], f"{path}{number}")[0]: item for number, item in enumerate(items)}, {}]
    if issubclass(annotation, Enum):
        return list(reversed(annotation))
    return _scalars(path).get(annotation) or _instances(annotation, path)


def _items(annotation: Any, path: str) -> list[Any]:
    """Return the items of a collection: at least two, and every variation."""
    return [_values(annotation, f"first {path}")[0], *_values(annotation, path)]


def _scalars(path: str) -> dict[Any, list[Any]]:
    number = zlib.crc32(path.encode()) // 2
    text = f"Zé {number:x}"
    return {
        NoneType: [None],
        bool: [True, False],
        int: [number * 1001 if path.endswith(_64_BIT_FIELDS) else number],
        float: [number / 2**31],
        str: [text],
        bytes: [b"\xff" + number.to_bytes(4) + b"\x00"],
        Any: [{text: [number, None]}],
        ObjectId: [ObjectId(vault, ObjectKind.KEY, f"Key-{number}") for vault in ("vault", "")],
    }


def _instances(kind: Any, path: str) -> list[Any]:
    annotations, required = _fields(kind)
    choices = {name: _values(hint, f"{path}.{kind.__name__}.{name}") for name, hint in annotations.items()}
    full = {name: values[0] for name, values in choices.items()}
    variations = [full | {name: value} for name, values in choices.items() for value in values[1:]]
    if len(required) < len(full):
        variations.append({name: full[name] for name in required})
    return [_make_consistent(kind(**fields)) for fields in (full, *variations)]


@cache
def _fields(kind: Any) -> tuple[dict[str, Any], list[str]]:
    """Return a class's annotations, and the names of the fields that have no default."""
    parameters = inspect.signature(kind).parameters.values()
    return get_type_hints(kind), [field.name for field in parameters if field.default is field.empty]


def _make_consistent(value: object) -> object:
    """Align the fields that the stored format derives from each other."""
    match value:
        case model.PrincipalRecord():
            assignments = (replace(entry, principal_id=value.principal_id) for entry in value.assignments)
            return replace(value, assignments=tuple(assignments))
        case model.ObjectVersion(payload=model.SecretPayload()):
            return replace(value, object_id=value.object_id.with_kind(ObjectKind.SECRET))
        case model.ObjectVersion(payload=model.CertificatePayload(issued=issued)):
            object_id = value.object_id.with_kind(ObjectKind.CERTIFICATE)
            return replace(value, object_id=object_id, expires_ms=value.expires_ms if issued else 0)
    return value
