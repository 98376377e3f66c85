"""Encodings used throughout the library: canonical JSON, base64url and labelled byte strings."""

from __future__ import annotations

import base64
import binascii
import contextlib
import json
from collections.abc import Collection, Mapping
from typing import Any

from security_domain.errors import InvalidFile, OtherVersion
from security_domain.versions import other_version

_VALUES_MAX = 100_000
"""Limits how long parsing can hold the GIL. The largest valid document has about 4,000 values."""
_TO_STANDARD = bytes.maketrans(b"-_", b"+/")
_NAME_LENGTH_MAX = 40
"""Maximum number of characters of an unknown field's name that an error message quotes."""


def canonical(value: Mapping[str, Any]) -> bytes:
    """Serialize ``value`` as canonical JSON: sorted keys, no whitespace and only ASCII characters."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=True).encode()


def encode(data: bytes) -> str:
    """Return base64url without padding (RFC 4648 section 5)."""
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def decode_lenient(text: object) -> bytes:
    """Decode base64 that another tool wrote: either alphabet, with optional padding and line breaks.

    Raises:
        ValueError: The value is anything else. That includes an inner space, which may be a damaged "+".
    """
    if not isinstance(text, str):  # callers pass values straight from JSON
        raise binascii.Error("a base64 value must be a string")
    bare = text.strip().encode(errors="replace").translate(_TO_STANDARD, b"\r\n").rstrip(b"=")
    return binascii.a2b_base64(bare + b"=" * (-len(bare) % 4), strict_mode=True)


def decode(text: object, length: int | None = None) -> bytes:
    """Decode canonical, unpadded base64url, as tokens and authenticated formats require.

    Raises:
        InvalidFile: The value is anything else, or does not have ``length`` bytes.
    """
    if not isinstance(text, str):  # callers pass values straight from JSON
        raise InvalidFile("a field must be a base64url string")
    try:
        data = decode_lenient(text)
    except ValueError:
        raise InvalidFile("a field must be valid base64url") from None
    if encode(data) != text or (length is not None and len(data) != length):
        raise InvalidFile("a field must be unpadded base64url of the expected length")
    return data


def parse_object(
    data: bytes,
    size_max: int,
    fields: Mapping[str, type],
    *,
    form: str | None = None,
    values_max: int = _VALUES_MAX,
) -> dict[str, Any]:
    """Parse a canonical JSON object with exactly these fields of these types.

    ``form`` is the expected ``format`` field, if the format is versioned. ``values_max`` limits the number of
    JSON values, which is estimated before parsing by counting commas and opening brackets.

    Raises:
        InvalidFile: The data exceeds a limit, is not canonical JSON, or has the wrong fields.
        OtherVersion: The object uses another version of the format. Its fields are not checked.
    """
    if len(data) > size_max:
        raise InvalidFile(f"the document must be at most {size_max} bytes")
    if sum(map(data.count, (b",", b"[", b"{"))) > values_max:
        raise InvalidFile(f"the document must have at most {values_max} JSON values")
    value: Any = None
    reencoded = b""
    # Suppressed, not chained: the parser's error would carry the whole text, which may be secret.
    with contextlib.suppress(ValueError, RecursionError):
        value = json.loads(data)
        reencoded = canonical(value)
    if reencoded != data:
        raise InvalidFile("the document must be canonical JSON")
    if form is not None and isinstance(value, dict):
        other = other_version(value.get("format"), form)
        if other:
            raise OtherVersion(other)
    return check_object(value, fields)


def field_mismatch(value: object, required: Collection[str], optional: Collection[str] = ()) -> str:
    """Describe a JSON object's first unknown field and its missing fields. Return "" if there are none."""
    expected = [*required, *optional]
    if not isinstance(value, dict):
        return f"expected a JSON object with {', '.join(expected) or 'no fields'}"
    problems = []
    unknown = next((name for name in value if name not in expected), None)
    if unknown is not None:
        quoted = json.dumps(unknown[:_NAME_LENGTH_MAX])
        problems.append(f"unknown field {quoted} (allowed: {', '.join(expected) or 'none'})")
    if missing := [f'"{name}"' for name in required if name not in value]:
        noun = "field" if len(missing) == 1 else "fields"
        problems.append(f"missing {noun} {', '.join(missing)}")
    return "; ".join(problems)


def check_object(value: object, fields: Mapping[str, type]) -> dict[str, Any]:
    """Check that a parsed JSON value is an object with exactly these fields and types.

    String fields must be ASCII.

    Raises:
        InvalidFile: The value is not an object, or a field is missing, unknown or invalid.
    """
    if not isinstance(value, dict) or set(value) != set(fields):
        raise InvalidFile(field_mismatch(value, fields))
    for name, kind in fields.items():
        if not isinstance(value[name], kind) or (kind is int and isinstance(value[name], bool)):
            raise InvalidFile(
                f"field {name} must be of type {kind.__name__}, got {type(value[name]).__name__}"
            )
        if kind is str and not value[name].isascii():
            raise InvalidFile(f"field {name} must be ASCII")
    return value


def bind(label: str, *parts: bytes | str | int) -> bytes:
    """Encode a label and values as one byte string, for use as hash input or as HKDF or HPKE ``info``.

    Each value is prefixed with its length, so the boundaries between the values are unambiguous.
    """
    encoded = bytearray(label.encode() + b"\x00")
    for part in parts:
        data = (
            str(part).encode() if isinstance(part, int) else part.encode() if isinstance(part, str) else part
        )
        encoded += len(data).to_bytes(4, "big") + data
    return bytes(encoded)
