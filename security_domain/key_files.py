"""Reads private and public key files: PKCS #8, PKCS #1, SEC 1 and OpenSSH, as PEM or DER."""

from __future__ import annotations

import base64
import struct
from collections.abc import Callable
from itertools import islice

from asn1crypto import keys
from cryptography.exceptions import InternalError, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes, PublicKeyTypes

from security_domain import certificates, der, key_derivation, key_loading, password_encryption, pem
from security_domain.errors import UnreadableFile, WrongPassword
from security_domain.password_encryption import Password

FILE_BYTES_MAX = 64 * 1024
"""The maximum size of a key file. It allows for a key bundled with certificates, even in UTF-16."""
_OPENSSH = "OPENSSH PRIVATE KEY"
_OPENSSH_MAGIC = b"openssh-key-v1\0"
_INTEGER = b"\x02"
_ENCRYPTED_PKCS8 = (b"\x30\x04", b"\x30\x24")
"""The tags in an EncryptedPrivateKeyInfo: an algorithm, then an OCTET STRING in DER or BER."""


def private_key(content: bytes, ask_passphrase: Callable[[], bytes] | None = None) -> PrivateKeyTypes:
    """Return the private key in a file, ignoring any other content.

    ``ask_passphrase`` is called once, and only if the key is encrypted. Without it, such a key is rejected.

    Raises:
        UnreadableFile: The file has no key or several, exceeds a limit, or needs a passphrase.
        WrongPassword: The passphrase is wrong.
    """
    return key_loading.validate(unvalidated_private_key(content, ask_passphrase))


def unvalidated_private_key(content: bytes, ask_passphrase: Callable[[], bytes] | None) -> PrivateKeyTypes:
    """Read a private key like :func:`private_key`, but skip RSA validation, which the caller must do."""
    if len(content) > FILE_BYTES_MAX:
        raise UnreadableFile(f"a key file must be at most {FILE_BYTES_MAX} bytes")
    blocks = [block for block in pem.blocks(content) if block.label.endswith(pem.PRIVATE)]
    by_der = {block.decode("the private key"): block for block in blocks}
    if len(by_der) > 1:
        raise UnreadableFile(f"it contains {len(by_der)} private keys", "use a file with only one key")
    data, block = by_der.popitem() if by_der else (pem.der_of(content), pem.Block("", ""))
    if not data:
        raise pem.wrong_content_error(content, "a private key")
    try:
        decrypt = _decryption(block, data)
        if decrypt is None:
            return (
                _load_openssh(data) if block.label == _OPENSSH else key_loading.unvalidated_private_key(data)
            )
    except UnreadableFile:
        raise
    except Exception:  # noqa: BLE001 - parsers raise many types
        raise _unreadable(content) from None
    if ask_passphrase is None:
        raise UnreadableFile(
            "the private key is encrypted: its passphrase is needed",
            "openssl pkey -in FILE -out PLAIN.pem\nfor an OpenSSH key, use ssh-keygen -p -m PKCS8 -f FILE",
        )
    passphrase = ask_passphrase()
    try:
        return decrypt(passphrase)
    except UnreadableFile:
        raise
    except Exception:  # noqa: BLE001 - a wrong passphrase yields arbitrary bytes
        raise WrongPassword("the private key is not readable, or the passphrase is wrong") from None


def is_private_key(data: bytes) -> bool:
    """Return whether DER data has the top-level ASN.1 structure of a private key, encrypted or not."""
    tags = _first_tags(data)
    return tags.startswith(_INTEGER) or tags in _ENCRYPTED_PKCS8


def _first_tags(data: bytes) -> bytes:
    """Return the ASN.1 tags of the first two fields of a SEQUENCE, or b"" if ``data`` is not DER."""
    try:
        return bytes(field[0] for field in islice(der.children(der.check(data)), 2))
    except ValueError:
        return b""


def _decryption(block: pem.Block, data: bytes) -> Callable[[bytes], PrivateKeyTypes] | None:
    """Return a function that decrypts and loads the key, or None if the key is not encrypted.

    Before returning, this checks that deriving the decryption key would not exceed the iteration limit.
    """
    budget = key_derivation.Budget()
    if block.label == _OPENSSH:
        rounds = _bcrypt_rounds(data)
        budget.charge((rounds or 0) * key_derivation.BCRYPT_ROUND_COST)
        return None if rounds is None else lambda passphrase: _load_openssh(data, passphrase)
    if dek_info := block.headers.get("DEK-Info"):
        decrypt, ciphertext = password_encryption.legacy_pem(dek_info), data
    elif _first_tags(data) in _ENCRYPTED_PKCS8:
        info = keys.EncryptedPrivateKeyInfo.load(data, strict=True)
        decrypt = password_encryption.Scheme(info["encryption_algorithm"], budget).decrypt
        ciphertext = info["encrypted_data"].native
    else:
        return None
    return lambda given: key_loading.unvalidated_private_key(decrypt(Password.from_bytes(given), ciphertext))


def _bcrypt_rounds(data: bytes) -> int | None:
    """Return the number of bcrypt rounds that protect an OpenSSH key, or None if it is not encrypted."""
    fields, at = [], len(_OPENSSH_MAGIC)
    for _ in range(3):
        (length,) = struct.unpack_from(">I", data, at)
        fields.append(data[at + 4 : at + 4 + length])
        at += 4 + length
    cipher, derivation, options = fields
    return None if cipher == derivation == b"none" else int.from_bytes(options[-4:], "big")


def _load_openssh(data: bytes, passphrase: bytes | None = None) -> PrivateKeyTypes:
    text = f"-----BEGIN {_OPENSSH}-----\n{base64.b64encode(data).decode()}\n-----END {_OPENSSH}-----\n"
    if b"\0\0\0\x07ssh-dss" in data:  # loading it computes with numbers of any size
        raise UnreadableFile("DSA keys are not supported")
    try:
        return serialization.load_ssh_private_key(
            text.encode(), passphrase, unsafe_skip_rsa_key_validation=True
        )
    except UnsupportedAlgorithm:
        raise UnreadableFile(
            "the type or the encryption of this OpenSSH key is not supported",
            "ssh-keygen -p -m PKCS8 -f FILE",
        ) from None


def _unreadable(content: bytes) -> UnreadableFile:
    holds = pem.describe(content)
    if not holds or "a private key" in holds:
        return UnreadableFile("the private key is not readable: it is damaged, or in an unknown format")
    return pem.wrong_content_error(content, "a private key")


def public_key(content: bytes) -> PublicKeyTypes:
    """Return the public key in a key or certificate file. Raise UnreadableFile unless it has exactly one."""
    if len(content) > FILE_BYTES_MAX:
        raise UnreadableFile(f"a key file must be at most {FILE_BYTES_MAX} bytes")
    blocks = pem.blocks(content)
    public = [block for block in blocks if block.label.endswith("PUBLIC KEY")]
    if len(public) > 1:
        raise UnreadableFile(f"it contains {len(public)} public keys", "use a file with only one key")
    try:
        if public:
            return key_loading.public_key(public[0].decode("the public key"))
        if any(block.label in pem.CERTIFICATES for block in blocks):
            return key_loading.certificate_key(certificates.leaf(content))
        if content.startswith(pem.OPENSSH_PUBLIC):
            return serialization.load_ssh_public_key(content)
        if not blocks and (data := pem.der_of(content)):
            return key_loading.public_key(data)
    except (ValueError, UnsupportedAlgorithm, InternalError, NotImplementedError):  # a compressed SSH point
        pass
    refused = pem.wrong_content_error(content, "a public key")
    if any(block.label.endswith(pem.PRIVATE) for block in blocks):
        refused.remedy = "openssl pkey -in FILE -pubout -out PUBLIC.pem"
    raise refused
