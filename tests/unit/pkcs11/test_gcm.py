"""AES-GCM takes the application's IV through PKCS #11; the pool's Encrypt does not."""

from __future__ import annotations

import random

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from hsm_pool.errors import AlgorithmNotSupported, DecryptionFailed, InvalidField
from hsm_pool.pkcs11.constants import (
    FIND_OBJECTS,
    Attribute,
    KeyType,
    Mechanism,
    MechanismFlag,
    ObjectClass,
    ReturnValue,
)
from hsm_pool.pkcs11.encoding import RequestedMechanism, Space
from hsm_pool.pkcs11.gcm import decrypt_with_iv, encrypt_with_iv
from mhsm.crypto.v1.crypto_pb2 import Ciphertext, Plaintext
from tests.support.in_process.pool import InProcessPool
from tests.support.pkcs11_caller import SPACE, TEXT, Caller, returned
from tests.support.rest_client import RestClient
from tests.unit.pkcs11.partition_token import PartitionTokens

AES = {Attribute.CLASS: ObjectClass.SECRET_KEY, Attribute.KEY_TYPE: KeyType.AES, Attribute.TOKEN: True}


def gcm(iv: bytes, aad: bytes = b"", tag_bits: int = 128) -> RequestedMechanism:
    return RequestedMechanism(Mechanism.AES_GCM, (8 * len(iv), tag_bits), (iv, aad))


@pytest.mark.parametrize(("key_bytes", "iv_bytes"), [(16, 12), (24, 8), (32, 16), (32, 128)])
def test_ciphertext_equals_that_of_another_library(
    call: Caller, session: int, seed: int, key_bytes: int, iv_bytes: int
) -> None:
    chosen = random.Random(seed)
    value = chosen.randbytes(key_bytes)
    key = call("CreateObject", session, AES | {Attribute.VALUE: value})
    for length in (0, 1, 16, chosen.randrange(5000)):
        iv, aad, text = chosen.randbytes(iv_bytes), chosen.randbytes(length % 7), chosen.randbytes(length)
        expected = AESGCM(value).encrypt(iv, text, aad)
        call("EncryptInit", session, gcm(iv, aad), key)
        assert call("Encrypt", session, text, 0) == Space(len(expected))
        assert call("Encrypt", session, text, len(expected)) == expected
        call("EncryptInit", session, gcm(iv, aad), key)
        parts = [call("EncryptUpdate", session, part, SPACE) for part in (text[:5], text[5:])]
        assert b"".join(parts) + call("EncryptFinal", session, SPACE) == expected
        call("DecryptInit", session, gcm(iv, aad), key)
        assert call("Decrypt", session, expected, SPACE) == text
        call("DecryptInit", session, gcm(iv, aad + b"changed"), key)
        assert returned(call, "Decrypt", session, expected, SPACE) is ReturnValue.ENCRYPTED_DATA_INVALID


def test_without_an_iv_the_pool_generates_and_prepends_one(call: Caller, session: int) -> None:
    key = call("CreateObject", session, AES | {Attribute.VALUE: bytes(32)})
    ivs = set()
    for _ in range(2):
        call("EncryptInit", session, gcm(b""), key)
        sealed = call("Encrypt", session, TEXT, SPACE)
        assert AESGCM(bytes(32)).decrypt(sealed[:12], sealed[12:], b"") == TEXT
        ivs.add(sealed[:12])
    assert len(ivs) == 2


@pytest.mark.parametrize("mechanism", [gcm(bytes(7)), gcm(bytes(129)), gcm(bytes(12), tag_bits=96)])
def test_other_iv_and_tag_lengths_are_rejected(
    call: Caller, session: int, mechanism: RequestedMechanism
) -> None:
    key = call("CreateObject", session, AES | {Attribute.VALUE: bytes(32)})
    assert returned(call, "EncryptInit", session, mechanism, key) is ReturnValue.MECHANISM_PARAM_INVALID


def test_session_cancel_ends_only_the_named_operations(call: Caller, session: int) -> None:
    """Java cancels its GCM operation and starts it again once it has the additional data."""
    key = call("CreateObject", session, AES | {Attribute.VALUE: bytes(32)})
    starts = (("EncryptInit", gcm(bytes(12)), key), ("DigestInit", Mechanism.SHA256), ("FindObjectsInit", {}))
    active, ok = ReturnValue.OPERATION_ACTIVE, ReturnValue.OK
    for flags, expected in (
        (0, [ok, ok, ok]),
        (MechanismFlag.ENCRYPT, [ok, active, active]),
        (MechanismFlag.DIGEST | FIND_OBJECTS, [active, ok, ok]),
    ):
        call("SessionCancel", session, flags)
        assert [returned(call, name, session, *values) for name, *values in starts] == expected


def test_only_encrypt_with_iv_takes_a_gcm_iv(tokens: PartitionTokens) -> None:
    pool = tokens.user.pool
    key = pool.create_key("gcm-rpc", key_type="oct", size_bits=256).name
    with pytest.raises(InvalidField) as rejected:
        pool.encrypt(key, "A256GCM", TEXT, b"", bytes(12))
    assert rejected.value.metadata["field"] == "initialization_vector"
    for length in (0, 7, 129):
        with pytest.raises(InvalidField, match="8 to 128 bytes"):
            encrypt_with_iv(pool, key, "A256GCM", Plaintext(initialization_vector=bytes(length)))
        item = Ciphertext(initialization_vector=bytes(length), authentication_tag=bytes(16))
        with pytest.raises(DecryptionFailed):
            decrypt_with_iv(pool, key, "A256GCM", item)
    with pytest.raises(AlgorithmNotSupported):
        encrypt_with_iv(pool, key, "A256CBC", Plaintext(plaintext=TEXT, initialization_vector=bytes(16)))


def test_rest_rejects_a_gcm_iv(api_pool: InProcessPool) -> None:
    rest = RestClient(api_pool, name="development")
    assert rest.call("POST", "/keys/gcm/create", {"kty": "oct-HSM", "key_size": 256}).status == 200
    body = {"alg": "A256GCM", "value": "AAAA"}
    assert rest.call("POST", "/keys/gcm/encrypt", body).status == 200
    assert rest.call("POST", "/keys/gcm/encrypt", body | {"iv": "A" * 16}).status == 400
