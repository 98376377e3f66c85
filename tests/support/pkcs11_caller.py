"""The client side of p11-kit's remote protocol: makes PKCS #11 calls by name, without a module."""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, utils
from cryptography.hazmat.primitives.serialization import Encoding, load_der_public_key

from hsm_pool.pkcs11.calls import CALLS, ERROR, Prototype
from hsm_pool.pkcs11.constants import Attribute, Mechanism, ReturnValue
from hsm_pool.pkcs11.encoding import Reader, RequestedMechanism, Space, Template, encode, length_prefixed

HANDSHAKE = b"PRIVATE-GNOME-KEYRING-PKCS11-PROTOCOL-V-1"
NOTHING = 0xFFFFFFFF
READS, WRITES, USER = 4, 6, 1
"""Session flags, and the user type for login."""
SPACE = 1 << 20
P256 = bytes.fromhex("06082a8648ce3d030107")
TEXT = b"text"
BY_NAME = {call.name: call for call in CALLS.values()}


class Returned(Exception):
    """A call ended with a return value that is not OK."""

    def __init__(self, value: int) -> None:
        self.value = ReturnValue(value)
        super().__init__(self.value.name)


class Caller:
    """Calls by name: ``call("OpenSession", slot, 4)``.

    Args:
        send: Takes an encoded request and returns the encoded response.
    """

    def __init__(self, send: Callable[[bytes], bytes]) -> None:
        self._send = send

    def __call__(self, name: str, *values: Any) -> Any:
        call = BY_NAME[name]
        results = read(call, self._send(encode_request(call, values)))
        return results[0] if len(results) == 1 else results


class SocketCaller(Caller):
    """Calls over a server's socket, as one program."""

    def __init__(self, path: Path) -> None:
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.settimeout(120)
        self.socket.connect(str(path))
        self.socket.sendall(b"\0")
        assert self.socket.recv(1) == b"\0"
        super().__init__(self._over)
        self("Initialize", HANDSHAKE, 0, b"")

    def _over(self, data: bytes) -> bytes:
        self.socket.sendall(struct.pack(">III", 7, 0, len(data)) + data)
        code, options, length = struct.unpack(">III", self._take(12))
        assert (code, options) == (7, 0)
        return self._take(length)

    def _take(self, count: int) -> bytes:
        taken = b""
        while len(taken) < count:
            part = self.socket.recv(count - len(taken))
            if not part:
                raise EOFError
            taken += part
        return taken


def returned(call: Callable[..., Any], *values: Any) -> ReturnValue:
    try:
        call(*values)
    except Returned as error:
        return error.value
    return ReturnValue.OK


def generate_key_pair(call: Caller, session: int, label: str, *, lasts: bool = True) -> tuple[int, int]:
    """Generate a P-256 key pair."""
    shared = {Attribute.TOKEN: lasts, Attribute.LABEL: label.encode()}
    public, private = call(
        "GenerateKeyPair", session, Mechanism.EC_KEY_PAIR_GEN, {**shared, Attribute.EC_PARAMS: P256}, shared
    )
    return public, private


def found(call: Caller, session: int, **wanted: Any) -> list[int]:
    """Return the handles of objects with these attributes."""
    call("FindObjectsInit", session, {Attribute[name.upper()]: value for name, value in wanted.items()})
    handles: list[int] = call("FindObjects", session, 1000)
    call("FindObjectsFinal", session)
    return handles


def attribute(call: Caller, session: int, handle: int, kind: int) -> Any:
    """Return one attribute of an object, or None if it is not available."""
    return call("GetAttributeValue", session, handle, [kind])[0].get(kind)


def certificate_der() -> bytes:
    """Return a new self-signed certificate."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=a")
    day = datetime(2030, 1, 1, tzinfo=UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, day, day)
    return builder.sign(key, hashes.SHA256()).public_bytes(Encoding.DER)


def sign(call: Caller, session: int, key: int, text: bytes = TEXT) -> bytes:
    call("SignInit", session, Mechanism.ECDSA_SHA256, key)
    signature: bytes = call("Sign", session, text, SPACE)
    return signature


def verify(call: Caller, session: int, public: int, signature: bytes, text: bytes = TEXT) -> None:
    """Verify a signature with the cryptography library, independently of the token."""
    der = call("GetAttributeValue", session, public, [Attribute.PUBLIC_KEY_INFO])[0][
        Attribute.PUBLIC_KEY_INFO
    ]
    key = load_der_public_key(der)
    assert isinstance(key, ec.EllipticCurvePublicKey)
    r, s = (int.from_bytes(signature[at : at + 32]) for at in (0, 32))
    key.verify(utils.encode_dss_signature(r, s), text, ec.ECDSA(hashes.SHA256()))


def encode_request(call: Prototype, values: Sequence[Any], *, marked: bool = False) -> bytes:
    """Encode a request; with ``marked``, in the format that clients use since p11-kit 0.25.6."""
    parts = [
        _mechanism(value, marked=marked) if code == "M" else _WRITE[code](value)
        for code, value in zip(call.request_codes, values, strict=True)
    ]
    return struct.pack(">I", call.number) + length_prefixed(call.request.encode()) + b"".join(parts)


def read(call: Prototype, data: bytes) -> list[Any]:
    """Decode the values of a response.

    Raises:
        Returned: The response holds only an error's return value.
    """
    number, length = struct.unpack_from(">II", data)
    signature, reader = data[8 : 8 + length].decode(), Reader(data, 8 + length)
    if number == ERROR:
        assert signature == "u"
        raise Returned(reader.number())
    assert (number, signature) == (call.number, call.response)
    values = [_READ[code](reader) for code in call.response_codes]
    reader.values(())  # nothing is left
    return values


def _template(template: Template) -> bytes:
    encoded = struct.pack(">I", len(template))
    for kind, value in template.items():
        if isinstance(value, list):  # a list of mechanisms
            encoded += struct.pack(f">IBII{len(value)}Q", kind, 1, 8 * len(value), len(value), *value)
        elif isinstance(value, dict):
            encoded += struct.pack(">IBI", kind, 1, 24 * len(value)) + _template(value)
        else:
            encoded += encode(("aA",), [[(kind, value)]])[4:]
    return encoded


def _wanted(kinds: Sequence[int | tuple[int, int]]) -> bytes:
    """Encode requested attributes, each given as a type or as (type, buffer size)."""
    pairs = [kind if isinstance(kind, tuple) else (kind, 4096) for kind in kinds]
    return struct.pack(">I", len(pairs)) + b"".join(struct.pack(">II", *pair) for pair in pairs)


def _mechanism(mechanism: RequestedMechanism | int, *, marked: bool) -> bytes:
    requested = mechanism if isinstance(mechanism, RequestedMechanism) else RequestedMechanism(mechanism)
    head = struct.pack(">I", requested.number)
    if requested.cancels:
        return head
    if not requested.numbers and not requested.byte_strings:
        return head if marked else head + struct.pack(">I", NOTHING)
    if marked:
        head += b"\1"
    if requested.number == 0x1087:  # GCM: IV, IV bits, additional data, tag bits
        (vector, data), (bits, tag_bits) = requested.byte_strings, requested.numbers
        return (
            head
            + length_prefixed(vector)
            + struct.pack(">Q", bits)
            + length_prefixed(data)
            + struct.pack(">Q", tag_bits)
        )
    numbers = struct.pack(f">{len(requested.numbers)}Q", *requested.numbers)
    return head + numbers + b"".join(map(length_prefixed, requested.byte_strings))


def _byte_array(reader: Reader) -> bytes | Space:
    return reader.text() if reader.byte() else Space(reader.length())


def _numbers(reader: Reader) -> list[int] | Space:
    if not reader.byte():
        return Space(reader.length())
    return [reader.number() for _ in range(reader.length())]


_WRITE: dict[str, Callable[[Any], bytes]] = {
    "u": struct.Struct(">Q").pack,
    "y": struct.Struct("B").pack,
    "z": length_prefixed,
    "ay": lambda data: encode(("ay",), [data]),
    "ay*": lambda data: encode(("ay",), [data]),
    "fy": struct.Struct(">I").pack,
    "fu": struct.Struct(">I").pack,
    "aA": _template,
    "fA": _wanted,
}
_READ: dict[str, Callable[[Reader], Any]] = {
    "u": Reader.number,
    "v": lambda reader: (reader.byte(), reader.byte()),
    "s": Reader.text,
    "ay": _byte_array,
    "au": _numbers,
    "aA": Reader.attributes,
}
