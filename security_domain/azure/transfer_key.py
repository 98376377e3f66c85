"""Creates and parses Azure's security-domain transfer key.

The transfer key is a JWK (RFC 7517) that contains the target pool's exchange certificate. A client encrypts
the security domain to this certificate before uploading it.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import re
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import NameOID

from security_domain import key_loading
from security_domain.azure.items import parse_json
from security_domain.encoding import canonical, decode_lenient, encode
from security_domain.errors import InvalidFile
from security_domain.officers import RSA_BITS_GENERATED, RSA_BITS_MAX, RSA_BITS_MIN

__all__ = [
    "ExchangeKey",
    "make_exchange_key",
    "parse_transfer_key",
    "public_key",
    "thumbprint",
    "transfer_key",
]

CERTIFICATE_BYTES_MAX = 32 * 1024
"""Allows for Azure's own exchange certificate, which carries an attestation of several kilobytes."""
_COMMON_NAME = re.compile(r"[ -~]{1,64}")
_YEAR_MIN = 1950
_FIELDS: dict[str, type] = {
    "e": str,
    "key_ops": list,
    "kid": str,
    "kty": str,
    "n": str,
    "x5c": list,
    "x5t": str,
    "x5t#S256": str,
}


@dataclass(frozen=True, slots=True)
class ExchangeKey:
    """The RSA key to which a restore blob is encrypted, and its self-signed certificate.

    The key is used for only one security-domain recovery and must be discarded when that recovery ends.
    """

    private_key: rsa.RSAPrivateKey
    certificate_der: bytes


def make_exchange_key(common_name: str, not_before: datetime, not_after: datetime) -> ExchangeKey:
    """Generate an RSA-3072 key and its self-signed certificate.

    Args:
        common_name: Host name of the HSM, 1 to 64 printable ASCII characters.
        not_before: Start of validity, with a time zone.
        not_after: End of validity, later than its start.

    Raises:
        InvalidFile: The name or the validity is not acceptable.
    """
    if not _COMMON_NAME.fullmatch(common_name):
        raise InvalidFile("the common name must be 1 to 64 printable ASCII characters")
    if not_before.tzinfo is None or not_after.tzinfo is None or not_before >= not_after:
        raise InvalidFile("not_before and not_after must have a time zone, and not_before must be earlier")
    if not_before.year <= _YEAR_MIN:
        raise InvalidFile(f"not_before must be after the year {_YEAR_MIN}, got {not_before.year}")
    key = rsa.generate_private_key(65537, RSA_BITS_GENERATED)
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
    usage = x509.KeyUsage(
        digital_signature=False,
        content_commitment=False,
        key_encipherment=True,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=False,
        crl_sign=False,
        encipher_only=False,
        decipher_only=False,
    )
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(not_before)
        .not_valid_after(not_after)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
    return ExchangeKey(key, certificate.public_bytes(serialization.Encoding.DER))


def transfer_key(certificate_der: bytes) -> str:
    """Return an exchange certificate as a JWK, the form that Azure calls the transfer key.

    Raises:
        InvalidFile: The data is not a certificate for an RSA key of 2048 to 8192 bits.
    """
    return canonical(_jwk(certificate_der)).decode()


def parse_transfer_key(text: str) -> bytes:
    """Parse a transfer key (a JWK), and return the target pool's exchange certificate from it as DER.

    Raises:
        InvalidFile: The JWK is malformed, or its fields do not match its certificate.
    """
    data = b""
    with contextlib.suppress(UnicodeEncodeError):
        data = text.encode("ascii")
    fields = parse_json(data, _FIELDS)
    if len(fields["x5c"]) != 1 or not isinstance(fields["x5c"][0], str):
        raise InvalidFile("the 'x5c' field of a transfer key must contain exactly one certificate")
    certificate_der = b""
    with contextlib.suppress(ValueError):
        certificate_der = decode_lenient(fields["x5c"][0])
    expected = _jwk(certificate_der)
    if any(fields[name] != expected[name] for name in ("e", "kty", "n", "x5t", "x5t#S256")):
        raise InvalidFile("the fields of the transfer key do not match its certificate")
    return certificate_der


def thumbprint(certificate_der: bytes) -> str:
    """Return a certificate's thumbprint (``x5t#S256``): its SHA-256 digest, encoded as base64url."""
    return encode(hashlib.sha256(certificate_der).digest())


def public_key(certificate_der: bytes) -> rsa.RSAPublicKey:
    """Return the RSA public key of an exchange certificate, to which a restore blob is encrypted.

    Raises:
        InvalidFile: The data is not a certificate for an RSA key of 2048 to 8192 bits.
    """
    if len(certificate_der) > CERTIFICATE_BYTES_MAX:
        raise InvalidFile(f"an exchange certificate must be at most {CERTIFICATE_BYTES_MAX} bytes")
    try:
        key = key_loading.certificate_key(x509.load_der_x509_certificate(certificate_der))
    except Exception:  # noqa: BLE001 - parsers raise many types
        raise InvalidFile("an exchange certificate is not readable") from None
    if not isinstance(key, rsa.RSAPublicKey) or not RSA_BITS_MIN <= key.key_size <= RSA_BITS_MAX:
        raise InvalidFile(f"an exchange key must be an RSA key of {RSA_BITS_MIN} to {RSA_BITS_MAX} bits")
    return key


def _jwk(certificate_der: bytes) -> dict[str, Any]:
    numbers = public_key(certificate_der).public_numbers()
    return {
        "e": _integer(numbers.e),
        "key_ops": ["wrapKey", "verify", "encrypt"],
        "kid": "not used",
        "kty": "RSA",
        "n": _integer(numbers.n),
        "x5c": [base64.b64encode(certificate_der).decode()],
        # RFC 7517 section 4.8 requires SHA-1. It is only an identifier, and nothing trusts it.
        "x5t": encode(hashlib.sha1(certificate_der, usedforsecurity=False).digest()),
        "x5t#S256": thumbprint(certificate_der),
    }


def _integer(number: int) -> str:
    return encode(number.to_bytes((number.bit_length() + 7) // 8, "big"))
