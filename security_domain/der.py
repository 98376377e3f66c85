"""Helpers for parsing untrusted DER and BER with asn1crypto."""

from __future__ import annotations

from collections.abc import Iterator

from asn1crypto import parser

_HIGH_BIT = bytes(byte >> 7 for byte in range(256))
_LONG_RUN = b"\1" * 2048


def check(data: bytes) -> bytes:
    """Return the data if asn1crypto can parse it in linear time.

    Tags and the arcs of object identifiers are base-128 numbers, which asn1crypto decodes in quadratic time.
    A long one is a long run of bytes with the high bit set, which no real key or certificate contains.

    Raises:
        ValueError: The data contains such a run.
    """
    if _LONG_RUN in data.translate(_HIGH_BIT):
        raise ValueError("a tag or an object identifier is too long")
    return data


def first(data: bytes) -> bytes:
    """Return the first encoded value, without the bytes that follow it.

    Raises:
        ValueError: The value is malformed or truncated.
    """
    return data[: parser.peek(data)]


def children(data: bytes) -> Iterator[bytes]:
    """Yield the elements of a constructed value byte for byte; asn1crypto's ``dump`` may re-encode them.

    Raises:
        ValueError: The value is malformed or truncated.
    """
    contents = parser.parse(data)[4]
    while contents:
        child = first(contents)
        yield child
        contents = contents[len(child) :]
