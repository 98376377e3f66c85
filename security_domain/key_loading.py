"""Loads untrusted keys from DER in bounded time. Use it for every key that a caller or a file supplies.

When pyca/cryptography loads a DSA or Diffie-Hellman key, it performs expensive arithmetic while holding the
GIL. Loading a 1 KiB Diffie-Hellman public key takes seconds. This project needs neither key type, so both are
rejected before they are loaded.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from asn1crypto import core
from cryptography import x509
from cryptography.exceptions import InternalError, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.asymmetric.types import (
    CertificatePublicKeyTypes,
    PrivateKeyTypes,
    PublicKeyTypes,
)

from security_domain import der, rsa_keys
from security_domain.errors import UnreadableFile

_REJECTED: Final = {
    "1.2.840.10040.4.1": "DSA",
    "1.2.840.113549.1.3.1": "Diffie-Hellman",
    "1.2.840.10046.2.1": "Diffie-Hellman",
}
_REJECTED_DER: Final[dict[bytes, str]] = {
    core.ObjectIdentifier(oid).dump(): name for oid, name in _REJECTED.items()
}
_SEQUENCE: Final = b"\x30"
_INTEGER: Final = b"\x02"
_TRADITIONAL_DSA_FIELDS: Final = 6


def unvalidated_private_key(data: bytes) -> PrivateKeyTypes:
    """Load an unencrypted private key in PKCS #8, PKCS #1 or SEC 1 format, without validating it.

    The caller must pass the key to :func:`validate` before using it.

    Raises:
        UnreadableFile: The key is of a rejected or unknown type.
        ValueError: The data is not a private key.
    """
    fields = list(islice(der.children(der.check(data)), _TRADITIONAL_DSA_FIELDS + 1))
    if len(fields) == _TRADITIONAL_DSA_FIELDS and all(field.startswith(_INTEGER) for field in fields):
        raise _rejected_error("DSA")
    _check_algorithm(iter(fields[1:]))
    try:
        return serialization.load_der_private_key(data, None, unsafe_skip_rsa_key_validation=True)
    except UnsupportedAlgorithm:
        raise UnreadableFile("the type of the private key is not supported") from None
    except (TypeError, InternalError):
        raise ValueError("the data is not an unencrypted private key") from None


def validate(key: PrivateKeyTypes) -> PrivateKeyTypes:
    """Validate a private key from :func:`unvalidated_private_key`, and return it. Only RSA keys need this.

    Raises:
        UnreadableFile: The key is too large or invalid.
    """
    if isinstance(key, rsa.RSAPrivateKey):
        rsa_keys.validate(key.private_numbers())
    return key


def public_key(data: bytes) -> PublicKeyTypes:
    """Load a public key: SubjectPublicKeyInfo or PKCS #1.

    Raises:
        UnreadableFile: The key is of a rejected or unknown type.
        ValueError: The data is not a public key.
    """
    _check_algorithm(der.children(der.check(data)))
    try:
        return serialization.load_der_public_key(data)
    except UnsupportedAlgorithm:
        raise UnreadableFile("the type of the public key is not supported") from None
    except InternalError:
        raise ValueError("the data is not a public key") from None


def certificate_key(certificate: x509.Certificate) -> CertificatePublicKeyTypes:
    """Return the public key of a certificate.

    Raises:
        UnreadableFile: The key is of a rejected type.
        ValueError: The key is malformed.
        UnsupportedAlgorithm: The key is of an unknown type.
    """
    if name := _REJECTED.get(certificate.public_key_algorithm_oid.dotted_string):
        raise _rejected_error(name)
    return certificate.public_key()


def _check_algorithm(fields: Iterator[bytes]) -> None:
    """Read the next DER field, and raise an error if it is a DSA or Diffie-Hellman AlgorithmIdentifier."""
    field = next(fields, b"")
    if field.startswith(_SEQUENCE) and (name := _REJECTED_DER.get(next(der.children(field), b""))):
        raise _rejected_error(name)


def _rejected_error(name: str) -> UnreadableFile:
    return UnreadableFile(f"{name} keys are not supported")
