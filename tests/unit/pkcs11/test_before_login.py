"""With a public client, applications list public objects before login, and can do nothing else (G2)."""

from __future__ import annotations

import pytest

from hsm_pool.pkcs11.constants import Attribute, Mechanism, ObjectClass, ReturnValue
from tests.support.pkcs11_caller import (
    P256,
    SPACE,
    USER,
    WRITES,
    attribute,
    certificate_der,
    found,
    generate_key_pair,
    returned,
)
from tests.unit.pkcs11.partition_token import PIN, PartitionTokens, program

STORED = {Attribute.TOKEN: True}


@pytest.fixture(scope="module")
def tokens(tmp_path_factory: pytest.TempPathFactory) -> PartitionTokens:
    """A token with one public key and one certificate labelled "public", and objects that stay hidden."""
    filled = PartitionTokens(tmp_path_factory.mktemp("kept"))
    call, _ = program(filled)
    session = call("OpenSession", 0, WRITES)
    call("Login", session, USER, PIN)
    generate_key_pair(call, session, "public")
    generate_key_pair(call, session, "of-a-session", lasts=False)
    private, not_private = STORED | {Attribute.PRIVATE: True}, STORED | {Attribute.PRIVATE: False}
    call(
        "GenerateKeyPair",
        session,
        Mechanism.EC_KEY_PAIR_GEN,
        private | {Attribute.EC_PARAMS: P256},
        not_private,
    )
    call("GenerateKey", session, Mechanism.AES_KEY_GEN, not_private | {Attribute.VALUE_LEN: 16})
    certificate = {Attribute.CLASS: ObjectClass.CERTIFICATE, Attribute.VALUE: certificate_der()}
    call("CreateObject", session, certificate | STORED | {Attribute.LABEL: b"public"})
    call("CreateObject", session, certificate | private)
    return filled


@pytest.fixture
def public_client(tokens: PartitionTokens, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tokens, "public_client", "tester")


def test_by_default_nothing_is_listed(tokens: PartitionTokens) -> None:
    call, _ = program(tokens)
    assert found(call, call("OpenSession", 0, WRITES)) == []


@pytest.mark.usefixtures("public_client")
def test_only_public_token_objects_are_listed(tokens: PartitionTokens) -> None:
    call, _ = program(tokens)
    session = call("OpenSession", 0, WRITES)
    listed = found(call, session)
    assert [
        [attribute(call, session, one, kind) for kind in (Attribute.CLASS, Attribute.LABEL)] for one in listed
    ] == [
        [ObjectClass.PUBLIC_KEY, b"public"],
        [ObjectClass.CERTIFICATE, b"public"],
    ]
    for kind in (ObjectClass.PRIVATE_KEY, ObjectClass.SECRET_KEY):
        assert found(call, session, **{"class": kind}) == []
    assert found(call, session, private=True) == []
    call("Login", session, USER, PIN)
    assert len(found(call, session)) == 7
    call("VerifyInit", session, Mechanism.ECDSA, listed[0])
    call("Logout", session)
    assert found(call, session) == listed


@pytest.mark.usefixtures("public_client")
def test_listed_objects_cannot_be_used_or_changed(tokens: PartitionTokens) -> None:
    call, _ = program(tokens)
    session = call("OpenSession", 0, WRITES)
    key, certificate = found(call, session)
    for name, *values in (
        ("VerifyInit", Mechanism.ECDSA, key),
        ("EncryptInit", Mechanism.RSA_PKCS, key),
        ("WrapKey", Mechanism.RSA_PKCS, key, key, SPACE),
        ("CopyObject", certificate, {Attribute.TOKEN: False}),
        ("CreateObject", {Attribute.CLASS: ObjectClass.DATA}),
        ("GenerateKey", Mechanism.AES_KEY_GEN, {Attribute.VALUE_LEN: 16}),
        ("GenerateRandom", 8),
        *(("DestroyObject", handle) for handle in (key, certificate)),
        *(("SetAttributeValue", handle, {Attribute.LABEL: b"x"}) for handle in (key, certificate)),
    ):
        assert returned(call, name, session, *values) is ReturnValue.USER_NOT_LOGGED_IN, name
    assert found(call, session, label=b"public") == [key, certificate]
