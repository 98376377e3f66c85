"""Every attribute of every call's template is read back and found, or the call fails and changes nothing."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from hsm_pool.pkcs11 import encoding
from hsm_pool.pkcs11.constants import Attribute as A  # noqa: N817 - keeps the tables readable
from hsm_pool.pkcs11.constants import KeyType, Mechanism, ObjectClass, ReturnValue
from hsm_pool.pkcs11.objects import encode_integer
from hsm_pool.pkcs11.refusals import Refused
from tests.support.pkcs11_caller import (
    P256,
    SPACE,
    USER,
    WRITES,
    Caller,
    Returned,
    attribute,
    certificate_der,
    found,
    returned,
)
from tests.unit.pkcs11.partition_token import PIN, PartitionTokens, program

Template = dict[int, Any]
Attempt = Callable[[Template], int]
"""Makes the call with further attributes, and returns the handle of the object that must have them."""
CHECK_VALUE, URL, VENDOR = 0x90, 0x89, 0x80001234
KINDS = sorted({*A, *encoding._BOOLEANS, *encoding._NUMBERS, CHECK_VALUE, URL, VENDOR})
TOKEN, SESSION = {A.TOKEN: True}, {A.TOKEN: False}
SET_BY_TOKEN = {A.UNIQUE_ID, A.LOCAL, A.ALWAYS_SENSITIVE, A.NEVER_EXTRACTABLE, A.KEY_GEN_MECHANISM, A.TRUSTED}
_LABELS = (b"object-%d" % number for number in itertools.count())


def values_of(kind: int) -> list[Any]:
    if kind in encoding._BOOLEANS or kind == A.DESTROYABLE:
        return [True, False]
    if kind in encoding._NUMBERS:
        return [1, 24]
    if kind in encoding.TEMPLATES:
        return [{A.SENSITIVE: True}] if kind != A.DERIVE_TEMPLATE else [b"bytes for p11-kit 0.24"]
    if kind == A.ALLOWED_MECHANISMS:
        return [[], [Mechanism.ECDSA]]
    return [b"", b"20991231" if kind in {A.START_DATE, A.END_DATE} else b"\x01\x00\x01"]


ATTRIBUTES = [(kind, value) for kind in KINDS for value in values_of(kind)]


@cache
def rsa_parts() -> Template:
    key = rsa.generate_private_key(65_537, 2048).private_numbers()
    parts = {A.MODULUS: key.public_numbers.n, A.PUBLIC_EXPONENT: 65_537, A.PRIVATE_EXPONENT: key.d}
    parts |= {A.PRIME_1: key.p, A.PRIME_2: key.q, A.EXPONENT_1: key.dmp1, A.EXPONENT_2: key.dmq1}
    return {kind: encode_integer(number) for kind, number in (parts | {A.COEFFICIENT: key.iqmp}).items()}


@cache
def templates() -> dict[str, Template]:
    """Return a template for C_CreateObject for each kind of object."""
    scalar = encode_integer(ec.generate_private_key(ec.SECP256R1()).private_numbers().private_value)
    secret, private = (
        {A.CLASS: ObjectClass.SECRET_KEY, A.VALUE: bytes(16)},
        {A.CLASS: ObjectClass.PRIVATE_KEY},
    )
    public = {kind: rsa_parts()[kind] for kind in (A.MODULUS, A.PUBLIC_EXPONENT)}
    return {
        "AES": secret | {A.KEY_TYPE: KeyType.AES, A.ENCRYPT: True},
        "generic secret": secret | {A.KEY_TYPE: KeyType.GENERIC_SECRET},
        "EC private": private | {A.KEY_TYPE: KeyType.EC, A.EC_PARAMS: P256, A.VALUE: scalar},
        "RSA private": private | {A.KEY_TYPE: KeyType.RSA} | rsa_parts(),
        "RSA public": public | {A.CLASS: ObjectClass.PUBLIC_KEY, A.KEY_TYPE: KeyType.RSA},
        "certificate": {A.CLASS: ObjectClass.CERTIFICATE, A.VALUE: certificate_der()},
        "data": {A.CLASS: ObjectClass.DATA, A.VALUE: b"data"},
    }


@dataclass
class Program:
    call: Caller
    session: int

    @classmethod
    def start(cls, tokens: PartitionTokens) -> Program:
        call, _ = program(tokens)
        session = call("OpenSession", 0, WRITES)
        call("Login", session, USER, PIN)
        return cls(call, session)

    def __call__(self, name: str, *values: Any) -> Any:
        return self.call(name, self.session, *values)

    def read(self, handle: int, kind: int) -> Any:
        return attribute(self.call, self.session, handle, kind)

    def find(self, template: Template) -> list[int]:
        self("FindObjectsInit", template)
        handles: list[int] = self("FindObjects", 1000)
        self("FindObjectsFinal")
        return handles

    def pair(self, public: Template, private: Template, kind: str = "EC") -> list[int]:
        mechanism, size = {
            "EC": (Mechanism.EC_KEY_PAIR_GEN, {A.EC_PARAMS: P256}),
            "RSA": (Mechanism.RSA_PKCS_KEY_PAIR_GEN, {A.MODULUS_BITS: 2048}),
        }[kind]
        handles: list[int] = self("GenerateKeyPair", mechanism, size | public, private)
        return handles

    def creation(self, way: str, base: Template) -> Attempt:
        verb, _, what = way.partition(" ")
        if verb == "create":
            return lambda more: self("CreateObject", templates()[what] | base | more)
        if verb == "unwrap":
            return self._unwrapping(base | {A.KEY_TYPE: templates()[what][A.KEY_TYPE]})
        if what == "AES":
            return lambda more: self("GenerateKey", Mechanism.AES_KEY_GEN, {A.VALUE_LEN: 16} | base | more)
        kind, half = what.split()
        if half == "public":
            return lambda more: self.pair(base | more, base, kind)[0]
        return lambda more: self.pair(base, base | more, kind)[1]

    def _unwrapping(self, base: Template) -> Attempt:
        public, private = self.pair({}, {}, "RSA")
        secret = self("CreateObject", templates()["generic secret"])
        wrapped = self("WrapKey", Mechanism.RSA_PKCS, public, secret, SPACE)
        return lambda more: self("UnwrapKey", Mechanism.RSA_PKCS, private, wrapped, base | more)


STORED = ["generate AES", "generate EC public", "generate EC private", "create AES", "create EC private"]
STORED += ["create RSA public", "create certificate"]
IN_MEMORY = ["create generic secret", "create data"]
RSA = ["generate RSA public", "generate RSA private", "create RSA private"]
POOL_KEYS = {*STORED, *RSA, "unwrap AES"} - {"create RSA public", "create certificate"}
CASES = [
    *(("new", way, TOKEN) for way in [*STORED, "unwrap AES", *RSA]),
    *(("new", way, SESSION) for way in [*STORED, *IN_MEMORY, "unwrap generic secret"]),
    *(("set", way, TOKEN) for way in STORED),
    *(("set", way, SESSION) for way in IN_MEMORY),
    *(("copy", way, SESSION) for way in [*STORED, *IN_MEMORY]),
]


def must_be_accepted(action: str, way: str, kind: int, value: Any) -> bool:
    """Return whether programs can rely on an attribute, so that a token that rejects everything fails."""
    if kind in {A.LABEL, A.ID} or (kind == A.SUBJECT and way.endswith(("public", "private"))):
        return True
    if action != "new":
        return False
    uses = {
        "public": {A.ENCRYPT, A.VERIFY, A.VERIFY_RECOVER, A.WRAP, A.DERIVE},
        "private": {A.DECRYPT, A.SIGN, A.SIGN_RECOVER, A.UNWRAP, A.DERIVE, A.SENSITIVE},
        "AES": {A.ENCRYPT, A.DECRYPT, A.SIGN, A.VERIFY, A.WRAP, A.UNWRAP, A.DERIVE, A.SENSITIVE},
        "certificate": {A.SUBJECT, A.ISSUER, A.SERIAL_NUMBER, A.CERTIFICATE_CATEGORY},
    }.get(way.rpartition(" ")[2], set())
    common = {A.PRIVATE, A.MODIFIABLE, A.DESTROYABLE, A.START_DATE, A.END_DATE, A.ALLOWED_MECHANISMS}
    return kind in uses | common or (kind, value) == (A.COPYABLE, False)


def errors_for(action: str, kind: int) -> set[ReturnValue]:
    if action == "set" or (
        action == "copy" and kind not in {A.TOKEN, A.COPYABLE, A.SENSITIVE, A.EXTRACTABLE}
    ):
        return {ReturnValue.ATTRIBUTE_READ_ONLY}
    if kind in SET_BY_TOKEN:
        return {ReturnValue.ATTRIBUTE_READ_ONLY} | (
            {ReturnValue.ATTRIBUTE_TYPE_INVALID} if kind == A.TRUSTED else set()
        )
    if kind in {CHECK_VALUE, URL, VENDOR, *encoding.TEMPLATES}:
        return {ReturnValue.ATTRIBUTE_TYPE_INVALID}
    special = {
        A.EC_PARAMS: {ReturnValue.CURVE_NOT_SUPPORTED},
        A.MODULUS_BITS: {ReturnValue.KEY_SIZE_RANGE},
        A.VALUE_LEN: {ReturnValue.KEY_SIZE_RANGE, ReturnValue.WRAPPED_KEY_INVALID},
    }
    return {
        ReturnValue.ATTRIBUTE_TYPE_INVALID,
        ReturnValue.ATTRIBUTE_VALUE_INVALID,
        ReturnValue.TEMPLATE_INCOMPLETE,
        ReturnValue.TEMPLATE_INCONSISTENT,
        *special.get(kind, ()),  # type: ignore[call-overload]
        *((ReturnValue.ATTRIBUTE_READ_ONLY, ReturnValue.ACTION_PROHIBITED) if action == "copy" else ()),
    }


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("action", "way", "base"),
    [
        pytest.param(
            *case, id=f"{case[0]}-{case[1]}-{case[2][A.TOKEN]}", marks=[pytest.mark.full] * ("RSA" in case[1])
        )
        for case in CASES
    ],
)
def test_each_attribute_is_read_back_or_rejected(
    tokens: PartitionTokens, action: str, way: str, base: Template
) -> None:
    own = Program.start(tokens)
    create, original = own.creation(way, base), 0

    def attempt(more: Template) -> int:
        if action == "set":
            own("SetAttributeValue", original, more)
            return original
        if action == "copy":
            return int(own("CopyObject", original, ({} if way in IN_MEMORY else TOKEN) | more))
        return create(more)

    def state() -> object:
        attributes = own("GetAttributeValue", original, [A.LABEL, A.TOKEN, kind]) if original else None
        return tokens.key_names(), len(list(tokens.user.stored)), attributes

    for kind, value in ATTRIBUTES:
        case = f"{A(kind).name if kind in list(A) else hex(kind)} = {value!r}"
        if action != "new" and not original:
            original = create({})
        before = state()
        try:
            handle = attempt({kind: value})
        except Returned as error:
            assert not must_be_accepted(action, way, kind, value), f"{case}: {error}"
            assert error.value in errors_for(action, kind), case
            assert state() == before, case
            continue
        original = 0
        if own("GetAttributeValue", handle, [kind])[1] == ReturnValue.ATTRIBUTE_SENSITIVE:
            assert action == "new", case
            assert kind == A.VALUE or not value, case  # any scalar is an EC key; RSA derives an empty part
            continue
        is_named_by_pool = (action, kind, value) == ("new", A.ID, b"") and way in POOL_KEYS
        assert (own.read(handle, kind) == value) is not is_named_by_pool, case
        wanted = {each: own.read(handle, each) for each in (A.CLASS, kind)}
        assert handle in own.find(wanted), case
        if own.read(handle, A.TOKEN):
            assert len(Program.start(tokens).find(wanted)) == len(own.find(wanted | TOKEN)) > 0, case


def test_pairs_with_empty_ids_can_be_told_apart(tokens: PartitionTokens) -> None:
    """python-pkcs11 sends an empty ID by default, and OpenSSH finds a private key by its public key's ID."""
    own, template = Program.start(tokens), TOKEN | {A.ID: b""}
    for halves in [own.pair(template, template) for _ in range(2)]:
        assert sorted(own.find({A.ID: own.read(halves[0], A.ID)})) == sorted(halves)


@pytest.mark.parametrize("labels", list(itertools.permutations([b"site", b"SITE", b"Site"])), ids=str)
@pytest.mark.parametrize("is_renamed", [False, True])
def test_labels_that_differ_only_in_case_keep_their_keys(
    tokens: PartitionTokens, labels: tuple[bytes, ...], is_renamed: bool
) -> None:
    own = Program.start(tokens)
    for label in labels:
        is_later = is_renamed and label != labels[0]
        _, private = own.pair(TOKEN, TOKEN | {A.LABEL: b"new" if is_later else label, A.ID: label})
        own("SetAttributeValue", private, {A.LABEL: label})
    other = Program.start(tokens)
    for label in labels:
        handles = other.find({A.CLASS: ObjectClass.PRIVATE_KEY, A.LABEL: label})
        assert [other.read(handle, A.ID) for handle in handles] == [label]


@pytest.mark.parametrize("kind", [A.LABEL, A.ID])
@pytest.mark.parametrize("lifetimes", list(itertools.product([{}, TOKEN, SESSION], repeat=2)), ids=str)
def test_each_half_keeps_its_own_name(
    tokens: PartitionTokens, kind: A, lifetimes: tuple[Template, Template]
) -> None:
    own, names = Program.start(tokens), (b"public", b"private")
    halves = own.pair(*(lifetime | {kind: name} for lifetime, name in zip(lifetimes, names, strict=True)))
    tokens.pool.create_key("public", key_type="oct", size_bits=128)  # its name must not hide the label
    is_token = [own.read(half, A.TOKEN) for half in halves]
    assert is_token == [each.get(A.TOKEN, actual) for each, actual in zip(lifetimes, is_token, strict=True)]
    for half, name in zip(halves, names, strict=True):
        assert own.find({kind: name, A.KEY_TYPE: KeyType.EC}) == [half]
    for half, name in zip(halves, names, strict=True):
        own("SetAttributeValue", half, {kind: name + b" 2"})
    own("CloseSession")
    other = Program.start(tokens)
    assert [len(other.find({kind: name + b" 2"})) for name in names] == is_token


def test_a_public_key_without_its_own_label_follows_the_private_key_unless_it_is_fixed(
    tokens: PartitionTokens,
) -> None:
    own = Program.start(tokens)
    for is_modifiable in (True, False):
        label = next(_LABELS)
        public, private = own.pair(TOKEN | {A.MODIFIABLE: is_modifiable}, TOKEN | {A.LABEL: label})
        own("SetAttributeValue", private, {A.LABEL: label + b"-new"})
        assert own.find({A.LABEL: label}) == ([] if is_modifiable else [public])


@pytest.mark.parametrize(
    ("public", "private"),
    [
        ({A.END_DATE: b"20990101"}, {A.END_DATE: b"20990102"}),
        ({A.START_DATE: b""}, {A.START_DATE: b"20200101"}),
        ({A.EC_PARAMS: bytes.fromhex("06052b81040022")}, {A.EC_PARAMS: P256}),
        (SESSION | {A.CLASS: ObjectClass.SECRET_KEY}, TOKEN),
    ],
)
def test_halves_that_contradict_each_other_are_rejected(
    tokens: PartitionTokens, public: Template, private: Template
) -> None:
    assert returned(Program.start(tokens).pair, public, private) is ReturnValue.TEMPLATE_INCONSISTENT
    assert not tokens.key_names()


def test_another_encoding_of_a_value_is_accepted_and_found(tokens: PartitionTokens) -> None:
    own = Program.start(tokens)
    point = own.read(own.pair({}, {})[0], A.EC_POINT)
    curve = {A.CLASS: ObjectClass.PUBLIC_KEY, A.KEY_TYPE: KeyType.EC, A.EC_PARAMS: P256}
    for template in (
        templates()["RSA private"] | {A.MODULUS: b"\0" + rsa_parts()[A.MODULUS]},
        templates()["AES"] | {A.END_DATE: bytes(8)},
        curve | {A.EC_POINT: point[2:]},
    ):
        public = {kind: template[kind] for kind in (A.MODULUS, A.END_DATE, A.EC_POINT) if kind in template}
        assert own("CreateObject", template) in own.find(public)


def test_an_attribute_with_two_values_is_rejected() -> None:
    def read(*labels: bytes) -> Template:
        return encoding.Reader(encoding.encode(("aA",), [[(A.LABEL, each) for each in labels]])).attributes()

    assert read(b"a", b"a") == {A.LABEL: b"a"}
    with pytest.raises(Refused, match="TEMPLATE_INCONSISTENT"):
        read(b"a", b"b")


@pytest.mark.parametrize("kind", ["EC", "RSA"])
def test_the_templates_of_powerdns(tokens: PartitionTokens, kind: str) -> None:
    """They allow every use, whatever the key type, and do not ask for the public key as a token object."""
    public = dict.fromkeys([A.ENCRYPT, A.VERIFY, A.WRAP], True) | {A.LABEL: b"my pub key"}
    private = dict.fromkeys([A.TOKEN, A.PRIVATE, A.SENSITIVE, A.DECRYPT, A.SIGN, A.UNWRAP], True)
    Program.start(tokens).pair(public, private | {A.LABEL: b"my key", A.ID: b"\1\2\3\4"}, kind)
    other = Program.start(tokens)
    for label, half in ((b"my pub key", ObjectClass.PUBLIC_KEY), (b"my key", ObjectClass.PRIVATE_KEY)):
        assert len(other.find({A.LABEL: label, A.CLASS: half})) == 1


def test_the_tags_of_release_2_0_apply_to_both_halves(tokens: PartitionTokens) -> None:
    tags = {"pkcs11-label": "old key", "pkcs11-id": "07", "pkcs11-fixed": "yes"}
    tokens.pool.create_key("old-key", key_type="EC", curve="P-256", tags=tags)
    own = Program.start(tokens)
    assert len(found(own.call, own.session, label=b"old key", id=b"\7", modifiable=False)) == 2


def test_a_key_that_is_not_private_is_still_unusable_after_logout(tokens: PartitionTokens) -> None:
    own = Program.start(tokens)
    key = own("CreateObject", templates()["AES"] | TOKEN | {A.PRIVATE: False})
    own("Logout")
    assert returned(own, "GetObjectSize", key) is ReturnValue.OBJECT_HANDLE_INVALID
