"""Cryptographic operations, as pure functions of a parsed key, an algorithm and the input bytes."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass

from cryptography.exceptions import InvalidSignature as LibraryInvalidSignature
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes, hmac, keywrap
from cryptography.hazmat.primitives import padding as block_padding
from cryptography.hazmat.primitives.asymmetric import ec, padding, utils
from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.ciphers.modes import CBC
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from hsm_pool import limits
from hsm_pool.common.keys.algorithms import Algorithm, Scheme
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import (
    AlgorithmNotSupported,
    DigestLength,
    InvalidField,
    PayloadTooLarge,
)
from hsm_pool.partition.crypto.decryption_errors import Input, exactly, failure
from hsm_pool.partition.crypto.loaded_keys import ECKey, LoadedKey, MLDSAKey, MLKEMKey, OctKey, RSAKey

GCM_NONCE_BYTES = 12
GCM_TAG_BYTES = 16
AES_BLOCK_BYTES = 16
ML_DSA_CONTEXT_BYTES_MAX = 255
_PKCS1V15_BYTES = 11
"""The minimum length of PKCS #1 v1.5 padding."""

_ECDSA = {
    kind.digest_size: ec.ECDSA(utils.Prehashed(kind))
    for kind in (hashes.SHA256(), hashes.SHA384(), hashes.SHA512())
}
"""ECDSA objects by digest length. They are reused because creating one takes almost as long as signing."""
_RSA_SIGNATURES = frozenset({Scheme.RSA_PKCS1V15, Scheme.RSA_PSS, Scheme.RSA_NO_DIGEST_INFO})
_RSA_ENCRYPTIONS = frozenset({Scheme.RSA_OAEP, Scheme.RSA_PKCS1V15_ENCRYPTION})
_CBC = frozenset({Scheme.AES_CBC, Scheme.AES_CBC_PADDED})
_KEY_WRAPS = frozenset({Scheme.AES_KW, Scheme.AES_KW_PADDED})

_ENCAPSULATED_BYTES = {9_472: 1088, 12_544: 1568}
"""Ciphertext lengths of ML-KEM-768 and ML-KEM-1024 (FIPS 203, table 3), by key size in bits."""

KEM_OTHER_INFO = bytes.fromhex("3010300b060960864801650304012d020120")
"""CMSORIforKEMOtherInfo (RFC 9629, section 5) as DER: aes256-wrap, a 32-byte key, no ukm."""


class InvalidSignature(Exception):
    """The signature is not valid for this key and digest."""


@dataclass(frozen=True, slots=True)
class EncryptedData:
    """A ciphertext with its IV and tag. The IV is empty for RSA, and only GCM has a tag."""

    ciphertext: bytes
    initialization_vector: bytes = b""
    authentication_tag: bytes = b""


def sign(key: LoadedKey, algorithm: Algorithm, digest: bytes) -> bytes:
    """Sign a digest. For ML-DSA, ``digest`` is the message representative mu (FIPS 204, 6.2).

    ECDSA signatures are r || s, each as long as the field (IEEE P1363).

    Raises:
        DigestLength: The digest length does not match the algorithm's hash or, for RSNULL, the modulus.
        AlgorithmNotSupported: The algorithm does not support this operation or key type.
    """
    if algorithm.scheme is Scheme.ECDSA and isinstance(key, ECKey):
        _checked_hash(algorithm, digest)
        ecdsa = _ECDSA[algorithm.digest_bytes]
        r, s = utils.decode_dss_signature(key.private.sign(digest, ecdsa))
        width = (key.private.key_size + 7) // 8
        return r.to_bytes(width, "big") + s.to_bytes(width, "big")
    if algorithm.scheme in _RSA_SIGNATURES and isinstance(key, RSAKey):
        kind = _rsa_digest(key, algorithm, digest)
        return key.private.sign(digest, _signature_padding(algorithm), kind)
    if algorithm.scheme is Scheme.ML_DSA and isinstance(key, MLDSAKey):
        _checked_hash(algorithm, digest)
        _require_external_mu(key)
        return key.private.sign_mu(digest)
    if algorithm.scheme is Scheme.HMAC and isinstance(key, OctKey):
        _checked_hash(algorithm, digest)
        return authentication_code(key.raw, algorithm, digest)
    raise _unsupported(algorithm)


def verify(key: LoadedKey, algorithm: Algorithm, digest: bytes, signature: bytes) -> None:
    """Verify a signature over a digest.

    Raises:
        InvalidSignature: The signature is invalid for any reason.
        DigestLength: The digest length does not match the algorithm's hash or, for RSNULL, the modulus.
        AlgorithmNotSupported: The algorithm does not support this operation or key type.
    """
    try:
        if algorithm.scheme is Scheme.ECDSA and isinstance(key, ECKey):
            ecdsa = _ECDSA[_checked_hash(algorithm, digest).digest_size]
            width = (key.public.key_size + 7) // 8
            if len(signature) != 2 * width:
                raise InvalidSignature
            r = int.from_bytes(signature[:width], "big")
            s = int.from_bytes(signature[width:], "big")
            key.public.verify(utils.encode_dss_signature(r, s), digest, ecdsa)
        elif algorithm.scheme in _RSA_SIGNATURES and isinstance(key, RSAKey):
            kind = _rsa_digest(key, algorithm, digest)
            if len(signature) != key.public.key_size // 8:  # RFC 8017, 8.1.2; OpenSSL accepts shorter ones
                raise InvalidSignature
            # The library takes NoDigestInfo here, too; only its annotation does not say so.
            key.public.verify(signature, digest, _signature_padding(algorithm), kind)  # type: ignore[arg-type]
        elif algorithm.scheme is Scheme.ML_DSA and isinstance(key, MLDSAKey):
            _checked_hash(algorithm, digest)
            _require_external_mu(key)
            key.public.verify_mu(signature, digest)
        elif algorithm.scheme is Scheme.HMAC and isinstance(key, OctKey):
            _checked_hash(algorithm, digest)
            verify_authentication_code(key.raw, algorithm, digest, signature)
        else:
            raise _unsupported(algorithm)
    except (LibraryInvalidSignature, ValueError):
        raise InvalidSignature from None


def sign_message(key: LoadedKey, algorithm: Algorithm, message: bytes, context: bytes) -> bytes:
    """Sign a whole message with pure ML-DSA (FIPS 204, 5.2).

    Raises:
        AlgorithmNotSupported: The algorithm is not ML-DSA.
        InvalidField: The context is too long.
    """
    return _message_key(key, algorithm, context).private.sign(message, context)


def verify_message(
    key: LoadedKey, algorithm: Algorithm, message: bytes, context: bytes, signature: bytes
) -> None:
    """Verify a signature of :func:`sign_message`. Raise its errors, or InvalidSignature."""
    public = _message_key(key, algorithm, context).public
    try:
        public.verify(signature, message, context)
    except (LibraryInvalidSignature, ValueError):
        raise InvalidSignature from None


def _message_key(key: LoadedKey, algorithm: Algorithm, context: bytes) -> MLDSAKey:
    if algorithm.scheme is not Scheme.ML_DSA or not isinstance(key, MLDSAKey):
        raise _unsupported(algorithm)
    if len(context) > ML_DSA_CONTEXT_BYTES_MAX:
        raise InvalidField(f"context must have at most {ML_DSA_CONTEXT_BYTES_MAX} bytes", field="context")
    return key


def authentication_code(raw: SecretBytes, algorithm: Algorithm, message: bytes) -> bytes:
    """Return the untruncated HMAC of a message of any length."""
    return _hmac(raw, algorithm, message).finalize()


def verify_authentication_code(raw: SecretBytes, algorithm: Algorithm, message: bytes, code: bytes) -> None:
    """Compare an HMAC in constant time.

    Raises:
        InvalidSignature: The HMAC is wrong or truncated.
    """
    try:
        _hmac(raw, algorithm, message).verify(code)
    except LibraryInvalidSignature:
        raise InvalidSignature from None


def encrypt(
    key: LoadedKey,
    algorithm: Algorithm,
    plaintext: bytes,
    additional_data: bytes = b"",
    initialization_vector: bytes = b"",
) -> EncryptedData:
    """Encrypt a plaintext. The IV is generated here, unless the caller supplies a 16-byte IV for CBC.

    CBC without PKCS #7 pads with zeros to the block size, and decryption keeps the zeros, as in Azure.

    Raises:
        PayloadTooLarge: The plaintext or the additional data is too large.
        InvalidField: Additional data is given without GCM, an IV is given without CBC or has the wrong
            length, or the plaintext is empty with zero-padded CBC.
        AlgorithmNotSupported: The algorithm does not support this operation or key type.
    """
    _check_payload("plaintext", plaintext, additional_data)
    if algorithm.scheme in _CBC and isinstance(key, OctKey):
        _check_absent(algorithm, additional_data, "additional_data")
        iv = initialization_vector or os.urandom(AES_BLOCK_BYTES)
        if len(iv) != AES_BLOCK_BYTES:
            raise InvalidField(
                f"the IV for CBC must be 16 bytes, got {len(iv)}", field="initialization_vector"
            )
        return EncryptedData(_cbc_encrypt(key, algorithm, iv, plaintext), iv)
    if algorithm.scheme in _RSA_ENCRYPTIONS and isinstance(key, RSAKey):
        _check_absent(algorithm, additional_data, "additional_data")
        _check_absent(algorithm, initialization_vector, "initialization_vector")
        return EncryptedData(_rsa_encrypt(key, algorithm, plaintext, "plaintext"))
    if algorithm.scheme is Scheme.AES_GCM and isinstance(key, OctKey):
        _check_absent(algorithm, initialization_vector, "initialization_vector")
        nonce = os.urandom(GCM_NONCE_BYTES)
        return _gcm_encrypt(key, nonce, plaintext, additional_data)
    raise _unsupported(algorithm)


def encrypt_with_iv(
    key: LoadedKey, algorithm: Algorithm, plaintext: bytes, additional_data: bytes, iv: bytes
) -> EncryptedData:
    """Encrypt with AES-GCM and the caller's IV, which the caller must never reuse with this key.

    Raises:
        PayloadTooLarge: The plaintext or the additional data is too large.
        InvalidField: The IV is too short or too long.
        AlgorithmNotSupported: The algorithm is not AES-GCM.
    """
    _check_payload("plaintext", plaintext, additional_data)
    if algorithm.scheme is not Scheme.AES_GCM or not isinstance(key, OctKey):
        raise _unsupported(algorithm)
    if len(iv) not in limits.GCM_CALLER_IV_BYTES:
        lengths = f"{limits.GCM_CALLER_IV_BYTES[0]} to {limits.GCM_CALLER_IV_BYTES[-1]}"
        raise InvalidField(f"a GCM IV must be {lengths} bytes long", field="initialization_vector")
    return _gcm_encrypt(key, iv, plaintext, additional_data)


def decrypt_with_iv(
    key: LoadedKey, algorithm: Algorithm, data: EncryptedData, additional_data: bytes
) -> bytes:
    """Decrypt what :func:`encrypt_with_iv` encrypted.

    Raises:
        DecryptionFailed: Decryption failed. Only a malformed input is named as the cause.
        PayloadTooLarge: The ciphertext or the additional data is too large.
        AlgorithmNotSupported: The algorithm is not AES-GCM.
    """
    _check_payload("ciphertext", data.ciphertext, additional_data)
    if algorithm.scheme is not Scheme.AES_GCM or not isinstance(key, OctKey):
        raise _unsupported(algorithm)
    return _gcm_decrypt(key, algorithm, data, additional_data, limits.GCM_CALLER_IV_BYTES)


def _gcm_decrypt(
    key: OctKey, algorithm: Algorithm, data: EncryptedData, additional_data: bytes, iv_lengths: range
) -> bytes:
    iv = data.initialization_vector
    tag = data.authentication_tag
    if len(iv) in iv_lengths and len(tag) == GCM_TAG_BYTES:
        with suppress(InvalidTag):
            return key.gcm.decrypt(iv, data.ciphertext + tag, additional_data)
    raise failure(
        algorithm.name,
        Input("ciphertext", data.ciphertext, range(limits.PAYLOAD_BYTES_MAX + 1)),
        Input("IV", iv, iv_lengths),
        Input("authentication tag", tag, exactly(GCM_TAG_BYTES)),
    )


def _gcm_encrypt(key: OctKey, nonce: bytes, plaintext: bytes, additional_data: bytes) -> EncryptedData:
    sealed = key.gcm.encrypt(nonce, plaintext, additional_data)
    return EncryptedData(sealed[:-GCM_TAG_BYTES], nonce, sealed[-GCM_TAG_BYTES:])


def decrypt(key: LoadedKey, algorithm: Algorithm, data: EncryptedData, additional_data: bytes = b"") -> bytes:
    """Decrypt a ciphertext produced by :func:`encrypt`.

    Only GCM detects a modified ciphertext. CBC without padding returns the decrypted bytes unchecked. CBCPAD
    fails on invalid padding and so acts as a padding oracle, unless the caller authenticates the ciphertext
    first. RSA1_5 does not fail on invalid padding: it returns pseudorandom bytes derived from the key and the
    ciphertext (implicit rejection).

    Raises:
        DecryptionFailed: Decryption failed. Only a malformed input is named as the cause.
        PayloadTooLarge: The ciphertext or the additional data is too large.
        InvalidField: Additional data or a tag is given for an algorithm other than GCM.
        AlgorithmNotSupported: The algorithm does not support this operation or key type.
    """
    block = AES_BLOCK_BYTES if algorithm.scheme is Scheme.AES_CBC_PADDED else 0
    _check_payload("ciphertext", data.ciphertext, additional_data, block)
    if algorithm.scheme in _RSA_ENCRYPTIONS and isinstance(key, RSAKey):
        _check_absent(algorithm, additional_data, "additional_data")
        return _rsa_decrypt(key, algorithm, data.ciphertext, "ciphertext")
    if algorithm.scheme in _CBC and isinstance(key, OctKey):
        _check_absent(algorithm, additional_data, "additional_data")
        _check_absent(algorithm, data.authentication_tag, "authentication_tag")
        with suppress(ValueError):
            if data.ciphertext:
                return _cbc_decrypt(key, algorithm, data)
        lengths = range(AES_BLOCK_BYTES, limits.PAYLOAD_BYTES_MAX + block + 1, AES_BLOCK_BYTES)
        iv = Input("IV", data.initialization_vector, exactly(AES_BLOCK_BYTES))
        raise failure(algorithm.name, Input("ciphertext", data.ciphertext, lengths), iv)
    if algorithm.scheme is Scheme.AES_GCM and isinstance(key, OctKey):
        return _gcm_decrypt(key, algorithm, data, additional_data, exactly(GCM_NONCE_BYTES))
    raise _unsupported(algorithm)


def wrap_key(key: LoadedKey, algorithm: Algorithm, target: bytes) -> bytes:
    """Wrap the key material ``target`` with ``key``.

    Raises:
        PayloadTooLarge: The key to wrap is too large.
        InvalidField: The key to wrap has an invalid length. RFC 3394 requires at least 16 bytes and a
            multiple of 8; RFC 5649 requires at least one byte.
        AlgorithmNotSupported: The algorithm does not support this operation or key type.
    """
    if algorithm.scheme in _RSA_ENCRYPTIONS and isinstance(key, RSAKey):
        return _rsa_encrypt(key, algorithm, target, "keys")
    if algorithm.scheme in _KEY_WRAPS and isinstance(key, OctKey):
        if algorithm.scheme is Scheme.AES_KW_PADDED:
            _check_wrappable(target)
            if not target:
                raise InvalidField("the key to wrap must not be empty", field="keys")
            return keywrap.aes_key_wrap_with_padding(key.raw.reveal(), target)
        return _aes_key_wrap(key.raw, target)
    if algorithm.scheme is Scheme.ML_KEM_WRAP and isinstance(key, MLKEMKey):
        shared_secret, encapsulated = key.public.encapsulate()
        return encapsulated + _aes_key_wrap(kem_key_encryption_key(SecretBytes(shared_secret)), target)
    raise _unsupported(algorithm)


def unwrap_key(key: LoadedKey, algorithm: Algorithm, wrapped: bytes) -> bytes:
    """Decrypt the wrapped key ``wrapped`` with ``key``, and return its key material.

    RSA1_5 does not fail on invalid padding, but returns pseudorandom bytes; see :func:`decrypt`.

    ML-KEM decapsulation also never fails for an input of the right length: an invalid input gives a wrong
    shared secret. The error is detected in the next step, when AES key unwrap fails its integrity check.

    Raises:
        DecryptionFailed: Unwrapping failed. Only a malformed input is named as the cause.
        AlgorithmNotSupported: The algorithm does not support this operation or key type.
    """
    if algorithm.scheme in _RSA_ENCRYPTIONS and isinstance(key, RSAKey):
        return _rsa_decrypt(key, algorithm, wrapped, "wrapped key")
    if algorithm.scheme in _KEY_WRAPS and isinstance(key, OctKey):
        return _aes_key_unwrap(key, algorithm, wrapped, 0)
    if algorithm.scheme is Scheme.ML_KEM_WRAP and isinstance(key, MLKEMKey):
        return _aes_key_unwrap(key, algorithm, wrapped, _ENCAPSULATED_BYTES[algorithm.size_bits])
    raise _unsupported(algorithm)


def kem_key_encryption_key(
    shared_secret: SecretBytes, other_info: bytes = KEM_OTHER_INFO, length_bytes: int = 32
) -> SecretBytes:
    """Derive the AES wrapping key from an ML-KEM shared secret.

    The derivation is HKDF-SHA-256 without a salt, as RFC 9936 specifies for CMS.
    """
    return SecretBytes(HKDF(hashes.SHA256(), length_bytes, None, other_info).derive(shared_secret.reveal()))


def _aes_key_unwrap(key: OctKey | MLKEMKey, algorithm: Algorithm, wrapped: bytes, offset: int) -> bytes:
    """Unwrap the bytes from ``offset`` on. For ML-KEM, those before it encapsulate the AES key."""
    padded = algorithm.scheme is Scheme.AES_KW_PADDED
    shortest = offset + (16 if padded else 24)
    longest = offset + limits.WRAPPED_KEY_BYTES_MAX + 8
    lengths = range(shortest, longest + 1, 8)
    if len(wrapped) in lengths:
        with suppress(keywrap.InvalidUnwrap, ValueError):
            if isinstance(key, MLKEMKey):
                aes_key = kem_key_encryption_key(SecretBytes(key.private.decapsulate(wrapped[:offset])))
            else:
                aes_key = key.raw
            unwrap = keywrap.aes_key_unwrap_with_padding if padded else keywrap.aes_key_unwrap
            return unwrap(aes_key.reveal(), wrapped[offset:])
    raise failure(algorithm.name, Input("wrapped key", wrapped, lengths))


def _check_wrappable(target: bytes) -> None:
    if len(target) > limits.WRAPPED_KEY_BYTES_MAX:
        text = f"the key to wrap must be at most {limits.WRAPPED_KEY_BYTES_MAX} bytes"
        raise PayloadTooLarge(text, field="keys")


def _aes_key_wrap(key: SecretBytes, target: bytes) -> bytes:
    _check_wrappable(target)
    if len(target) < 16 or len(target) % 8:
        raise InvalidField(
            "the length of the key to wrap must be at least 16 bytes and a multiple of 8", field="keys"
        )
    return keywrap.aes_key_wrap(key.reveal(), target)


def _signature_padding(algorithm: Algorithm) -> padding.PKCS1v15 | padding.PSS:
    if algorithm.scheme is Scheme.RSA_PSS:
        assert algorithm.hash
        return padding.PSS(padding.MGF1(algorithm.hash), algorithm.digest_bytes)
    return padding.PKCS1v15()


def _rsa_digest(key: RSAKey, algorithm: Algorithm, digest: bytes) -> utils.Prehashed | utils.NoDigestInfo:
    if algorithm.scheme is not Scheme.RSA_NO_DIGEST_INFO:
        return utils.Prehashed(_checked_hash(algorithm, digest))
    allowed = key.public.key_size // 8 - _PKCS1V15_BYTES
    if not 1 <= len(digest) <= allowed:
        raise DigestLength(
            f"the input to {algorithm.name} must be 1 to {allowed} bytes for this key, got {len(digest)}",
            field="digests",
        )
    return utils.NoDigestInfo()


def _encryption_padding(algorithm: Algorithm) -> padding.PKCS1v15 | padding.OAEP:
    if algorithm.scheme is Scheme.RSA_PKCS1V15_ENCRYPTION:
        return padding.PKCS1v15()
    assert algorithm.hash
    return padding.OAEP(padding.MGF1(algorithm.hash), algorithm.hash, None)


def _rsa_encrypt(key: RSAKey, algorithm: Algorithm, plaintext: bytes, field: str) -> bytes:
    added = _PKCS1V15_BYTES if algorithm.hash is None else 2 * algorithm.digest_bytes + 2
    allowed = key.public.key_size // 8 - added
    if len(plaintext) > allowed:
        raise PayloadTooLarge(
            f"the input to {algorithm.name} must be at most {allowed} bytes for this key", field=field
        )
    return key.public.encrypt(plaintext, _encryption_padding(algorithm))


def _rsa_decrypt(key: RSAKey, algorithm: Algorithm, ciphertext: bytes, name: str) -> bytes:
    with suppress(ValueError):
        return key.private.decrypt(ciphertext, _encryption_padding(algorithm))
    bits = key.public.key_size
    raise failure(f"{algorithm.name} with a {bits}-bit key", Input(name, ciphertext, exactly(bits // 8)))


def _cbc_encrypt(key: OctKey, algorithm: Algorithm, iv: bytes, plaintext: bytes) -> bytes:
    if algorithm.scheme is Scheme.AES_CBC_PADDED:
        padder = block_padding.PKCS7(8 * AES_BLOCK_BYTES).padder()
        padded = padder.update(plaintext) + padder.finalize()
    else:
        if not plaintext:
            raise InvalidField(f"the plaintext must not be empty for {algorithm.name}", field="items")
        padded = plaintext + bytes(-len(plaintext) % AES_BLOCK_BYTES)
    encryptor = Cipher(AES(key.raw.reveal()), CBC(iv)).encryptor()
    return encryptor.update(padded) + encryptor.finalize()


def _cbc_decrypt(key: OctKey, algorithm: Algorithm, data: EncryptedData) -> bytes:
    decryptor = Cipher(AES(key.raw.reveal()), CBC(data.initialization_vector)).decryptor()
    padded = decryptor.update(data.ciphertext) + decryptor.finalize()
    if algorithm.scheme is Scheme.AES_CBC:
        return padded
    unpadder = block_padding.PKCS7(8 * AES_BLOCK_BYTES).unpadder()
    return unpadder.update(padded) + unpadder.finalize()


def _hmac(raw: SecretBytes, algorithm: Algorithm, message: bytes) -> hmac.HMAC:
    assert algorithm.hash
    code = hmac.HMAC(raw.reveal(), algorithm.hash)
    code.update(message)
    return code


def _checked_hash(algorithm: Algorithm, digest: bytes) -> hashes.HashAlgorithm:
    assert algorithm.hash
    if len(digest) != algorithm.digest_bytes:
        raise DigestLength(
            f"the digest for {algorithm.name} must be {algorithm.digest_bytes} bytes, got {len(digest)}",
            field="digests",
        )
    return algorithm.hash


def _check_payload(field: str, payload: bytes, additional_data: bytes, added_bytes: int = 0) -> None:
    allowed = limits.PAYLOAD_BYTES_MAX
    for name, size in ((field, len(payload) - added_bytes), ("additional_data", len(additional_data))):
        if size > allowed:
            raise PayloadTooLarge(f"{name} must be at most {allowed} bytes", field=name)


def _check_absent(algorithm: Algorithm, value: bytes, field: str) -> None:
    if value:
        raise InvalidField(f"{field.replace('_', ' ')} must not be set for {algorithm.name}", field=field)


def _require_external_mu(key: MLDSAKey) -> None:
    if not hasattr(key.public, "verify_mu"):
        raise AlgorithmNotSupported(
            "ML-DSA signatures require cryptography 49 or newer: upgrade it and restart the pool",
            field="algorithm",
        )


def _unsupported(algorithm: Algorithm) -> AlgorithmNotSupported:
    return AlgorithmNotSupported(
        f"{algorithm.name} is not supported for this key and operation", field="algorithm"
    )
