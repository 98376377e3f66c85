"""AES over PKCS #11 gives the same bytes as another library, however the input is split."""

from __future__ import annotations

import random
from typing import Any

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.padding import PKCS7

from hsm_pool.pkcs11.constants import Attribute, KeyType, Mechanism, ObjectClass, ReturnValue
from hsm_pool.pkcs11.encoding import EMPTY, RequestedMechanism, Space
from tests.support.pkcs11_caller import SPACE, TEXT, Caller, returned


@pytest.mark.parametrize("mechanism", [Mechanism.AES_ECB, Mechanism.AES_CBC, Mechanism.AES_CBC_PAD])
def test_aes_in_parts_of_any_size(call: Caller, session: int, mechanism: Mechanism, seed: int) -> None:
    """The output matches another library's for any input split and any output buffer size."""
    chosen = random.Random(seed)
    value, vector = chosen.randbytes(32), chosen.randbytes(16)
    template = {
        Attribute.CLASS: ObjectClass.SECRET_KEY,
        Attribute.KEY_TYPE: KeyType.AES,
        Attribute.VALUE: value,
        Attribute.TOKEN: True,
    }
    key = call("CreateObject", session, template)
    mode = modes.ECB() if mechanism is Mechanism.AES_ECB else modes.CBC(vector)  # noqa: S305
    requested = RequestedMechanism(mechanism, (), () if mechanism is Mechanism.AES_ECB else (vector,))
    for length in (0, 15, 16, 17, chosen.randrange(5000), 40_000):
        text = chosen.randbytes(length if mechanism is Mechanism.AES_CBC_PAD else length - length % 16)
        padder, encryptor = PKCS7(128).padder(), Cipher(algorithms.AES256(value), mode).encryptor()
        padded = padder.update(text) + padder.finalize() if mechanism is Mechanism.AES_CBC_PAD else text
        sealed = encryptor.update(padded) + encryptor.finalize()
        for way, given, expected in (("Encrypt", text, sealed), ("Decrypt", sealed, text)):
            call(f"{way}Init", session, requested, key)
            assert with_space(call, way, session, given) == expected
            call(f"{way}Init", session, requested, key)
            parts, at = b"", 0
            while at < len(given):
                size = chosen.choice((1, 15, 16, 17, chosen.randrange(1, 9000)))
                parts += with_space(call, f"{way}Update", session, given[at : at + size])
                at += size
            assert parts + with_space(call, f"{way}Final", session) == expected


def with_space(call: Caller, name: str, *values: Any) -> bytes:
    """Query the length first, as applications do, then call with a short buffer, then with a full one."""
    length = call(name, *values, 0)
    if not isinstance(length, Space):
        return bytes(length)
    if length.needed > 1:
        shorter = call(name, *values, 1)
        if not isinstance(shorter, Space):
            return bytes(shorter)  # the length was only an upper bound
    given = call(name, *values, length.needed or EMPTY)
    assert isinstance(given, bytes)
    return given


def test_truncated_or_modified_ciphertexts_are_rejected(call: Caller, session: int) -> None:
    key = call(
        "GenerateKey", session, Mechanism.AES_KEY_GEN, {Attribute.VALUE_LEN: 16, Attribute.TOKEN: False}
    )
    padded = RequestedMechanism(Mechanism.AES_CBC_PAD, (), (bytes(16),))
    sealing = RequestedMechanism(Mechanism.AES_GCM, (0, 128), (b"", b"data"))
    for mechanism, cut in ((padded, 1), (padded, 16), (sealing, 1), (sealing, 30)):
        call("EncryptInit", session, mechanism, key)
        sealed = call("Encrypt", session, TEXT, SPACE)
        call("DecryptInit", session, mechanism, key)
        assert call("Decrypt", session, sealed, SPACE) == TEXT
        call("DecryptInit", session, mechanism, key)
        refused = returned(call, "Decrypt", session, sealed[:-cut], SPACE)
        assert refused in {ReturnValue.ENCRYPTED_DATA_INVALID, ReturnValue.ENCRYPTED_DATA_LEN_RANGE}


def test_aes_mechanisms_require_an_aes_key(call: Caller, session: int) -> None:
    template = {
        Attribute.CLASS: ObjectClass.SECRET_KEY,
        Attribute.KEY_TYPE: KeyType.GENERIC_SECRET,
        Attribute.VALUE: bytes(16),
        Attribute.ENCRYPT: True,
    }
    key = call("CreateObject", session, template)
    refused = returned(call, "EncryptInit", session, Mechanism.AES_ECB, key)
    assert refused is ReturnValue.KEY_TYPE_INCONSISTENT
