"""Wraps keys to an RSA key for import and release: CKM_RSA_AES_KEY_WRAP and its variants.

The mechanism is defined in PKCS #11 v3.0, section 2.1.21. A one-time AES key is encrypted with RSAES-OAEP,
and the target key is wrapped with that AES key using AES key wrap with padding (RFC 5649). The variants use
other hashes for OAEP, and their names come from Azure Key Vault.
"""

from __future__ import annotations

import os

from cryptography.hazmat.primitives import hashes, keywrap
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from hsm_pool import limits
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import AlgorithmNotSupported
from hsm_pool.partition.crypto.decryption_errors import Input, failure

CKM_RSA_AES_KEY_WRAP = "CKM_RSA_AES_KEY_WRAP"
_HASHES: dict[str, hashes.HashAlgorithm] = {
    CKM_RSA_AES_KEY_WRAP: hashes.SHA1(),  # noqa: S303 - required by PKCS #11 and Azure
    "RSA_AES_KEY_WRAP_256": hashes.SHA256(),
    "RSA_AES_KEY_WRAP_384": hashes.SHA384(),
}
ENCRYPTION_ALGORITHMS = tuple(_HASHES)
"""The algorithms that can wrap a released key."""

_AES_KEY_BYTES = 32


def check_encryption_algorithm(name: str) -> None:
    if name not in _HASHES:
        raise AlgorithmNotSupported(
            f"the encryption algorithm for key release must be one of {', '.join(_HASHES)}",
            field="encryption_algorithm",
        )


def wrap(algorithm: str, target: rsa.RSAPublicKey, material: SecretBytes) -> bytes:
    """Wrap key material to an RSA key. The result is the encrypted AES key, then the wrapped material."""
    one_time = os.urandom(_AES_KEY_BYTES)
    to_target = target.encrypt(one_time, _padding(algorithm))
    return to_target + keywrap.aes_key_wrap_with_padding(one_time, material.reveal())


def encrypt(target: rsa.RSAPublicKey, material: SecretBytes) -> bytes:
    """Encrypt a symmetric key to an RSA key with RSA-OAEP-256 alone, as Azure's secure unwrap does."""
    return target.encrypt(material.reveal(), _padding("RSA_AES_KEY_WRAP_256"))


def unwrap(private: rsa.RSAPrivateKey, wrapped: bytes) -> SecretBytes:
    """Return key material that was wrapped to an RSA key with CKM_RSA_AES_KEY_WRAP.

    Raises:
        DecryptionFailed: Unwrapping failed. Only a malformed input is named as the cause.
    """
    size = private.key_size // 8
    try:
        one_time = private.decrypt(wrapped[:size], _padding(CKM_RSA_AES_KEY_WRAP))
        return SecretBytes(keywrap.aes_key_unwrap_with_padding(one_time, wrapped[size:]))
    except (keywrap.InvalidUnwrap, ValueError):
        lengths = range(size + 16, limits.IMPORT_BYTES_MAX + 1, 8)
        raise failure(CKM_RSA_AES_KEY_WRAP, Input("ciphertext", wrapped, lengths)) from None


def _padding(algorithm: str) -> padding.OAEP:
    return padding.OAEP(padding.MGF1(_HASHES[algorithm]), _HASHES[algorithm], None)
