"""Calls of p11-kit's RPC protocol: decoded, then run on a token whose partition is in this process."""

from __future__ import annotations

import contextlib
import struct
import tempfile
from pathlib import Path
from typing import Any

from hsm_pool.common.secret import SecretBytes
from hsm_pool.pkcs11.calls import CALLS
from hsm_pool.pkcs11.constants import Attribute, KeyType, Mechanism, ObjectClass, ReturnValue
from hsm_pool.pkcs11.encoding import RequestedMechanism
from hsm_pool.pkcs11.server import handle_request
from tests.fuzz.target import Parser, Target
from tests.support.pkcs11_caller import (
    BY_NAME,
    P256,
    USER,
    WRITES,
    Returned,
    encode_request,
    generate_key_pair,
)
from tests.unit.pkcs11.partition_token import PIN, PartitionTokens, program

_CALLS_PER_TOKEN = 200
"""Then a new token replaces the one that the inputs have changed."""
_AES = {Attribute.VALUE_LEN: 32, Attribute.LABEL: b"aes", Attribute.TOKEN: True}
_GENERAL_ERROR = struct.pack(">II", 0, 1) + b"u" + struct.pack(">Q", ReturnValue.GENERAL_ERROR)
_MECHANISMS = [
    RequestedMechanism(Mechanism.ECDSA_SHA256),
    RequestedMechanism(Mechanism.AES_GCM, (96, 128), (bytes(12), b"data")),
    RequestedMechanism(Mechanism.AES_CBC_PAD, (), (bytes(16),)),
    RequestedMechanism(Mechanism.RSA_PKCS_OAEP, (Mechanism.SHA256, 2, 1), (b"",)),
    RequestedMechanism(Mechanism.RSA_PKCS_PSS, (Mechanism.SHA256, 2, 32)),
]


class _Token:
    """A token with an AES key and an EC key pair."""

    def __init__(self) -> None:
        self._directory = tempfile.TemporaryDirectory()
        self.tokens = PartitionTokens(Path(self._directory.name))
        self.call, self.application = program(self.tokens)
        self.session = self.call("OpenSession", 0, WRITES)
        self.call("Login", self.session, USER, PIN)
        self.aes = self.call("GenerateKey", self.session, Mechanism.AES_KEY_GEN, _AES)
        self.public, self.private = generate_key_pair(self.call, self.session, "pair")
        self.calls = 0

    def begin_operations(self) -> bool:
        """Begin the operations that an input may continue; return whether the token is still usable."""
        self.calls += 1
        for name, *values in (
            ("SignInit", Mechanism.ECDSA_SHA256, self.private),
            ("VerifyInit", Mechanism.ECDSA_SHA256, self.public),
            ("EncryptInit", _MECHANISMS[2], self.aes),
            ("DecryptInit", _MECHANISMS[2], self.aes),
            ("DigestInit", Mechanism.SHA256),
        ):
            with contextlib.suppress(Returned):
                self.call(name, self.session, *values)
        with contextlib.suppress(Returned):
            self.call("GetAttributeValue", self.session, self.private, [Attribute.CLASS])
            return self.calls <= _CALLS_PER_TOKEN
        return False


_current: list[_Token] = []


def _token() -> _Token:
    while not (_current and _current[0].begin_operations()):
        _current[:] = [_Token()]
    return _current[0]


def _seeds(*, marked: bool) -> list[bytes]:
    token = _token()
    values: dict[str, Any] = {
        **dict.fromkeys(("z", "ay", "ay*"), bytes(32)),
        **dict.fromkeys(("fy", "fu"), 4096),
        "u": token.session,
        "y": 1,
        "aA": {Attribute.LABEL: b"label", Attribute.ID: b"id"},
        "fA": [Attribute.CLASS, Attribute.LABEL, Attribute.EC_POINT, Attribute.VALUE],
        "M": Mechanism.SHA256,
    }
    calls = [(call.name, *(values[code] for code in call.request_codes)) for call in CALLS.values()]
    secret = {Attribute.CLASS: ObjectClass.SECRET_KEY, Attribute.KEY_TYPE: KeyType.AES}
    for name, *rest in [
        *((name, one, token.aes) for one in _MECHANISMS for name in ("EncryptInit", "SignInit")),
        ("GenerateKey", Mechanism.AES_KEY_GEN, {Attribute.VALUE_LEN: 16}),
        ("GenerateKeyPair", Mechanism.EC_KEY_PAIR_GEN, {Attribute.EC_PARAMS: P256}, {Attribute.SIGN: True}),
        ("CreateObject", {**secret, Attribute.VALUE: bytes(32)}),
        ("CreateObject", {Attribute.CLASS: ObjectClass.DATA, Attribute.VALUE: b"value"}),
        ("UnwrapKey", _MECHANISMS[2], token.aes, bytes(40), secret),
        ("GetAttributeValue", token.public, values["fA"]),
    ]:
        calls.append((name, token.session, *rest))
    return [encode_request(BY_NAME[name], rest, marked=marked) for name, *rest in calls]


def _respond(data: bytes, *, marked: bool) -> None:
    application = _token().application
    application.marks_parameters = marked
    try:
        response = handle_request(application, SecretBytes(data))
    finally:
        application.marks_parameters = False
    # The server reports an untyped exception as GENERAL_ERROR, and otherwise only a wrong handshake.
    is_handshake = data.startswith(struct.pack(">I", BY_NAME["Initialize"].number))
    assert response != _GENERAL_ERROR or is_handshake, "untyped exception; the server logged its location"


def _parser(name: str, *, marked: bool) -> Parser:
    return Parser(
        name, lambda data: _respond(data, marked=marked), (), lambda: _seeds(marked=marked), fixed_seconds=0.5
    )


TARGET = Target(
    "p11-kit RPC calls",
    [_parser("p11-kit before 0.25.6", marked=False), _parser("p11-kit since 0.25.6", marked=True)],
)
