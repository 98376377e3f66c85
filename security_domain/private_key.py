"""The operations that this library needs from an officer's RSA key, which may stay on a hardware token."""

from __future__ import annotations

from typing import Protocol

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa

OAEP = padding.OAEP(padding.MGF1(hashes.SHA256()), hashes.SHA256(), None)
PSS = padding.PSS(padding.MGF1(hashes.SHA256()), hashes.SHA256.digest_size)


class ExternalKey(Protocol):
    """A key outside this process. Its methods raise KeyUnavailable if the device fails."""

    def public_key(self) -> rsa.RSAPublicKey: ...

    def decrypt_oaep(self, ciphertext: bytes) -> bytes:
        """Decrypt with the parameters of :data:`OAEP`. Raise ValueError for an invalid ciphertext."""

    def sign_pss(self, message: bytes) -> bytes:
        """Sign with SHA-256 and the parameters of :data:`PSS`."""


PrivateKey = rsa.RSAPrivateKey | ExternalKey


def decrypt_oaep(key: PrivateKey, ciphertext: bytes) -> bytes:
    if isinstance(key, rsa.RSAPrivateKey):
        return key.decrypt(ciphertext, OAEP)
    return key.decrypt_oaep(ciphertext)


def sign_pss(key: PrivateKey, message: bytes) -> bytes:
    if isinstance(key, rsa.RSAPrivateKey):
        return key.sign(message, PSS, hashes.SHA256())
    return key.sign_pss(message)
