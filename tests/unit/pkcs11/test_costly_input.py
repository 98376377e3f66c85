"""Well-formed calls that would cause excessive work or an untyped exception are rejected (G8)."""

from __future__ import annotations

import random

import pytest
from asn1crypto.keys import PublicKeyInfo
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from hsm_pool.pkcs11.constants import Attribute, KeyType, ObjectClass, ReturnValue
from hsm_pool.pkcs11.objects import certificate_attributes, encode_integer
from tests.support.pkcs11_caller import Caller, certificate_der, returned
from tests.unit.partition.pki.crafted import with_null_parameters

PRIME, OTHER_PRIME = 2**521 - 1, 2**607 - 1


def test_repeating_a_large_attribute_does_not_multiply_the_response(call: Caller, session: int) -> None:
    data = call("CreateObject", session, {Attribute.CLASS: ObjectClass.DATA, Attribute.VALUE: bytes(1 << 20)})
    wanted = (Attribute.VALUE, 0)
    assert returned(call, "GetAttributeValue", session, data, [wanted]) is ReturnValue.OK
    assert returned(call, "GetAttributeValue", session, data, [wanted] * 50) is ReturnValue.DEVICE_MEMORY


@pytest.mark.parametrize(
    ("modulus", "order"),
    [
        (PRIME, PRIME - 1),
        (PRIME**2, PRIME * (PRIME - 1)),
        (PRIME * OTHER_PRIME, (PRIME - 1) * (OTHER_PRIME - 1) * 2**2000),
    ],
    ids=["prime", "prime power", "many factors of two"],
)
def test_rsa_numbers_that_make_prime_recovery_slow_are_rejected_first(
    call: Caller, session: int, monkeypatch: pytest.MonkeyPatch, modulus: int, order: int
) -> None:
    monkeypatch.setattr(rsa, "rsa_recover_prime_factors", lambda *_: pytest.fail("recovery was started"))
    template = {
        Attribute.CLASS: ObjectClass.PRIVATE_KEY,
        Attribute.KEY_TYPE: KeyType.RSA,
        Attribute.MODULUS: encode_integer(modulus),
        Attribute.PRIVATE_EXPONENT: encode_integer(pow(65_537, -1, order)),
    }
    assert returned(call, "CreateObject", session, template) is ReturnValue.ATTRIBUTE_VALUE_INVALID


def test_unsupported_public_keys_and_certificate_versions_are_invalid_values(
    call: Caller, session: int
) -> None:
    public = ed25519.Ed25519PrivateKey.generate().public_key()
    info = public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    version_8 = certificate_der().replace(bytes.fromhex("a003020102"), bytes.fromhex("a003020107"), 1)
    for template in (
        {Attribute.CLASS: ObjectClass.PUBLIC_KEY, Attribute.PUBLIC_KEY_INFO: info},
        {Attribute.CLASS: ObjectClass.CERTIFICATE, Attribute.VALUE: version_8},
    ):
        assert returned(call, "CreateObject", session, template) is ReturnValue.ATTRIBUTE_VALUE_INVALID


@pytest.mark.filterwarnings("ignore")  # the library warns about some malformed names and serial numbers
def test_a_corrupted_certificate_is_accepted_or_an_invalid_value(
    call: Caller, session: int, seed: int
) -> None:
    chosen, der = random.Random(seed), certificate_der()
    results = set()
    for _ in range(1000):
        corrupted = bytearray(der)
        corrupted[chosen.randrange(200)] = chosen.choice([0, 3, 0x1E, 0x80, chosen.randrange(256)])
        template = {Attribute.CLASS: ObjectClass.CERTIFICATE, Attribute.VALUE: bytes(corrupted)}
        results.add(returned(call, "CreateObject", session, template))
    assert results == {ReturnValue.OK, ReturnValue.ATTRIBUTE_VALUE_INVALID}


def test_a_diffie_hellman_public_key_is_rejected_before_it_is_loaded(
    call: Caller, session: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Loading one validates its group, which takes seconds."""
    monkeypatch.setattr(serialization, "load_der_public_key", lambda *_: pytest.fail("the key was loaded"))
    algorithm = {"algorithm": "dh", "parameters": {"p": PRIME, "g": 2, "q": 3}}
    info = PublicKeyInfo({"algorithm": algorithm, "public_key": 5}).dump()
    template = {Attribute.CLASS: ObjectClass.PUBLIC_KEY, Attribute.PUBLIC_KEY_INFO: info}
    assert returned(call, "CreateObject", session, template) is ReturnValue.ATTRIBUTE_VALUE_INVALID


def test_a_vault_certificate_that_cryptography_rejects_still_has_attributes() -> None:
    der = certificate_der()
    expected = x509.load_der_x509_certificate(der)
    attributes = certificate_attributes(with_null_parameters(der))
    assert attributes[Attribute.SUBJECT] == attributes[Attribute.ISSUER] == expected.subject.public_bytes()
    assert attributes[Attribute.SERIAL_NUMBER] == bytes.fromhex("020101")
    assert attributes[Attribute.START_DATE] == attributes[Attribute.END_DATE] == b"20300101"
