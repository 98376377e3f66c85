"""Mapping templates to pool keys: labels that are invalid key names, IDs, usages and imported keys."""

from __future__ import annotations

from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)
from hypothesis import given
from hypothesis import strategies as st

from hsm_pool import limits
from hsm_pool.common.keys.key_kinds import KeyType as PoolKeyType
from hsm_pool.pkcs11 import key_templates
from hsm_pool.pkcs11.constants import Attribute, KeyType, ObjectClass, ReturnValue
from hsm_pool.pkcs11.objects import SESSION_TAG, TokenObject, encode_integer, objects_of
from hsm_pool.pkcs11.refusals import Refused
from hsm_pool.pkcs11.user import _NAME as NAME
from mhsm.keys.v1 import keys_pb2

VERSION = "0123456789abcdef0123456789abcdef"
LABELS = st.text(max_size=limits.TAG_LENGTH_MAX)
IDS = st.binary(max_size=limits.TAG_LENGTH_MAX // 2)


def shown(name: str, tags: dict[str, str], **fields: Any) -> list[TokenObject]:
    """Return a pool key's objects as applications see them."""
    return objects_of(keys_pb2.Key(name=f"keys/{name}/versions/{VERSION}", tags=tags, **fields))


@given(label=LABELS, chosen=IDS, lasts=st.booleans())
def test_a_key_shows_the_label_and_id_it_was_created_with(label: str, chosen: bytes, lasts: bool) -> None:
    """For any values, even if the key got a different name because the first was taken."""
    template = {Attribute.LABEL: label.encode(), Attribute.ID: chosen, Attribute.TOKEN: lasts}
    name = key_templates.name_for(key_templates.label_of(template))
    for taken in (name, key_templates.with_random_suffix(name)):
        assert NAME.fullmatch(taken)
        tags = key_templates.tags_for(template, taken)
        assert all(len(value) <= limits.TAG_LENGTH_MAX for value in tags.values())
        (key,) = shown(taken, tags, key_type=PoolKeyType.OCT, size_bits=256)
        assert key.get(Attribute.LABEL) == label.encode()
        assert key.get(Attribute.ID) == chosen
        assert key.get(Attribute.TOKEN) is lasts


def test_a_label_that_is_a_name_needs_no_tag() -> None:
    assert key_templates.name_for("web-1") == "web-1"
    assert key_templates.tags_for({Attribute.LABEL: b"web-1", Attribute.TOKEN: True}, "web-1") == {}


def test_updating_tags_preserves_the_other_tags() -> None:
    before = key_templates.tags_for({Attribute.LABEL: b"old one", Attribute.ID: b"\1"}, "old-one", {"a": "b"})
    after = key_templates.tags_for({Attribute.TOKEN: True}, "old-one", before | {SESSION_TAG: "yes"})
    assert after == before
    assert key_templates.tags_for({Attribute.LABEL: b"old-one"}, "old-one", {"a": "b"}) == {"a": "b"}


@pytest.mark.parametrize("label", [b"\xff", b"x" * (limits.TAG_LENGTH_MAX + 1)])
def test_a_label_that_does_not_fit_a_tag_is_rejected(label: bytes) -> None:
    with pytest.raises(Refused) as refused:
        key_templates.label_of({Attribute.LABEL: label})
    assert refused.value.value is ReturnValue.ATTRIBUTE_VALUE_INVALID


def test_operations_are_those_of_the_key_type_minus_the_disabled_ones() -> None:
    assert set(key_templates.operations_for(KeyType.EC)) == {"sign", "verify"}
    assert key_templates.operations_for(KeyType.EC, {Attribute.SIGN: True, Attribute.VERIFY: False}) == [
        "sign"
    ]
    with pytest.raises(Refused) as refused:
        key_templates.operations_for(KeyType.EC, {Attribute.SIGN: False, Attribute.VERIFY: False})
    assert refused.value.value is ReturnValue.TEMPLATE_INCONSISTENT


@pytest.mark.parametrize("with_primes", [True, False])
def test_an_rsa_key_is_imported_from_its_numbers(with_primes: bool) -> None:
    key = rsa.generate_private_key(65_537, 2048)
    numbers = key.private_numbers()
    template = {
        Attribute.KEY_TYPE: KeyType.RSA,
        Attribute.MODULUS: encode_integer(numbers.public_numbers.n),
        Attribute.PRIVATE_EXPONENT: encode_integer(numbers.d),
    }
    if with_primes:
        template |= {
            Attribute.PRIME_1: encode_integer(numbers.p),
            Attribute.PRIME_2: encode_integer(numbers.q),
        }
    private_key = key_templates.private_key(template)
    assert isinstance(private_key, rsa.RSAPrivateKey)
    assert private_key.private_numbers().d == numbers.d
    for wrong in (
        {Attribute.MODULUS: encode_integer(numbers.public_numbers.n + 2)},
        {Attribute.MODULUS: bytes(1000) + encode_integer(numbers.public_numbers.n)},
        {Attribute.PRIME_1: b"\1", Attribute.PRIME_2: b"\1"},
    ):
        with pytest.raises(Refused) as refused:
            key_templates.private_key(template | wrong)
        assert refused.value.value is ReturnValue.ATTRIBUTE_VALUE_INVALID


def test_an_ec_key_is_imported_from_its_scalar_and_shows_its_public_key() -> None:
    key = ec.generate_private_key(ec.SECP384R1())
    der = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    private, public = shown("x", {}, key_type=PoolKeyType.EC, public_key_der=der)
    template = {
        Attribute.KEY_TYPE: KeyType.EC,
        Attribute.EC_PARAMS: public.get(Attribute.EC_PARAMS),
        Attribute.VALUE: encode_integer(key.private_numbers().private_value),
    }
    assert pkcs8(key_templates.private_key(template)) == pkcs8(key)
    kinds = [one.get(Attribute.CLASS) for one in (private, public)]
    assert kinds == [ObjectClass.PRIVATE_KEY, ObjectClass.PUBLIC_KEY]
    assert private.get(Attribute.EC_POINT) == public.get(Attribute.EC_POINT)
    assert Attribute.VALUE not in private.attributes, "G3"


def pkcs8(key: Any) -> bytes:
    return bytes(key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption()))
