"""Creating, finding, changing and destroying keys through PKCS #11 (G3)."""

from __future__ import annotations

from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from hsm_pool.pkcs11.constants import Attribute, KeyType, Mechanism, ObjectClass, ReturnValue
from hsm_pool.pkcs11.encoding import EMPTY, RequestedMechanism, Space
from hsm_pool.pkcs11.objects import encode_integer
from tests.support.pkcs11_caller import (
    READS,
    SPACE,
    USER,
    WRITES,
    Caller,
    found,
    generate_key_pair,
    returned,
    sign,
    verify,
)
from tests.unit.pkcs11.partition_token import PIN, PartitionTokens, program


def test_a_read_only_session_cannot_create_or_destroy_keys(call: Caller, session: int) -> None:
    _, private = generate_key_pair(call, session, "read-only")
    reads = call("OpenSession", 0, READS)
    lasting = {Attribute.TOKEN: True}
    for name, *values in (
        ("GenerateKey", Mechanism.AES_KEY_GEN, {**lasting, Attribute.VALUE_LEN: 32}),
        ("DestroyObject", private),
        ("SetAttributeValue", private, {Attribute.LABEL: b"x"}),
    ):
        assert returned(call, name, reads, *values) is ReturnValue.SESSION_READ_ONLY
    assert len(sign(call, reads, private)) == 64


def test_asking_for_no_attributes_is_refused(call: Caller, session: int) -> None:
    """p11-kit's client aborts the application on a response with no attributes."""
    public, _ = generate_key_pair(call, session, "asked-for-nothing")
    assert returned(call, "GetAttributeValue", session, public, []) is ReturnValue.ARGUMENTS_BAD


def test_key_material_cannot_be_extracted(call: Caller, session: int) -> None:
    """G3: from neither generated nor imported keys, not even in wrapped form."""
    lasting = {Attribute.TOKEN: True}
    key = rsa.generate_private_key(65_537, 2048)
    numbers = key.private_numbers()
    brought = lasting | {
        Attribute.CLASS: ObjectClass.PRIVATE_KEY,
        Attribute.KEY_TYPE: KeyType.RSA,
        Attribute.MODULUS: encode_integer(numbers.public_numbers.n),
        Attribute.PRIVATE_EXPONENT: encode_integer(numbers.d),
        Attribute.SENSITIVE: False,
    }
    private = call("CreateObject", session, brought)
    (public,) = found(call, session, modulus=brought[Attribute.MODULUS], **{"class": ObjectClass.PUBLIC_KEY})
    secret = call(
        "GenerateKey",
        session,
        Mechanism.AES_KEY_GEN,
        lasting | {Attribute.VALUE_LEN: 32, Attribute.SENSITIVE: False},
    )
    _, of_curve = generate_key_pair(call, session, "stays")
    parts = {
        private: ["PRIVATE_EXPONENT", "PRIME_1", "PRIME_2", "EXPONENT_1", "EXPONENT_2", "COEFFICIENT"],
        secret: ["VALUE"],
        of_curve: ["VALUE"],
    }
    for handle, names in parts.items():
        for name in names:
            attributes = call("GetAttributeValue", session, handle, [Attribute[name]])
            assert attributes == [{}, ReturnValue.ATTRIBUTE_SENSITIVE]
        wrapped = returned(call, "WrapKey", session, Mechanism.RSA_PKCS, public, handle, SPACE)
        assert wrapped is ReturnValue.KEY_UNEXTRACTABLE
        call("SetAttributeValue", session, handle, {Attribute.SENSITIVE: True})
        for change in ({Attribute.SENSITIVE: False}, {Attribute.EXTRACTABLE: True}):
            assert (
                returned(call, "SetAttributeValue", session, handle, change)
                is ReturnValue.ATTRIBUTE_READ_ONLY
            )
            assert returned(call, "CopyObject", session, handle, change) is not ReturnValue.OK
    leaving = lasting | {Attribute.VALUE_LEN: 32, Attribute.EXTRACTABLE: True}
    result = returned(call, "GenerateKey", session, Mechanism.AES_KEY_GEN, leaving)
    assert result is ReturnValue.TEMPLATE_INCONSISTENT


def test_a_secret_wrapped_with_a_token_key_can_be_unwrapped(call: Caller, session: int) -> None:
    way, value = Mechanism.RSA_PKCS, b"0123456789abcdef"
    size = {Attribute.MODULUS_BITS: 2048}
    public, private = call("GenerateKeyPair", session, Mechanism.RSA_PKCS_KEY_PAIR_GEN, size, {})
    secret = call("CreateObject", session, SECRET | {Attribute.VALUE: value})
    for space in (0, 255, EMPTY):
        assert call("WrapKey", session, way, public, secret, space) == Space(256)
    wrapped = call("WrapKey", session, way, public, secret, 256)
    came = call("UnwrapKey", session, way, private, wrapped, {})
    assert call("GetAttributeValue", session, came, [Attribute.VALUE])[0] == {Attribute.VALUE: value}

    oaep = RequestedMechanism(Mechanism.RSA_PKCS_OAEP, (Mechanism.SHA_1, 1, 0), (b"",))
    for expected, name, *values in (
        (ReturnValue.KEY_HANDLE_INVALID, "WrapKey", way, public, 0, SPACE),
        (ReturnValue.KEY_UNEXTRACTABLE, "WrapKey", way, public, private, SPACE),
        (ReturnValue.WRAPPING_KEY_HANDLE_INVALID, "WrapKey", way, 0, secret, SPACE),
        (ReturnValue.WRAPPING_KEY_TYPE_INCONSISTENT, "WrapKey", way, private, secret, SPACE),
        (ReturnValue.UNWRAPPING_KEY_HANDLE_INVALID, "UnwrapKey", way, 0, wrapped, {}),
        (ReturnValue.UNWRAPPING_KEY_TYPE_INCONSISTENT, "UnwrapKey", way, public, wrapped, {}),
        (ReturnValue.WRAPPED_KEY_LEN_RANGE, "UnwrapKey", way, private, wrapped[:-1], {}),
        (ReturnValue.WRAPPED_KEY_INVALID, "UnwrapKey", oaep, private, wrapped, {}),
    ):
        assert returned(call, name, session, *values) is expected
    for data in (wrapped[:-1], wrapped + b"x"):
        call("DecryptInit", session, way, private)
        assert returned(call, "Decrypt", session, data, SPACE) is ReturnValue.ENCRYPTED_DATA_LEN_RANGE


@pytest.mark.parametrize("label", ["Two of a kind: \N{SNOWMAN}", "a-name"])
def test_two_keys_with_one_label_are_two_keys(call: Caller, session: int, label: str) -> None:
    pairs = [generate_key_pair(call, session, label) for _ in range(2)]
    assert set(found(call, session, label=label.encode())) == {handle for pair in pairs for handle in pair}
    call("SetAttributeValue", session, pairs[0][1], {Attribute.ID: b"\1"})
    assert set(found(call, session, label=label.encode(), id=b"\1")) == set(pairs[0])
    for half in pairs[0]:
        call("DestroyObject", session, half)
    assert set(found(call, session, label=label.encode())) == set(pairs[1])


def test_a_key_can_be_imported_under_the_label_of_a_deleted_one(call: Caller, session: int) -> None:
    """The soft-deleted key still reserves its name in the pool."""
    brought = {
        Attribute.CLASS: ObjectClass.SECRET_KEY,
        Attribute.KEY_TYPE: KeyType.AES,
        Attribute.TOKEN: True,
        Attribute.LABEL: b"again",
        Attribute.VALUE: bytes(32),
    }
    for _ in range(3):
        key = call("CreateObject", session, brought)
        assert found(call, session, label=b"again") == [key]
        call("DestroyObject", session, key)


@pytest.mark.parametrize(
    ("method", "name", "mechanisms", "template"),
    [
        (
            "import_key",
            "CreateObject",
            [],
            {
                Attribute.CLASS: ObjectClass.SECRET_KEY,
                Attribute.KEY_TYPE: KeyType.AES,
                Attribute.VALUE: bytes(32),
            },
        ),
        ("create_key", "GenerateKey", [Mechanism.AES_KEY_GEN], {Attribute.VALUE_LEN: 32}),
    ],
)
def test_two_keys_that_get_one_label_at_once_are_two_keys(
    tokens: PartitionTokens,
    call: Caller,
    session: int,
    monkeypatch: pytest.MonkeyPatch,
    method: str,
    name: str,
    mechanisms: list[int],
    template: dict[int, Any],
) -> None:
    """Another application creates its key just after this one has found the name free."""
    label = f"{name}-at-once".encode()
    arguments = [*mechanisms, {Attribute.TOKEN: True, Attribute.LABEL: label, **template}]
    other, _ = program(tokens)
    other_session = other("OpenSession", 0, WRITES)
    other("Login", other_session, USER, PIN)
    make, waiting = getattr(tokens.pool, method), [other]

    def make_later(*key: Any, **fields: Any) -> Any:
        if waiting:
            waiting.pop()(name, other_session, *arguments)
        return make(*key, **fields)

    monkeypatch.setattr(tokens.pool, method, make_later)
    own = call(name, session, *arguments)
    both = found(call, session, label=label)
    assert own in both
    assert len(both) == 2


def test_a_key_of_a_session_ends_with_it(tokens: PartitionTokens, call: Caller, session: int) -> None:
    other = call("OpenSession", 0, WRITES)
    passing = generate_key_pair(call, session, "passing", lasts=False)
    kept = generate_key_pair(call, session, "kept", lasts=False)
    call("CopyObject", session, kept[1], {Attribute.TOKEN: True})
    verify(call, other, passing[0], sign(call, other, passing[1]))
    stranger, _ = program(tokens)
    other_session = stranger("OpenSession", 0, WRITES)
    stranger("Login", other_session, USER, PIN)
    assert found(stranger, other_session, label=b"passing") == []
    call("CloseSession", session)
    assert found(call, other, label=b"passing") == []
    assert len(found(call, other, label=b"kept")) == 2
    assert "passing" not in tokens.key_names()


def test_session_objects_are_shared_by_all_sessions_of_an_application(
    tokens: PartitionTokens, call: Caller, session: int
) -> None:
    """Each session can find, change and destroy objects that another one created."""
    other = call("OpenSession", 0, WRITES)
    data = call("CreateObject", session, DATA | {Attribute.LABEL: b"shared"})
    call("SetAttributeValue", other, data, {Attribute.VALUE: b"new"})
    assert call("GetAttributeValue", session, data, [Attribute.VALUE])[0] == {Attribute.VALUE: b"new"}
    _, private = generate_key_pair(call, session, "shared", lasts=False)
    assert len(found(call, other, label=b"shared")) == 3
    for handle in (data, private):
        call("DestroyObject", other, handle)
        assert returned(call, "GetObjectSize", session, handle) is ReturnValue.OBJECT_HANDLE_INVALID
    assert "shared" not in tokens.key_names()


def test_private_object_handles_are_invalid_after_logout(call: Caller, session: int) -> None:
    """The next user may have different permissions."""
    public, private = generate_key_pair(call, session, "of-a-user")
    data = call("CreateObject", session, DATA)
    call("Logout", session)
    call("Login", session, USER, PIN)
    for handle in (private, data):
        assert returned(call, "GetObjectSize", session, handle) is ReturnValue.OBJECT_HANDLE_INVALID
    assert call("GetObjectSize", session, public)


def test_a_copy_reveals_no_more_than_the_original(call: Caller, session: int) -> None:
    """G3: also for a secret that the application imported."""
    closed = SECRET | {Attribute.VALUE: b"secret", Attribute.SENSITIVE: True, Attribute.EXTRACTABLE: False}
    secret = call("CreateObject", session, closed)
    for change in ({Attribute.SENSITIVE: False}, {Attribute.EXTRACTABLE: True}, {Attribute.VALUE: b"other"}):
        refused = returned(call, "CopyObject", session, secret, change)
        assert refused is ReturnValue.ATTRIBUTE_READ_ONLY
    copy = call("CopyObject", session, secret, {Attribute.LABEL: b"copy", Attribute.COPYABLE: False})
    attributes = call("GetAttributeValue", session, copy, [Attribute.LABEL, Attribute.VALUE])
    assert attributes == [{Attribute.LABEL: b"copy"}, ReturnValue.ATTRIBUTE_SENSITIVE]
    assert returned(call, "CopyObject", session, copy, {}) is ReturnValue.ACTION_PROHIBITED


ALLOWED_MECHANISMS, WRAP_TEMPLATE = 0x40000600, 0x40000211
DATA = {Attribute.CLASS: ObjectClass.DATA, Attribute.VALUE: b"0123456789"}
SECRET = {Attribute.CLASS: ObjectClass.SECRET_KEY, Attribute.KEY_TYPE: KeyType.GENERIC_SECRET}


def test_read_only_attributes_cannot_be_changed(call: Caller, session: int) -> None:
    """Neither an object's class nor any attribute of a non-modifiable object can change."""
    data = call("CreateObject", session, DATA)
    call("SetAttributeValue", session, data, {Attribute.VALUE: b"new"})
    change = {Attribute.CLASS: ObjectClass.SECRET_KEY}
    assert returned(call, "SetAttributeValue", session, data, change) is ReturnValue.ATTRIBUTE_READ_ONLY
    fixed = {Attribute.MODIFIABLE: False}
    lasting = {Attribute.TOKEN: True}
    assert returned(call, "SetAttributeValue", session, data, lasting) is ReturnValue.ATTRIBUTE_READ_ONLY
    secret = call("GenerateKey", session, Mechanism.AES_KEY_GEN, {Attribute.VALUE_LEN: 16, **fixed})
    for handle in (secret, call("CreateObject", session, DATA | fixed)):
        assert call("GetAttributeValue", session, handle, [Attribute.MODIFIABLE]) == [fixed, 0]
        refused = returned(call, "SetAttributeValue", session, handle, {Attribute.LABEL: b"new"})
        assert refused is ReturnValue.ACTION_PROHIBITED


@pytest.mark.parametrize(
    ("template", "refused"),
    [
        (SECRET, ReturnValue.TEMPLATE_INCOMPLETE),
        (SECRET | {Attribute.VALUE: b"x", Attribute.VALUE_LEN: 2**64 - 1}, ReturnValue.TEMPLATE_INCONSISTENT),
        (DATA | {WRAP_TEMPLATE: {}}, ReturnValue.ATTRIBUTE_TYPE_INVALID),
        (DATA | {Attribute.TRUSTED: True}, ReturnValue.ATTRIBUTE_READ_ONLY),
    ],
)
def test_inconsistent_templates_are_rejected(
    call: Caller, session: int, template: dict[int, Any], refused: ReturnValue
) -> None:
    assert returned(call, "CreateObject", session, template) is refused


def test_unavailable_attributes_and_those_that_do_not_fit_are_omitted(call: Caller, session: int) -> None:
    handle = call("CreateObject", session, DATA | {ALLOWED_MECHANISMS: [1, 2]})
    attributes = call("GetAttributeValue", session, handle, [WRAP_TEMPLATE, ALLOWED_MECHANISMS])
    assert attributes == [{ALLOWED_MECHANISMS: [1, 2]}, ReturnValue.ATTRIBUTE_TYPE_INVALID]
    attributes = call("GetAttributeValue", session, handle, [(Attribute.VALUE, 9)])
    assert attributes == [{}, ReturnValue.BUFFER_TOO_SMALL]
    assert call("GetAttributeValue", session, handle, [(Attribute.VALUE, 0)])[1] == 0
