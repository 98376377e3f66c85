"""Encodes and decodes p11-kit's RPC protocol, version 0, using the signature codes in :mod:`calls`.

An attribute's encoding depends on its type, so the client and the server must agree on the encoding of each
type. This module lists the types that have a special encoding. All other types are encoded as byte arrays.

Different p11-kit releases encode some values differently, even when they have negotiated the same protocol
version. The decoder therefore infers the client's release from the highest protocol version that the client
announces:

======= ================ ===========================================================================
version p11-kit          encoding
======= ================ ===========================================================================
0       up to 0.24       CKA_DERIVE_TEMPLATE and vendor attributes are byte arrays
1       0.25.0 to 0.25.5 CKA_DERIVE_TEMPLATE is nested; from 0.25.4 on, so are buffers for templates
2       0.25.6 and later a flag precedes mechanism parameters; a NULL buffer has no nested count
======= ================ ===========================================================================
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

from hsm_pool.common.secret import SecretBytes
from hsm_pool.pkcs11.constants import Attribute, Mechanism, ReturnValue
from hsm_pool.pkcs11.refusals import Refused

Value: TypeAlias = "bool | int | bytes | list[int] | dict[int, Value]"
"""An attribute's value; a dictionary is a nested template."""
Template: TypeAlias = dict[int, Value]

_NUMBER: Final = struct.Struct(">Q")
_LENGTH: Final = struct.Struct(">I")
_NULL: Final = 0xFFFFFFFF
EMPTY: Final = _NULL
"""The size that p11-kit 0.25 and later send for an output buffer of zero length.

A size of 0 means something else: the caller passed no buffer and asks for the required length.
"""
_BOOLEANS: Final = frozenset(
    (
        0x1,
        0x2,
        0x86,
        *range(0x103, 0x10D),
        *range(0x162, 0x166),
        0x170,
        0x171,
        0x200,
        0x202,
        0x210,
        0x301,
        0x302,
        0x405,
    )
)
_NUMBERS: Final = frozenset(
    (
        0x0,
        0x80,
        0x87,
        0x88,
        0x100,
        0x121,
        0x133,
        0x134,
        0x160,
        0x161,
        0x166,
        0x201,
        0x300,
        0x500,
        *range(0x400, 0x405),
        0x406,
    )
)
TEMPLATES: Final = frozenset((Attribute.WRAP_TEMPLATE, Attribute.UNWRAP_TEMPLATE, Attribute.DERIVE_TEMPLATE))
_VENDOR_BOOLEANS: Final = frozenset((*range(0x80010001, 0x80010005), 0x80010008, 0x8001000C, 0x8001000D))
_VENDOR_NUMBERS: Final = {0x80010005: 1, 0x8001000A: 1, 0x800D0001: 1, 0x800D0009: 2, 0x800D0101: 2}
"""IBM vendor attributes that p11-kit encodes as integers, each mapped to the first version that does so."""
MARKED_SINCE: Final = 2
"""The first client protocol version that marks with a flag whether a mechanism has parameters.

From this version on, nothing is sent for a mechanism that takes no parameters.
"""
_DEPTH_MAX: Final = 2
ITEMS_MAX: Final = 1024
"""The total for one call, with nested lists. PKCS #11 defines about 150 attributes and 450 mechanisms."""
_PADDED_SIGNATURES: Final = frozenset(
    [
        Mechanism.RSA_PKCS_PSS,
        Mechanism.SHA256_RSA_PKCS_PSS,
        Mechanism.SHA384_RSA_PKCS_PSS,
        Mechanism.SHA512_RSA_PKCS_PSS,
    ]
)
_WITH_PARAMETERS: Final = _PADDED_SIGNATURES | {
    Mechanism.RSA_PKCS_OAEP,
    Mechanism.AES_GCM,
    Mechanism.AES_CBC,
    Mechanism.AES_CBC_PAD,
}
_KNOWN: Final = frozenset(Mechanism)


class Malformed(Exception):
    """The received bytes are not a valid request in p11-kit's RPC protocol."""


@dataclass(frozen=True, slots=True)
class RequestedMechanism:
    """The mechanism that a caller requested (CK_MECHANISM), with its integer and byte string parameters."""

    number: int
    numbers: tuple[int, ...] = ()
    byte_strings: tuple[bytes, ...] = ()

    @property
    def cancels(self) -> bool:
        """Whether the caller passed a NULL mechanism, which cancels the active operation."""
        return self.number == _NULL


@dataclass(frozen=True, slots=True)
class Space:
    """A response that gives only the required buffer size, because the buffer was absent or too small."""

    needed: int


class Reader:
    """Decodes the arguments of one PKCS #11 call from a p11-kit RPC request.

    ``at`` is the offset of the first value. ``version`` is the highest that the client announced.
    """

    __slots__ = ("_at", "_data", "_items", "_version")

    def __init__(self, data: bytes, at: int = 0, *, version: int = 0) -> None:
        self._data = data
        self._at = at
        self._version = version
        self._items = 0

    def values(self, codes: Iterable[str]) -> list[Any]:
        """Read one value for each p11-kit type code in ``codes``. Raise Malformed if any bytes remain."""
        try:
            values = [_READ[code](self) for code in codes]
        except struct.error:
            raise Malformed("the request is truncated") from None
        if self._at != len(self._data):
            raise Malformed("the request has trailing bytes")
        return values

    def number(self) -> int:
        """Read an unsigned 64-bit integer (p11-kit type code ``u``)."""
        (value,) = _NUMBER.unpack_from(self._data, self._at)
        self._at += 8
        return int(value)

    def length(self) -> int:
        """Read an unsigned 32-bit integer, which encodes a buffer size, a length or an attribute type."""
        (value,) = _LENGTH.unpack_from(self._data, self._at)
        self._at += 4
        return int(value)

    def byte(self) -> int:
        """Read one byte (p11-kit type code ``y``)."""
        (value,) = struct.unpack_from("B", self._data, self._at)
        self._at += 1
        return int(value)

    def text(self) -> bytes:
        """Read a string (code ``z``), attribute value or parameter. A NULL pointer is read as empty bytes."""
        length = self.length()
        return b"" if length == _NULL else self._take(length)

    def byte_array(self) -> bytes:
        """Read a byte array (type code ``ay``). A NULL pointer is read as empty bytes."""
        if not self.byte():
            self.length()
            return b""
        return self.text()

    def secret(self) -> SecretBytes:
        """Read a byte array that holds a PIN (type code ``ay*``)."""
        return SecretBytes(self.byte_array())

    def attributes(self, depth: int = 0) -> Template:
        """Read an attribute template (p11-kit type code ``aA``)."""
        _check_depth(depth)
        template: Template = {}
        for _ in range(self._count(5)):
            kind = self.length()
            if self.byte():
                self.length()  # the value's length in the caller's memory
                value = self._value(kind, depth)
                if template.setdefault(kind, value) != value:
                    raise Refused(ReturnValue.TEMPLATE_INCONSISTENT)
        return template

    def wanted_attributes(self) -> list[tuple[int, int]]:
        """Read the requested attribute types and the buffer size for each (p11-kit type code ``fA``)."""
        # Clients disagree on when a template's buffer is followed by a nested list, and their version does
        # not tell. fA ends its call, so the right layout is the one that consumes the remaining bytes.
        start, items = self._at, self._items
        error: Malformed | Refused = Malformed("the attribute buffers match no known layout")
        for nests in (self._never_nests, self._nests_if_sized, self._nests_if_counted):
            self._at, self._items = start, items
            try:
                wanted = self._buffers(nests, 0)
            except Refused as refused:
                error = refused
            except (Malformed, struct.error):
                continue
            else:
                if self._at == len(self._data):
                    return wanted
        raise error

    def _buffers(self, nests: Callable[[int], bool], depth: int) -> list[tuple[int, int]]:
        """Read a list of (attribute type, buffer size) pairs.

        Nested lists are read but discarded, because no object of this token has an attribute whose value is a
        template.
        """
        _check_depth(depth)
        wanted = []
        for _ in range(self._count(8)):
            kind, space = self.length(), self.length()
            if kind in TEMPLATES and nests(space):
                self._buffers(nests, depth + 1)
            wanted.append((kind, space))
        return wanted

    def _never_nests(self, _: int) -> bool:
        return False

    def _nests_if_sized(self, space: int) -> bool:
        return space > 0

    def _nests_if_counted(self, space: int) -> bool:
        """Return whether a nested attribute list comes next in the request.

        This method is called after reading ``space``, the buffer size for an attribute whose value is itself
        a template. If the size is nonzero, a nested list always follows. If it is zero, p11-kit 0.25.4 and
        0.25.5 send an empty list, but later versions omit the list for a NULL buffer. To tell these cases
        apart, this method checks whether the next value is an item count of zero.
        """
        return space > 0 or self._data.startswith(bytes(_LENGTH.size), self._at)

    def mechanism(self) -> RequestedMechanism:
        """Read a mechanism and its parameters (p11-kit type code ``M``)."""
        kind = self.length()
        if kind == _NULL:  # NULL cancels the active operation
            return RequestedMechanism(kind)
        if kind not in _KNOWN:  # its parameters cannot be parsed either
            raise Refused(ReturnValue.MECHANISM_INVALID)
        if kind not in _WITH_PARAMETERS:
            if self._version < MARKED_SINCE:
                self.text()
            return RequestedMechanism(kind)
        if self._version >= MARKED_SINCE and not self.byte():
            raise Refused(ReturnValue.MECHANISM_PARAM_INVALID)
        if kind in _PADDED_SIGNATURES:
            return RequestedMechanism(kind, (self.number(), self.number(), self.number()))
        if kind == Mechanism.RSA_PKCS_OAEP:
            return RequestedMechanism(kind, (self.number(), self.number(), self.number()), (self.text(),))
        if kind == Mechanism.AES_GCM:
            iv, bits, data = self.text(), self.number(), self.text()
            return RequestedMechanism(kind, (bits, self.number()), (iv, data))
        return RequestedMechanism(kind, (), (self.text(),))

    def _value(self, kind: int, depth: int) -> Value:
        if kind in _BOOLEANS or (self._version and kind in _VENDOR_BOOLEANS):
            return self.byte() != 0
        if kind in _NUMBERS or (kind in _VENDOR_NUMBERS and self._version >= _VENDOR_NUMBERS[kind]):
            return self.number()
        if kind in TEMPLATES and (self._version or kind != Attribute.DERIVE_TEMPLATE):
            return self.attributes(depth + 1)
        if kind == Attribute.ALLOWED_MECHANISMS:
            return [self.number() for _ in range(self._count(8))]
        value = self.text()
        if kind == Attribute.DESTROYABLE:  # a CK_BBOOL that p11-kit sends as a byte array
            if len(value) != 1:
                raise Refused(ReturnValue.ATTRIBUTE_VALUE_INVALID)
            return value != b"\0"
        return value

    def _count(self, size: int) -> int:
        """Read an item count, and check that the request has at least ``size`` bytes left for each item."""
        count = self.length()
        if count * size > len(self._data) - self._at:
            raise Malformed("the request is truncated")
        self._items += count
        if self._items > ITEMS_MAX:
            raise Refused(ReturnValue.ARGUMENTS_BAD)
        return count

    def _take(self, length: int) -> bytes:
        end = self._at + length
        if end > len(self._data):
            raise Malformed("the request is truncated")
        taken = self._data[self._at : end]
        self._at = end
        return taken


def _check_depth(depth: int) -> None:
    if depth > _DEPTH_MAX:
        raise Refused(ReturnValue.ARGUMENTS_BAD)


_READ: Final[dict[str, Callable[[Reader], Any]]] = {
    "u": Reader.number,
    "y": Reader.byte,
    "z": Reader.text,
    "ay": Reader.byte_array,
    "ay*": Reader.secret,
    "fy": Reader.length,
    "fu": Reader.length,
    "aA": Reader.attributes,
    "fA": Reader.wanted_attributes,
    "M": Reader.mechanism,
}


def encode(codes: Sequence[str], values: Sequence[Any]) -> bytes:
    """Encode the ``values`` of a response. ``codes`` gives the p11-kit type code of each value."""
    return b"".join([_WRITE[code](value) for code, value in zip(codes, values, strict=True)])


def length_prefixed(data: bytes) -> bytes:
    return _LENGTH.pack(len(data)) + data


def _encode_bytes(value: bytes | Space) -> bytes:
    if isinstance(value, Space):
        return b"\0" + _LENGTH.pack(value.needed)
    return b"\1" + length_prefixed(value)


def _numbers(value: Sequence[int] | Space) -> bytes:
    if isinstance(value, Space):
        return b"\0" + _LENGTH.pack(value.needed)
    return b"\1" + _LENGTH.pack(len(value)) + struct.pack(f">{len(value)}Q", *value)


def _attributes(items: Sequence[tuple[int, Value | None]]) -> bytes:
    return _LENGTH.pack(len(items)) + b"".join([_attribute(kind, value) for kind, value in items])


def _attribute(kind: int, value: Value | None) -> bytes:
    head = _LENGTH.pack(kind)
    match value:
        case None:
            return head + b"\0"
        case bool() if kind == Attribute.DESTROYABLE:
            return _attribute(kind, bytes([value]))
        case bool():
            return head + b"\1" + _LENGTH.pack(1) + (b"\1" if value else b"\0")
        case int():
            return head + b"\1" + _LENGTH.pack(8) + _NUMBER.pack(value)
        case bytes():
            return head + b"\1" + _LENGTH.pack(len(value)) + length_prefixed(value)
        case list():
            items = struct.pack(f">I{len(value)}Q", len(value), *value)
            return head + b"\1" + _LENGTH.pack(8 * len(value)) + items
        case _:
            raise TypeError(f"attribute {kind:#x} has a value that cannot be encoded in a response")


_WRITE: Final[dict[str, Callable[[Any], bytes]]] = {
    "u": _NUMBER.pack,
    "v": bytes,
    "s": length_prefixed,
    "ay": _encode_bytes,
    "au": _numbers,
    "aA": _attributes,
}
