"""Each template attribute that restricts an object is enforced or rejected, however it is created."""

from __future__ import annotations

import random
import secrets
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from hsm_pool.pkcs11.constants import UNAVAILABLE, KeyType, Mechanism, ObjectClass, ReturnValue
from hsm_pool.pkcs11.constants import Attribute as A  # noqa: N817 - keeps the table readable
from hsm_pool.pkcs11.objects import encode_integer
from tests.support.pkcs11_caller import P256, SPACE, Caller, attribute, certificate_der, found, returned
from tests.unit.pkcs11.partition_token import PartitionTokens

Template = dict[int, Any]
Attempt = Callable[[Caller, int, int], object]
"""Does what a restriction forbids, with a session and the object's handle."""


@cache
def rsa_templates() -> tuple[Template, Template]:
    numbers = rsa.generate_private_key(65_537, 2048).private_numbers()
    shared = {A.KEY_TYPE: KeyType.RSA, A.MODULUS: encode_integer(numbers.public_numbers.n)}
    shared[A.PUBLIC_EXPONENT] = encode_integer(65_537)
    parts = {A.PRIVATE_EXPONENT: numbers.d, A.PRIME_1: numbers.p, A.PRIME_2: numbers.q}
    private = {kind: encode_integer(number) for kind, number in parts.items()}
    return shared | {A.CLASS: ObjectClass.PUBLIC_KEY}, shared | private | {A.CLASS: ObjectClass.PRIVATE_KEY}


def create(call: Caller, session: int, way: str, extra: Template) -> int:
    """Create an object with extra attributes. Those that can be copied are session objects."""
    label = {A.LABEL: secrets.token_hex(8).encode()}
    secret = {A.CLASS: ObjectClass.SECRET_KEY, A.VALUE: bytes(16)}
    aes = label | secret | {A.KEY_TYPE: KeyType.AES, A.TOKEN: True}
    handle: int
    if way in {"generated public", "generated private"}:
        public, private = (extra, label) if way == "generated public" else ({}, label | extra)
        pair = call(
            "GenerateKeyPair", session, Mechanism.EC_KEY_PAIR_GEN, public | {A.EC_PARAMS: P256}, private
        )
        handle = pair[way == "generated private"]
    elif way == "generated secret":
        handle = call("GenerateKey", session, Mechanism.AES_KEY_GEN, label | {A.VALUE_LEN: 16} | extra)
    else:
        template = {
            "imported private": label | rsa_templates()[1],
            "imported secret": aes,
            "stored public": label | rsa_templates()[0] | {A.TOKEN: True},
            "session public": rsa_templates()[0],
            "session secret": secret | {A.KEY_TYPE: KeyType.GENERIC_SECRET},
            "certificate": label
            | {A.CLASS: ObjectClass.CERTIFICATE, A.VALUE: certificate_der(), A.TOKEN: True},
            "data": {A.CLASS: ObjectClass.DATA, A.VALUE: b"data"},
        }[way]
        handle = call("CreateObject", session, template | extra)
    if extra.get(A.TOKEN, way in {"stored public", "certificate"}):  # read it back from where it is stored
        assert handle in found(call, session, label=label[A.LABEL])
    return handle


def mechanism_of(call: Caller, session: int, key: int) -> Mechanism:
    by_type = {KeyType.EC: Mechanism.ECDSA, KeyType.RSA: Mechanism.RSA_PKCS, KeyType.AES: Mechanism.AES_ECB}
    return by_type[attribute(call, session, key, A.KEY_TYPE)]


def operation(name: str) -> Attempt:
    def attempt(call: Caller, session: int, key: int) -> None:
        call(f"{name}Init", session, mechanism_of(call, session, key), key)
        if name in {"Sign", "Encrypt"}:
            call(name, session, bytes(32), SPACE)
        else:
            call(f"{name}Init", session, 0xFFFFFFFF, key)  # cancels it

    return attempt


def wrap_with(call: Caller, session: int, key: int) -> None:
    call("WrapKey", session, Mechanism.RSA_PKCS, key, create(call, session, "session secret", {}), SPACE)


def wrap(call: Caller, session: int, key: int) -> None:
    call("WrapKey", session, Mechanism.RSA_PKCS, create(call, session, "session public", {}), key, SPACE)


def unwrap_with(call: Caller, session: int, key: int) -> None:
    public, secret = (create(call, session, way, {}) for way in ("session public", "session secret"))
    wrapped = call("WrapKey", session, Mechanism.RSA_PKCS, public, secret, SPACE)
    call("UnwrapKey", session, Mechanism.RSA_PKCS, key, wrapped, {})


def destroy(call: Caller, session: int, handle: int) -> None:
    call("DestroyObject", session, handle)


def relabel(call: Caller, session: int, handle: int) -> None:
    call("SetAttributeValue", session, handle, {A.LABEL: b"new label"})


def copy(call: Caller, session: int, handle: int) -> None:
    is_data = attribute(call, session, handle, A.KEY_TYPE) in {None, KeyType.GENERIC_SECRET}
    call("CopyObject", session, handle, {} if is_data else {A.TOKEN: True})


@dataclass(frozen=True)
class Enforced:
    """With the attribute, the attempt fails with this error; without it, the attempt succeeds."""

    kind: A
    value: Any
    ways: tuple[str, ...]
    attempt: Attempt
    error: ReturnValue


PRIVATE = ("generated private", "imported private")
SECRET = ("generated secret", "imported secret")
RSA_PUBLIC = ("stored public", "session public")
PUBLIC = ("generated public", *RSA_PUBLIC)
ALL = (*PRIVATE, *SECRET, *PUBLIC, "session secret", "certificate", "data")
CHEAP = tuple(way for way in ALL if way != "imported private")
"""An RSA import takes the same path as "imported secret", and much longer."""
COPYABLE = tuple(way for way in CHEAP if way != "imported secret")
PROHIBITED, NOT_PERMITTED = ReturnValue.ACTION_PROHIBITED, ReturnValue.KEY_FUNCTION_NOT_PERMITTED
SIGN, VERIFY, ENCRYPT, DECRYPT = (operation(name) for name in ("Sign", "Verify", "Encrypt", "Decrypt"))
ONLY_OTHERS = A.ALLOWED_MECHANISMS, [Mechanism.AES_GCM, Mechanism.RSA_PKCS_OAEP]
ENFORCED = [
    Enforced(A.DESTROYABLE, False, CHEAP, destroy, PROHIBITED),
    Enforced(A.MODIFIABLE, False, CHEAP, relabel, PROHIBITED),
    Enforced(A.COPYABLE, False, COPYABLE, copy, PROHIBITED),
    Enforced(A.SIGN, False, PRIVATE, SIGN, NOT_PERMITTED),
    Enforced(A.VERIFY, False, PUBLIC, VERIFY, NOT_PERMITTED),
    Enforced(A.ENCRYPT, False, (*SECRET, *RSA_PUBLIC), ENCRYPT, NOT_PERMITTED),
    Enforced(A.DECRYPT, False, (*SECRET, "imported private"), DECRYPT, NOT_PERMITTED),
    Enforced(A.WRAP, False, RSA_PUBLIC, wrap_with, NOT_PERMITTED),
    Enforced(A.UNWRAP, False, ("imported private",), unwrap_with, NOT_PERMITTED),
    Enforced(A.SENSITIVE, True, ("session secret",), wrap, ReturnValue.KEY_UNEXTRACTABLE),
    Enforced(A.EXTRACTABLE, False, ("session secret",), wrap, ReturnValue.KEY_UNEXTRACTABLE),
    Enforced(A.WRAP_WITH_TRUSTED, True, ("session secret",), wrap, ReturnValue.KEY_NOT_WRAPPABLE),
    Enforced(*ONLY_OTHERS, ("generated private",), SIGN, ReturnValue.MECHANISM_INVALID),
    Enforced(*ONLY_OTHERS, PUBLIC, VERIFY, ReturnValue.MECHANISM_INVALID),
    Enforced(*ONLY_OTHERS, SECRET, ENCRYPT, ReturnValue.MECHANISM_INVALID),
    Enforced(*ONLY_OTHERS, RSA_PUBLIC, wrap_with, ReturnValue.MECHANISM_INVALID),
    Enforced(*ONLY_OTHERS, ("imported private",), unwrap_with, ReturnValue.MECHANISM_INVALID),
    *(
        Enforced(kind, day, ways, attempt, NOT_PERMITTED)
        for kind, day in ((A.START_DATE, b"29990101"), (A.END_DATE, b"19991231"))
        for ways, attempt in (
            (("generated private",), SIGN),
            ((*SECRET, *RSA_PUBLIC), ENCRYPT),
            (RSA_PUBLIC, wrap_with),
        )
    ),
]
REJECTED = [
    (A.TRUSTED, True, ReturnValue.ATTRIBUTE_READ_ONLY),
    (A.ALWAYS_AUTHENTICATE, True, ReturnValue.TEMPLATE_INCONSISTENT),
    (A.SECONDARY_AUTH, True, ReturnValue.TEMPLATE_INCONSISTENT),
    (A.WRAP_TEMPLATE, {A.SENSITIVE: True}, ReturnValue.ATTRIBUTE_TYPE_INVALID),
    (A.UNWRAP_TEMPLATE, {A.SENSITIVE: True}, ReturnValue.ATTRIBUTE_TYPE_INVALID),
    (A.DERIVE_TEMPLATE, b"as p11-kit 0.24 sends it", ReturnValue.ATTRIBUTE_TYPE_INVALID),
    (A.END_DATE, b"20301301", ReturnValue.ATTRIBUTE_VALUE_INVALID),
    (A.DESTROYABLE, b"", ReturnValue.ATTRIBUTE_VALUE_INVALID),
]


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("row", "way"),
    [pytest.param(row, way, id=f"{row.kind.name}-{way}") for row in ENFORCED for way in row.ways],
)
def test_enforced(call: Caller, session: int, row: Enforced, way: str) -> None:
    row.attempt(call, session, create(call, session, way, {}))
    restricted = create(call, session, way, {row.kind: row.value})
    assert attribute(call, session, restricted, row.kind) == row.value
    assert returned(row.attempt, call, session, restricted) is row.error


@pytest.mark.parametrize(("kind", "value", "error"), REJECTED, ids=[row[0].name for row in REJECTED])
def test_rejected(
    tokens: PartitionTokens, call: Caller, session: int, kind: A, value: Any, error: ReturnValue
) -> None:
    before = tokens.key_names()
    assert {way: returned(create, call, session, way, {kind: value}) for way in ALL} == dict.fromkeys(
        ALL, error
    )
    assert tokens.key_names() == before


@pytest.mark.parametrize("way", ["generated private", *SECRET])
def test_wrap_with_trusted_reads_back_on_keys_that_are_never_wrapped(
    call: Caller, session: int, way: str
) -> None:
    key = create(call, session, way, {A.WRAP_WITH_TRUSTED: True})
    assert attribute(call, session, key, A.WRAP_WITH_TRUSTED) is True
    assert returned(wrap, call, session, key) is ReturnValue.KEY_UNEXTRACTABLE


@pytest.mark.parametrize("way", ["session secret", "data"])
def test_a_sensitive_value_can_be_neither_read_nor_searched_for(call: Caller, session: int, way: str) -> None:
    handle = create(call, session, way, {A.SENSITIVE: True, A.VALUE: b"hidden"})
    assert attribute(call, session, handle, A.VALUE) is None
    assert found(call, session, value=b"hidden") == []


def test_a_restriction_cannot_be_lifted(call: Caller, session: int) -> None:
    allowed = {A.ALLOWED_MECHANISMS: [Mechanism.ECDSA]}
    restrictions = allowed | {A.DESTROYABLE: False, A.WRAP_WITH_TRUSTED: True, A.END_DATE: b"29990101"}
    key = create(call, session, "generated private", restrictions)
    lifted = {A.DESTROYABLE: True, A.WRAP_WITH_TRUSTED: False, A.ALLOWED_MECHANISMS: [], A.END_DATE: b""}
    for kind, value in lifted.items():
        for name, more in (("SetAttributeValue", {}), ("CopyObject", {A.TOKEN: True})):
            assert returned(call, name, session, key, more | {kind: value}) is ReturnValue.ATTRIBUTE_READ_ONLY
    stored = call("CopyObject", session, key, {A.TOKEN: True, A.LABEL: b"still restricted"})
    assert call("GetAttributeValue", session, stored, list(restrictions)) == [restrictions, ReturnValue.OK]
    SIGN(call, session, stored)


def test_an_undestroyable_session_key_still_ends_with_its_session(
    tokens: PartitionTokens, call: Caller, session: int
) -> None:
    create(call, session, "generated secret", {A.DESTROYABLE: False, A.LABEL: b"ends-anyway"})
    assert "ends-anyway" in tokens.key_names()
    call("CloseSession", session)
    assert "ends-anyway" not in tokens.key_names()


def test_private_keys_have_the_standard_attributes(call: Caller, session: int) -> None:
    defaults = {
        A.SUBJECT: b"",
        A.KEY_GEN_MECHANISM: UNAVAILABLE,
        A.DESTROYABLE: True,
        A.WRAP_WITH_TRUSTED: False,
    }
    key = create(call, session, "generated private", {})
    assert call("GetAttributeValue", session, key, list(defaults)) == [defaults, ReturnValue.OK]


@pytest.mark.parametrize("way", ["generated private", "imported private", *PUBLIC])
def test_a_subject_reads_back_and_can_be_changed(call: Caller, session: int, way: str, seed: int) -> None:
    longest, short = random.Random(seed).randbytes(576), b"short"
    key = create(call, session, way, {A.SUBJECT: longest})
    assert key in found(call, session, subject=longest)
    call("SetAttributeValue", session, key, {A.SUBJECT: short})
    assert key in found(call, session, subject=short)


def test_attributes_too_large_for_tags_are_rejected(call: Caller, session: int) -> None:
    for extra in ({A.SUBJECT: bytes(577)}, {A.ALLOWED_MECHANISMS: list(range(0x1000, 0x1040))}):
        assert (
            returned(create, call, session, "generated private", extra) is ReturnValue.ATTRIBUTE_VALUE_INVALID
        )


def test_invalid_tags_from_another_api_allow_no_mechanism(
    tokens: PartitionTokens, call: Caller, session: int
) -> None:
    tags = {"pkcs11-mechanisms": "ecb -1", "pkcs11-subject": "a", "pkcs11-flags": "unknown"}
    tokens.pool.create_key("odd-tags", key_type="oct", size_bits=128, tags=tags)
    (key,) = found(call, session, label=b"odd-tags")
    assert returned(ENCRYPT, call, session, key) is ReturnValue.MECHANISM_INVALID
