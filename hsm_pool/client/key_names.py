"""Converts Azure's names of keys, key types, curves and key operations to their forms in the gRPC API.

The functions for enums accept a name or an enum value, and raise InvalidField for an unknown name.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from hsm_pool.common.keys.key_kinds import Curve, KeyOperation, KeyType
from hsm_pool.errors import InvalidField
from mhsm.crypto.v1 import crypto_pb2

_PLAIN_NAME = re.compile(r"[0-9a-zA-Z-]+")
_TYPES = {key_type.azure_name: key_type for key_type in KeyType}
_CURVES = {curve.azure_name: curve for curve in Curve if curve is not Curve.NONE}
_OPERATIONS = {operation.azure_name: operation for operation in KeyOperation}


def resource_name(name: str) -> str:
    """Return keys/NAME for a Managed HSM key's plain name. Any other value is left for later validation."""
    if isinstance(name, str) and _PLAIN_NAME.fullmatch(name):
        return f"keys/{name}"
    return name


def with_resource_name(request: crypto_pb2.StreamOperationsRequest) -> crypto_pb2.StreamOperationsRequest:
    """Apply :func:`resource_name` to a batch of a stream, without modifying the caller's message."""
    operation = request.WhichOneof("operation")
    if operation is None or not _PLAIN_NAME.fullmatch(getattr(request, operation).name):
        return request
    copy = crypto_pb2.StreamOperationsRequest()
    copy.CopyFrom(request)
    batch = getattr(copy, operation)
    batch.name = resource_name(batch.name)
    return copy


def key_type(given: str | int) -> int:
    """Return the enum value for RSA, EC, oct or AKP. A -HSM suffix is ignored: all keys are HSM keys."""
    return _value(_TYPES, given.removesuffix("-HSM") if isinstance(given, str) else given, "key_type")


def curve(given: str | int) -> int:
    """Return the enum value for P-256, P-384, P-521 or P-256K."""
    return _value(_CURVES, given, "curve")


def key_operations(given: Iterable[str | int]) -> list[int]:
    """Return the enum values for operation names such as sign and wrapKey."""
    if isinstance(given, str) or not isinstance(given, Iterable):
        raise InvalidField(
            f"key_operations must be a list of names, got {type(given).__name__}", field="key_operations"
        )
    return [_value(_OPERATIONS, operation, "key_operations") for operation in given]


def _value(names: Mapping[str, int], given: str | int, field: str) -> int:
    if not isinstance(given, str):
        return given
    if given not in names:
        raise InvalidField(f"{field} must be one of {', '.join(names)}, got {given!r}", field=field)
    return names[given]
