"""Encodes the headers of a gRPC request, and finds the status code in a response (HPACK, RFC 7541).

The client disables HPACK's dynamic table, so each header block can be read on its own.
"""

from __future__ import annotations

import math
from functools import lru_cache
from typing import Final

_ERROR_CODES: Final = (
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
)
_CODE_NAMES: Final = {(False, b"%d" % number): name for number, name in enumerate(_ERROR_CODES, 1)}
"""Servers do not Huffman-code these values, because that would not shorten them."""
_STATUS_NAMES: Final = {(False, b"grpc-status"), (True, bytes.fromhex("9acac8b21234da8f"))}
"""The header's name, as it is and Huffman-coded."""


def request(authority: str, path: str, timeout_seconds: float | None = None) -> bytes:
    """Return the header block of a request."""
    block = _fixed_fields(authority, path)
    if timeout_seconds is None:
        return block
    return block + _field("grpc-timeout", f"{math.ceil(timeout_seconds * 1000)}m")


def error_code(block: bytes) -> str:
    """Return the name of the error code in a header block; "UNKNOWN" if it has none or is malformed."""
    position = 0
    try:
        while position < len(block):
            first = block[position]
            if first & 0x80 or first & 0x60 == 0x20:  # an indexed field or a table size update
                _, position = _read_integer(block, position, 0x7F if first & 0x80 else 0x1F)
                continue
            index, position = _read_integer(block, position, 0x3F if first & 0x40 else 0x0F)
            name, position = (None, position) if index else _read_string(block, position)
            value, position = _read_string(block, position)
            if name in _STATUS_NAMES:
                return _CODE_NAMES.get(value, "UNKNOWN")
    except IndexError:
        pass
    return "UNKNOWN"


@lru_cache(maxsize=32)
def _fixed_fields(authority: str, path: str) -> bytes:
    fields = {
        ":method": "POST",
        ":scheme": "https",
        ":path": path,
        ":authority": authority,
        "content-type": "application/grpc",
        "te": "trailers",
    }
    return b"".join(_field(name, value) for name, value in fields.items())


def _field(name: str, value: str) -> bytes:
    """Encode a header as a literal without indexing (section 6.2.2)."""
    return b"\0" + _string(name) + _string(value)


def _string(text: str) -> bytes:
    """Encode a string after its length, which is an integer with a 7-bit prefix (section 5)."""
    data = text.encode()
    if len(data) < 0x7F:
        return bytes([len(data)]) + data
    high, low = divmod(len(data) - 0x7F, 0x80)  # two bytes are enough for any host name
    return bytes([0x7F, 0x80 | low, high]) + data


def _read_integer(block: bytes, position: int, mask: int) -> tuple[int, int]:
    """Return the integer whose first byte has the value bits ``mask``, and the position after it."""
    value = block[position] & mask
    more, shift = value == mask, 0
    while more:
        position += 1
        value += (block[position] & 0x7F) << shift
        more, shift = block[position] >= 0x80, shift + 7
    return value, position + 1


def _read_string(block: bytes, position: int) -> tuple[tuple[bool, bytes], int]:
    """Return (whether a string is Huffman-coded, its bytes), and the position after it."""
    length, start = _read_integer(block, position, 0x7F)
    if start + length > len(block):
        raise IndexError("the string exceeds the header block")
    return (block[position] >= 0x80, block[start : start + length]), start + length
