"""JSON Web Keys as key material (RFC 7517, 7518; Azure's kty and crv)."""

from __future__ import annotations

import json
from typing import Any

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from joserfc.jwk import ECKey, OctKey, RSAKey

from hsm_pool.client import jwk
from hsm_pool.errors import InvalidField

CURVES = {"P-256": "P-256", "P-384": "P-384", "P-521": "P-521", "P-256K": "secp256k1"}


def fields(key: Any, **changes: Any) -> dict[str, Any]:
    return {**key.as_dict(private=True), **changes}


@pytest.mark.parametrize("suffix", ["", "-HSM"])
@pytest.mark.parametrize("curve", CURVES)
def test_an_ec_jwk_converts_to_the_same_key(curve: str, suffix: str) -> None:
    generated = ECKey.generate_key(CURVES[curve])
    found = jwk.material(fields(generated, kty=f"EC{suffix}", crv=curve, kid="ignored", key_ops=["sign"]))
    loaded = serialization.load_der_private_key(found["pkcs8_der"], None)
    assert isinstance(loaded, ec.EllipticCurvePrivateKey)
    assert generated.private_key
    assert loaded.private_numbers() == generated.private_key.private_numbers()


@pytest.mark.parametrize("kind", ["RSA", "RSA-HSM"])
def test_an_rsa_jwk_converts_to_the_same_key(kind: str) -> None:
    generated = RSAKey.generate_key(2048)
    found = jwk.material(json.dumps(fields(generated, kty=kind)).encode())
    loaded = serialization.load_der_private_key(found["pkcs8_der"], None)
    assert isinstance(loaded, rsa.RSAPrivateKey)
    assert generated.private_key
    assert loaded.private_numbers() == generated.private_key.private_numbers()


@pytest.mark.parametrize("kind", ["oct", "oct-HSM"])
def test_an_oct_jwk_converts_to_the_same_bytes(kind: str) -> None:
    generated = OctKey.generate_key(256)
    assert jwk.material(fields(generated, kty=kind)) == {"key_bytes": generated.raw_value}


JUNK: list[Any] = [
    *(b"", b"{}", b"[]", b"1", b"\xff", b"[" * 100_000, b'{"kty": "EC"}', b'{"kty": 1, "k": 2}'),
    {"kty": "oct"},
    {"kty": "oct", "k": 5},
    {"kty": "OKP", "crv": "Ed25519", "x": "AA", "d": "AA"},
    ECKey.generate_key("P-256").as_dict(private=False),
    RSAKey.generate_key(2048).as_dict(private=False),
    fields(ECKey.generate_key("P-256"), x="AA"),
    fields(ECKey.generate_key("P-256"), crv="P-999"),
    fields(RSAKey.generate_key(2048), n="AA"),
]
"""Some cases are generated on each run, so the test IDs are indexes."""


@pytest.mark.parametrize("junk", JUNK, ids=range(len(JUNK)))
def test_an_invalid_jwk_is_rejected_without_quoting_it(junk: Any) -> None:
    """G3, G8: one typed error, whatever is wrong."""
    with pytest.raises(InvalidField) as refused:
        jwk.material(junk)
    assert "JWK" in refused.value.message
    assert refused.value.__cause__ is None


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", ["n", "d", "p"])
def test_oversized_rsa_numbers_are_rejected_before_any_computation(name: str) -> None:
    """G8: recovering the primes of a modulus eight times the size took more than a minute."""
    generated = fields(RSAKey.generate_key(2048))
    with pytest.raises(InvalidField, match=f"{name} must be at most 512 bytes"):
        jwk.material({**generated, name: "_" * 2731})


def test_leading_zeros_do_not_count_toward_the_size_limit() -> None:
    generated = fields(RSAKey.generate_key(2048))
    assert jwk.material({**generated, "e": "A" * 4000 + "AQAB"}) == jwk.material(generated)
