"""Parses and creates the certificates and keys of security officers.

Each officer holds an RSA private key that decrypts one share of the security domain.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import NameOID

from security_domain import certificates, key_files, key_loading
from security_domain.encoding import encode
from security_domain.errors import InvalidOfficers, UnreadableFile

OFFICERS_MIN = 3
OFFICERS_MAX = 10
QUORUM_MIN = 2
RSA_BITS_MIN = 2048
RSA_BITS_MAX = 8192
RSA_BITS_GENERATED = 3072
CERTIFICATE_BYTES_MAX = 8 * 1024
"""Ensures that a security-domain file with ten officers stays within the file size limit."""
FILE_BYTES_MAX = key_files.FILE_BYTES_MAX
_VALIDITY = timedelta(days=3650)


@dataclass(frozen=True, slots=True)
class Officer:
    """An officer's certificate and its thumbprint (x5t#S256: SHA-256 of the DER, base64url)."""

    certificate_der: bytes
    thumbprint: str
    public_key: rsa.RSAPublicKey


def parse_officer(certificate_der: bytes) -> Officer:
    """Parse an officer's certificate.

    As in Azure, only the certificate's public key is used. Its validity dates are ignored.

    Raises:
        InvalidOfficers: The data is not a certificate for an RSA key of 2048 to 8192 bits.
    """
    if len(certificate_der) > CERTIFICATE_BYTES_MAX:
        raise InvalidOfficers(f"an officer's certificate must be at most {CERTIFICATE_BYTES_MAX} bytes")
    try:
        certificate = x509.load_der_x509_certificate(certificate_der)
        key = key_loading.certificate_key(certificate)
    except UnreadableFile:
        raise InvalidOfficers("an officer's key must be an RSA key") from None
    except Exception:  # noqa: BLE001 - parsers raise many types
        raise InvalidOfficers("an officer's certificate is not readable") from None
    if not isinstance(key, rsa.RSAPublicKey):
        raise InvalidOfficers("an officer's key must be an RSA key")
    _check_size(key.key_size)
    return Officer(certificate_der, thumbprint_of(certificate_der), key)


def thumbprint_of(certificate_der: bytes) -> str:
    return encode(hashlib.sha256(certificate_der).digest())


def common_name(certificate_der: bytes) -> str:
    try:
        subject = x509.load_der_x509_certificate(certificate_der).subject
    except ValueError:  # the pool uses only the key, so it accepts a malformed subject
        return ""
    return next((str(name.value) for name in subject.get_attributes_for_oid(NameOID.COMMON_NAME)), "")


def _check_size(bits: int) -> None:
    if not RSA_BITS_MIN <= bits <= RSA_BITS_MAX:
        raise InvalidOfficers(
            f"an officer's RSA key must have {RSA_BITS_MIN} to {RSA_BITS_MAX} bits, got {bits}"
        )


def check_officers(certificates_der: Sequence[bytes], required: int) -> list[Officer]:
    """Parse the officers' certificates for a new security domain, and validate their number and the quorum.

    Raises:
        InvalidOfficers: There are too few or too many officers, two share a key, or the quorum is invalid.
    """
    if not OFFICERS_MIN <= len(certificates_der) <= OFFICERS_MAX:
        raise InvalidOfficers(
            f"{OFFICERS_MIN} to {OFFICERS_MAX} officers are needed, got {len(certificates_der)}"
        )
    if not QUORUM_MIN <= required <= len(certificates_der):
        raise InvalidOfficers(
            f"the quorum must be between {QUORUM_MIN} and the number of officers, got {required}"
        )
    officers = [parse_officer(certificate) for certificate in certificates_der]
    if len({officer.public_key.public_numbers().n for officer in officers}) != len(officers):
        raise InvalidOfficers("two officers have the same key")
    return officers


def make_officer(common_name: str) -> tuple[bytes, rsa.RSAPrivateKey]:
    """Generate an officer's RSA-3072 key and self-signed certificate (PEM), for practice ceremonies."""
    key = rsa.generate_private_key(65537, RSA_BITS_GENERATED)
    return self_signed_certificate(common_name, key), key


def self_signed_certificate(common_name: str, key: rsa.RSAPrivateKey) -> bytes:
    """Return a self-signed certificate (PEM) for an officer's key."""
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(minutes=5))
        .not_valid_after(now + _VALIDITY)
        .sign(key, hashes.SHA256())
    )
    return certificate.public_bytes(serialization.Encoding.PEM)


def certificate_der(file: bytes) -> bytes:
    """Return the DER of the officer's certificate in a file. For a chain, return the leaf.

    Raises:
        InvalidOfficers: The file has no certificate, has several leaves, or the key is unsuitable.
    """
    try:
        leaf = certificates.leaf(file)
    except UnreadableFile as error:
        raise InvalidOfficers(str(error), error.remedy) from None
    return parse_officer(leaf.public_bytes(serialization.Encoding.DER)).certificate_der


def certificate_pem(der: bytes) -> bytes:
    return x509.load_der_x509_certificate(der).public_bytes(serialization.Encoding.PEM)


def save_private_key(key: rsa.RSAPrivateKey, passphrase: bytes | None = None) -> bytes:
    """Return an officer's private key as PKCS #8 PEM (RFC 5958), encrypted if ``passphrase`` is given."""
    encryption: serialization.KeySerializationEncryption = serialization.NoEncryption()
    if passphrase:
        encryption = serialization.BestAvailableEncryption(passphrase)
    return key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)


def load_private_key(file: bytes, ask_passphrase: Callable[[], bytes] | None = None) -> rsa.RSAPrivateKey:
    """Load an officer's key.

    ``ask_passphrase`` is called once, and only if the key is encrypted.

    Raises:
        InvalidOfficers: The key is not RSA of 2048 to 8192 bits, or the passphrase is wrong or missing.
    """
    try:
        key = key_files.private_key(file, ask_passphrase)
    except UnreadableFile as error:
        raise InvalidOfficers(str(error), error.remedy) from None
    if not isinstance(key, rsa.RSAPrivateKey):
        raise InvalidOfficers("an officer's key must be an RSA key")
    _check_size(key.key_size)
    return key
