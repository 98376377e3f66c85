"""An attestation authority, its claims about an environment, and matching policies and keys."""

from __future__ import annotations

import json
from typing import Any

from cryptography.hazmat.primitives import hashes, keywrap
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from joserfc import jwt
from joserfc.jwk import ECKey

from hsm_pool.partition.core.model import KeyReleasePolicy, ObjectVersion
from hsm_pool.partition.core.objects import lifecycle
from security_domain.encoding import encode
from tests.support.core_commands import oid
from tests.support.states import MutableState

AUTHORITY = "https://attest.example"
NOW = 1_800_000_000.0


def policy(claim: str = "tee", value: Any = "good", *, immutable: bool = False) -> KeyReleasePolicy:
    conditions = [{"claim": claim, "equals": value}]
    document = {"version": "1.0.0", "anyOf": [{"authority": AUTHORITY, "allOf": conditions}]}
    return KeyReleasePolicy(json.dumps(document).encode(), immutable)


def newest(state: MutableState, key_id: str = "a") -> ObjectVersion:
    return lifecycle.version_of(state, lifecycle.active_object(state, oid(key_id)))


SIGNER = ECKey.generate_key("P-256", {"kid": "signer"})
ENVIRONMENT = rsa.generate_private_key(65_537, 2048)
PUBLIC = ENVIRONMENT.public_key().public_numbers()
JWK: dict[str, Any] = {
    "kty": "RSA",
    "kid": "mine",
    "use": "enc",
    "n": encode(PUBLIC.n.to_bytes(256, "big")),
    "e": "AQAB",
}
CLAIMS: dict[str, Any] = {
    "iss": AUTHORITY,
    "iat": NOW,
    "exp": NOW + 600,
    "tee": "good",
    "x-ms-runtime": {"keys": [JWK]},
}


def token(key: Any = SIGNER, algorithm: str = "ES256", key_id: str = "signer", **claims: Any) -> str:
    present = {name: value for name, value in {**CLAIMS, **claims}.items() if value is not None}
    return jwt.encode({"alg": algorithm, "kid": key_id}, present, key, algorithms=[algorithm])


HASHES = {
    "CKM_RSA_AES_KEY_WRAP": hashes.SHA1(),  # noqa: S303 - what the name says
    "RSA_AES_KEY_WRAP_256": hashes.SHA256(),
    "RSA_AES_KEY_WRAP_384": hashes.SHA384(),
}


def unwrap_released_key(algorithm: str, private: rsa.RSAPrivateKey, wrapped: bytes) -> bytes:
    """Unwrap a key as specified in PKCS #11 v3.0, 2.1.21, without any of the product's code."""
    size, hashed = private.key_size // 8, HASHES[algorithm]
    one_time = private.decrypt(wrapped[:size], padding.OAEP(padding.MGF1(hashed), hashed, None))
    assert len(one_time) == 32
    return keywrap.aes_key_unwrap_with_padding(one_time, wrapped[size:])
