"""G8: validation of an issuer's key set, and of the encryption key in an attestation token."""

from __future__ import annotations

import json

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from hsm_pool import limits
from hsm_pool.common.settings import AttestationAuthority
from hsm_pool.errors import KeyReleaseRefused, Unauthenticated
from hsm_pool.partition.tokens.attestation import AttestationVerifier
from hsm_pool.partition.tokens.issuer_keys import IssuerKeys, KeysUnavailable, parse_key_set
from security_domain.encoding import encode
from tests.support.released_keys import AUTHORITY, JWK, NOW, SIGNER, token

KEY_SET = json.dumps({"keys": [SIGNER.as_dict(private=False)]}).encode()


@pytest.fixture
def key_file(tmp_path):
    file = tmp_path / "keys.json"
    file.write_bytes(KEY_SET)
    return str(file)


def integer(bits, size_bytes):
    """Encode the largest integer of ``bits`` bits, with leading zeros up to ``size_bytes``."""
    return encode((2**bits - 1).to_bytes(size_bytes))


def test_an_unknown_key_id_is_an_authentication_error(key_file):
    keys = IssuerKeys(key_file, "")
    assert keys.find("signer").thumbprint() == SIGNER.thumbprint()
    with pytest.raises(Unauthenticated):
        keys.find("other")


def test_a_key_set_must_not_exceed_the_size_limit():
    assert parse_key_set(KEY_SET.ljust(limits.TOKEN_KEYS_BYTES_MAX))
    with pytest.raises(KeysUnavailable):
        parse_key_set(KEY_SET.ljust(limits.TOKEN_KEYS_BYTES_MAX + 1))


def test_a_malformed_key_set_is_not_read_as_an_empty_one():
    """An empty set would replace the cached keys."""
    assert parse_key_set(b'{"keys": []}') == {}
    for content in (b'{"keys": {}}', b'{"keys": [7]}'):
        with pytest.raises(KeysUnavailable):
            parse_key_set(content)


@pytest.mark.filterwarnings("ignore:Key size")
@pytest.mark.parametrize(("bits", "size_bytes"), [(1024, 128), (1024, 256), (2048, 256), (2048, 257)])
def test_leading_zeros_do_not_count_towards_the_size_of_a_signing_key(bits, size_bytes):
    modulus = rsa.generate_private_key(65_537, bits).public_key().public_numbers().n
    key = JWK | {"use": "sig", "n": encode(modulus.to_bytes(size_bytes))}
    assert bool(parse_key_set(json.dumps({"keys": [key]}).encode())) == (bits == 2048)


@pytest.mark.parametrize(
    ("field", "valid", "invalid"),
    [
        pytest.param("kid", "1", 1, id="key ID"),
        pytest.param("n", integer(2048, 256), integer(2047, 256), id="short modulus"),
        pytest.param("n", integer(4096, 512), integer(4097, 513), id="long modulus"),
        pytest.param("n", integer(2048, 257), integer(2048, 1024), id="padded modulus"),
        pytest.param("e", integer(32, 4), integer(33, 5), id="exponent"),
    ],
)
def test_each_field_of_the_encryption_key_is_validated(key_file, field, valid, invalid):
    verifier = AttestationVerifier([AttestationAuthority(AUTHORITY, key_file, "")], lambda: NOW)

    def verify(value):
        return verifier.verify(token(**{"x-ms-runtime": {"keys": [JWK | {field: value}]}}))

    assert verify(valid)
    with pytest.raises(KeyReleaseRefused):
        verify(invalid)
