"""Keys, certificates and PFX files that no tool writes, assembled from DER."""

from __future__ import annotations

import base64
from collections.abc import Sequence

from asn1crypto import core, parser

from security_domain import der

SALT = b"saltsalt"
NULL = b"\x05\x00"
DATA = "1.2.840.113549.1.7.1"
SUBJECT, PUBLIC_KEY, EXTENSIONS = 5, 6, 7
"""Positions in a TBSCertificate."""


def sequence(*fields: bytes) -> bytes:
    return parser.emit(0, 1, 16, b"".join(fields))


def explicit(value: bytes, tag: int = 0) -> bytes:
    return parser.emit(2, 1, tag, value)


def integer(number: int) -> bytes:
    return core.Integer(number).dump()


def octet_string(data: bytes) -> bytes:
    return parser.emit(0, 0, 4, data)


def oid(dotted: str) -> bytes:
    return core.ObjectIdentifier(dotted).dump()


def armored(label: str, data: bytes) -> str:
    """Return a PEM block."""
    return f"-----BEGIN {label}-----\n{base64.encodebytes(data).decode()}-----END {label}-----\n"


def with_field(certificate: bytes, position: int, value: bytes) -> bytes:
    """Replace a field of a certificate. Its signature becomes invalid, which an import does not check."""
    body, *rest = der.children(certificate)
    fields = list(der.children(body))
    fields[position] = value
    return sequence(sequence(*fields), *rest)


def with_null_parameters(certificate: bytes) -> bytes:
    """Add NULL parameters to the ECDSA signature algorithm, as old Java versions do."""
    _, algorithm, _ = der.children(certificate)
    changed = sequence(*der.children(algorithm), NULL)
    body, _, signature = der.children(with_field(certificate, 2, changed))
    return sequence(body, changed, signature)


def name(*values: str) -> bytes:
    """Return a name with one CN per value."""
    attributes = (sequence(oid("2.5.4.3"), core.UTF8String(value).dump()) for value in values)
    return sequence(*(parser.emit(0, 1, 17, attribute) for attribute in attributes))


def _pbes2(derivation: bytes) -> bytes:
    aes = sequence(oid("2.16.840.1.101.3.4.1.42"), octet_string(bytes(16)))
    return sequence(oid("1.2.840.113549.1.5.13"), sequence(derivation, aes))


def pbkdf2(iterations: int, *, salt: bytes = SALT) -> bytes:
    """Return the algorithm for AES-256 with PBKDF2 and SHA-512, the slowest hash."""
    prf = sequence(oid("1.2.840.113549.2.11"), NULL)
    parameters = sequence(octet_string(salt), integer(iterations), prf)
    return _pbes2(sequence(oid("1.2.840.113549.1.5.12"), parameters))


def scrypt(n: int, r: int, p: int) -> bytes:
    """Return the algorithm for AES-256 with scrypt."""
    parameters = sequence(octet_string(SALT), integer(n), integer(r), integer(p))
    return _pbes2(sequence(oid("1.3.6.1.4.1.11591.4.11"), parameters))


def pkcs12_pbe(iterations: int) -> bytes:
    """Return the algorithm for 3DES with the PKCS #12 derivation, which runs three times."""
    return sequence(oid("1.2.840.113549.1.12.1.3"), sequence(octet_string(SALT), integer(iterations)))


def pbes1(iterations: int) -> bytes:
    """Return the algorithm for DES with PBKDF1 and MD5."""
    return sequence(oid("1.2.840.113549.1.5.3"), sequence(octet_string(SALT), integer(iterations)))


def encrypted_key(algorithm: bytes, ciphertext: bytes = bytes(32)) -> bytes:
    """Return an EncryptedPrivateKeyInfo; by default no password decrypts it."""
    return sequence(algorithm, octet_string(ciphertext))


def bag(kind: int, value: bytes) -> bytes:
    """Return a SafeBag: 1 is a key, 2 an encrypted key, 3 a certificate, 6 nested bags."""
    return sequence(oid(f"1.2.840.113549.1.12.10.1.{kind}"), explicit(value))


def certificate_bag(certificate: bytes) -> bytes:
    return bag(3, sequence(oid("1.2.840.113549.1.9.22.1"), explicit(octet_string(certificate))))


def pfx_with(bags: Sequence[bytes], *more_safes: bytes) -> bytes:
    """Return a PFX without a MAC, whose first safe is not encrypted."""
    safe = sequence(oid(DATA), explicit(octet_string(sequence(*bags))))
    return sequence(integer(3), sequence(oid(DATA), explicit(octet_string(sequence(safe, *more_safes)))))


def encrypted_safe(algorithm: bytes, ciphertext: bytes) -> bytes:
    content = sequence(oid(DATA), algorithm, parser.emit(2, 0, 0, ciphertext))
    return sequence(oid("1.2.840.113549.1.7.6"), explicit(sequence(integer(0), content)))
