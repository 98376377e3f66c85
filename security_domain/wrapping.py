"""Encryption primitives of the security domain.

This module encrypts shares to officers as JWEs, encrypts the file's payload under a single-use key, and
derives keys from the root secret.
"""

from __future__ import annotations

import os
from typing import Any

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes, hpke
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from joserfc import jwe
from joserfc.errors import JoseError
from joserfc.jwa import JWEAlgModel, JWEKeyEncryption
from joserfc.jwk import RSAKey

from security_domain.encoding import bind
from security_domain.errors import InvalidFile, InvalidShare
from security_domain.private_key import OAEP, PrivateKey, decrypt_oaep
from security_domain.secret import Secret

ALGORITHMS = ["RSA-OAEP-256", "A256GCM"]
"""The only JWE algorithms that are ever accepted (RFC 7518)."""

SUITE = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
"""HPKE suite (RFC 9180)."""

JWE_CHARACTERS_MAX = 4096


class Registry(jwe.JWERegistry):
    """Raises joserfc's limit on the encrypted key's size, which is too small for RSA above 6144 bits."""

    max_encrypted_key_length = 1366
    """The encoded length of a key that is encrypted with RSA-8192."""


class _KeyEncryption(JWEKeyEncryption):
    """RSA-OAEP-256 for any PrivateKey. joserfc's own implementation needs the key in memory."""

    name = "RSA-OAEP-256"

    def __init__(self, key: PrivateKey) -> None:
        self._key = key

    def encrypt_cek(self, cek: bytes, recipient: jwe.Recipient[Any]) -> bytes:  # noqa: ARG002
        return self._key.public_key().encrypt(cek, OAEP)

    def decrypt_cek(self, recipient: jwe.Recipient[Any]) -> bytes:
        return decrypt_oaep(self._key, recipient.encrypted_key or b"")


class _KeyRegistry(Registry):
    def __init__(self, key: PrivateKey, encryption: str) -> None:
        super().__init__(algorithms=[_KeyEncryption.name, encryption])
        self._algorithm = _KeyEncryption(key)

    def get_alg(self, name: str) -> JWEAlgModel:
        super().get_alg(name)  # rejects every other algorithm
        return self._algorithm


def decrypt_jwe(key: PrivateKey, token: str, encryption: str) -> jwe.CompactEncryption:
    """Decrypt a compact JWE whose ``alg`` must be RSA-OAEP-256, and whose ``enc`` must be ``encryption``."""
    return jwe.decrypt_compact(
        token, RSAKey.import_key(key.public_key()), registry=_KeyRegistry(key, encryption)
    )


_REGISTRY = Registry(algorithms=ALGORITHMS)
_NONCE_BYTES = 12


class OneTimeKey:
    """A random AES-256-GCM key that can be used for only one encryption, so a nonce can never be reused."""

    def __init__(self) -> None:
        self.key = Secret(os.urandom(32))
        self._used = False

    def seal(self, plaintext: bytes, additional_data: bytes) -> bytes:
        """Return nonce || ciphertext || tag, or raise RuntimeError if the key was already used."""
        if self._used:
            raise RuntimeError("a one-time wrapping key must not be used twice")
        self._used = True
        nonce = os.urandom(_NONCE_BYTES)
        return nonce + AESGCM(self.key.reveal()).encrypt(nonce, plaintext, additional_data)


def open_payload(key: Secret, sealed: bytes, additional_data: bytes) -> bytes:
    """Reverse :meth:`OneTimeKey.seal`. Raise InvalidFile if the file was changed or the key is wrong."""
    try:
        return AESGCM(key.reveal()).decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], additional_data)
    except (InvalidTag, ValueError):
        raise InvalidFile("the payload cannot be decrypted: the file was changed") from None


def wrap_to_officer(public_key: rsa.RSAPublicKey, thumbprint: str, plaintext: bytes) -> str:
    """Encrypt data to an officer's RSA key as a compact JWE (RFC 7516)."""
    header = _jwe_header(thumbprint)
    return jwe.encrypt_compact(header, plaintext, RSAKey.import_key(public_key), registry=_REGISTRY)


def unwrap_by_officer(private_key: PrivateKey, thumbprint: str, token: str) -> bytes:
    """Decrypt a compact JWE. Raise InvalidShare if it is for another key or was changed."""
    if len(token) > JWE_CHARACTERS_MAX:
        raise InvalidShare(f"a wrapped share must be at most {JWE_CHARACTERS_MAX} characters")
    try:
        decrypted = decrypt_jwe(private_key, token, "A256GCM")
    except (JoseError, ValueError, TypeError):  # TypeError: the header has the wrong JSON types
        raise InvalidShare("the wrapped share cannot be decrypted with this key") from None
    if decrypted.headers() != _jwe_header(thumbprint) or decrypted.plaintext is None:
        raise InvalidShare("the wrapped share belongs to another officer")
    return decrypted.plaintext


def _jwe_header(thumbprint: str) -> dict[str, Any]:
    return {"alg": "RSA-OAEP-256", "enc": "A256GCM", "kid": thumbprint}


class DerivedKeys:
    """The keys derived from the security domain's root secret with HKDF-SHA256 (RFC 5869)."""

    def __init__(self, root: Secret, pool_id: str, generation: int) -> None:
        def derive(label: str, length: int = 32) -> bytes:
            info = bind(f"mhsm-sd/{label}/v1", pool_id, generation)
            return HKDF(hashes.SHA256(), length, salt=pool_id.encode(), info=info).derive(root.reveal())

        self.recovery = X25519PrivateKey.from_private_bytes(derive("recovery"))
        self.backup = X25519PrivateKey.from_private_bytes(derive("backup"))
        self.check_value = derive("check-value", 16)
