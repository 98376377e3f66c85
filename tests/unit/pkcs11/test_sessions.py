"""PKCS #11 sessions and their active operations: starting, finishing and cancelling."""

from __future__ import annotations

import hashlib
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, padding
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from hsm_pool.pkcs11.constants import Attribute, KeyType, Mechanism, ObjectClass, ReturnValue
from hsm_pool.pkcs11.encoding import RequestedMechanism, Space
from tests.support.pkcs11_caller import NOTHING, P256, READS, SPACE, USER, WRITES, Caller, returned
from tests.unit.partition.pki import sample_keys
from tests.unit.pkcs11.partition_token import PIN

CANCELLED = RequestedMechanism(NOTHING)


@pytest.fixture
def session(call: Caller) -> int:
    """A read-only session."""
    opened: int = call("OpenSession", 0, READS)
    call("Login", opened, USER, PIN)
    return opened


def test_calls_fail_when_cryptoki_is_not_initialized(call: Caller) -> None:
    session = call("OpenSession", 0, READS)
    call("Finalize")
    assert returned(call, "GetSessionInfo", session) is ReturnValue.CRYPTOKI_NOT_INITIALIZED


def test_a_digest_in_one_part_and_in_many(call: Caller, session: int) -> None:
    call("DigestInit", session, Mechanism.SHA256)
    assert returned(call, "DigestInit", session, Mechanism.SHA256) is ReturnValue.OPERATION_ACTIVE
    assert call("Digest", session, b"abc", 0) == Space(32)
    assert call("Digest", session, b"abc", 31) == Space(32)
    assert call("Digest", session, b"abc", 32) == hashlib.sha256(b"abc").digest()
    assert returned(call, "Digest", session, b"abc", 32) is ReturnValue.OPERATION_NOT_INITIALIZED
    call("DigestInit", session, Mechanism.SHA256)
    for part in (b"a", b"", b"bc"):
        call("DigestUpdate", session, part)
    assert call("DigestFinal", session, 0) == Space(32)
    assert call("DigestFinal", session, SPACE) == hashlib.sha256(b"abc").digest()


def test_a_retry_after_a_short_buffer_rejects_different_input(call: Caller, session: int) -> None:
    """G8: the result for one input is never returned for another."""
    for name, first, second in (
        ("Digest", [b"one"], [b"two"]),
        ("DigestFinal", [], [b"two"]),
        ("DigestFinal", [], []),
    ):
        call("DigestInit", session, Mechanism.SHA256)
        assert call(name, session, *first, 31) == Space(32)
        other = ("Digest", session, *second, 32) if second else ("DigestUpdate", session, b"")
        assert returned(call, *other) is ReturnValue.OPERATION_ACTIVE
        assert returned(call, "Digest", session, *first or [b""], 32) is ReturnValue.OPERATION_NOT_INITIALIZED


def test_a_cancelled_operation_is_no_longer_active(call: Caller, session: int) -> None:
    call("DigestInit", session, Mechanism.SHA256)
    call("DigestInit", session, CANCELLED)
    assert returned(call, "DigestUpdate", session, b"") is ReturnValue.OPERATION_NOT_INITIALIZED
    call("DigestInit", session, Mechanism.SHA512)


@pytest.mark.parametrize(
    ("name", "mechanism"),
    [
        ("DigestInit", Mechanism.ECDSA),
        ("SignInit", Mechanism.AES_ECB),
        ("VerifyInit", Mechanism.SHA256),
        ("EncryptInit", Mechanism.SHA256_RSA_PKCS),
        ("DecryptInit", Mechanism.EC_KEY_PAIR_GEN),
        ("GenerateKey", Mechanism.EC_KEY_PAIR_GEN),
        ("GenerateKeyPair", Mechanism.AES_KEY_GEN),
        ("WrapKey", Mechanism.AES_ECB),
        ("UnwrapKey", Mechanism.SHA256_RSA_PKCS),
    ],
)
def test_a_mechanism_is_usable_only_for_its_advertised_functions(
    call: Caller, session: int, name: str, mechanism: Mechanism
) -> None:
    """This is checked before any key is created or used."""
    handle = call("CreateObject", session, public_key(sample_keys.key("RSA")))
    template = {Attribute.VALUE_LEN: 32, Attribute.EC_PARAMS: P256}
    values = {
        "DigestInit": [],
        "GenerateKey": [template],
        "GenerateKeyPair": [template, template],
        "WrapKey": [handle, handle, SPACE],
        "UnwrapKey": [handle, bytes(256), {}],
    }.get(name, [handle])
    assert returned(call, name, session, mechanism, *values) is ReturnValue.MECHANISM_INVALID


def test_operations_of_different_kinds_coexist_and_an_error_ends_one(call: Caller, session: int) -> None:
    key = sample_keys.key("RSA")
    handle = call("CreateObject", session, public_key(key))
    call("DigestInit", session, Mechanism.SHA256)
    call("VerifyInit", session, Mechanism.SHA256_RSA_PKCS, handle)
    call("EncryptInit", session, Mechanism.RSA_PKCS, handle)
    assert returned(call, "Encrypt", session, bytes(256), SPACE) is ReturnValue.DATA_LEN_RANGE
    assert returned(call, "Encrypt", session, b"x", SPACE) is ReturnValue.OPERATION_NOT_INITIALIZED
    assert returned(call, "Verify", session, b"x", bytes(256)) is ReturnValue.SIGNATURE_INVALID
    assert returned(call, "Verify", session, b"x", bytes(256)) is ReturnValue.OPERATION_NOT_INITIALIZED
    assert call("Digest", session, b"", SPACE) == hashlib.sha256().digest()
    call("EncryptInit", session, Mechanism.RSA_PKCS, handle)
    assert call("Encrypt", session, b"text", 0) == Space(256)
    assert key.decrypt(call("Encrypt", session, b"text", SPACE), padding.PKCS1v15()) == b"text"


def test_closing_a_session_destroys_its_objects_and_operations(call: Caller, session: int) -> None:
    other = call("OpenSession", 0, READS)
    handle = call("CreateObject", session, public_key(ec.generate_private_key(ec.SECP256R1())))
    call("VerifyInit", session, Mechanism.ECDSA, handle)
    assert call("GetAttributeValue", other, handle, [Attribute.KEY_TYPE]) == [
        {Attribute.KEY_TYPE: KeyType.EC},
        0,
    ]
    call("CloseSession", session)
    gone = ReturnValue.SESSION_HANDLE_INVALID
    assert returned(call, "Verify", session, b"x", bytes(64)) is gone
    assert returned(call, "CloseSession", session) is gone
    assert returned(call, "GetObjectSize", other, handle) is ReturnValue.OBJECT_HANDLE_INVALID
    assert returned(call, "VerifyInit", other, Mechanism.ECDSA, handle) is ReturnValue.KEY_HANDLE_INVALID


def test_all_sessions_of_a_token_have_one_user(call: Caller) -> None:
    first, second = call("OpenSession", 0, READS), call("OpenSession", 0, WRITES)
    assert [call("GetSessionInfo", one)[1] for one in (first, second)] == [0, 2]
    assert returned(call, "Login", first, 1, b"wrong") is ReturnValue.PIN_INCORRECT
    call("Login", first, 1, PIN)
    assert [call("GetSessionInfo", one)[1] for one in (first, second)] == [1, 3]
    assert returned(call, "Login", second, 1, PIN) is ReturnValue.USER_ALREADY_LOGGED_IN
    call("Logout", second)
    assert returned(call, "Logout", first) is ReturnValue.USER_NOT_LOGGED_IN
    call("Login", first, 1, PIN)
    call("CloseAllSessions", 0)
    again = call("OpenSession", 0, READS)
    assert call("GetSessionInfo", again)[1] == 0, "the last session took the user with it"


def test_a_read_only_session_cannot_change_token_objects(call: Caller, session: int) -> None:
    lasting = {**public_key(ec.generate_private_key(ec.SECP256R1())), Attribute.TOKEN: True}
    assert returned(call, "CreateObject", session, lasting) is ReturnValue.SESSION_READ_ONLY
    writes = call("OpenSession", 0, WRITES)
    handle = call("CreateObject", writes, lasting)
    assert returned(call, "DestroyObject", session, handle) is ReturnValue.SESSION_READ_ONLY
    label = {Attribute.LABEL: b"new"}
    assert returned(call, "SetAttributeValue", session, handle, label) is ReturnValue.SESSION_READ_ONLY
    call("SetAttributeValue", writes, handle, label)
    assert call("GetAttributeValue", session, handle, [Attribute.LABEL])[0] == label
    call("DestroyObject", writes, handle)


def public_key(key: Any) -> dict[int, Any]:
    """Return a template of a key's public half."""
    der = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return {Attribute.CLASS: ObjectClass.PUBLIC_KEY, Attribute.PUBLIC_KEY_INFO: der}
