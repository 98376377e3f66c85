"""The TLS client certificate that the pool presents to an external key manager.

All partitions use the same CA and the same subject name.

The CA's private key is derived from the pool's key-encryption key, so it is never stored and is the same on
every partition.

It must be possible to replace the CA, because otherwise anyone who once held the pool's keys could
impersonate the pool forever. The CA is therefore derived from the version of the key-encryption key that was
current when the connection to the external key manager was created. To get a new CA, rotate the
key-encryption key and then recreate the connection.
"""

from __future__ import annotations

import ctypes
import hashlib
import os
import ssl
from datetime import UTC, datetime, timedelta
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from hsm_pool.common.keys.key_usage import key_usage
from hsm_pool.partition.crypto.derived_keys import p256_key
from hsm_pool.partition.store.sealing import PoolKeys

_KEY: Final = b"mhsm/external-key-manager-authority/v1/"
_DER: Final = serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
_MFD_CLOEXEC: Final = 1
_SERIAL_BITS: Final = 159
_NOT_BEFORE: Final = datetime(2020, 1, 1, tzinfo=UTC)
_NO_EXPIRY: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""The notAfter value that means no expiry (RFC 5280, 4.1.2.5)."""
_VALIDITY: Final = timedelta(days=825)
_BACKDATED: Final = timedelta(minutes=5)


def common_name(keys: PoolKeys) -> str:
    """Return the name in the certificate that all partitions of a pool present."""
    return f"pool-{keys.pool_id}"


def authority(keys: PoolKeys, epoch: int) -> x509.Certificate:
    """Return the certificate of the CA that issues the pool's client certificates.

    The CA is derived from version ``epoch`` of the pool's key-encryption key. The result is deterministic, so
    every partition produces the same bytes.
    """
    key = _authority_key(keys, epoch)
    name = _name(f"pool {keys.pool_id[:8]} external keys {epoch}")
    digest = hashlib.sha256(key.public_key().public_bytes(*_DER)).digest()
    serial = int.from_bytes(digest, "big") >> (256 - _SERIAL_BITS) | 1
    return (
        _builder(name, name, key.public_key(), serial, _NOT_BEFORE, _NO_EXPIRY)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(key_usage(signs_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256(), ecdsa_deterministic=True)
    )


def load_client_certificate(context: ssl.SSLContext, keys: PoolKeys, epoch: int) -> None:
    """Issue a client certificate and load it into a TLS context. Its key stays in memory."""
    issuer, key = _authority_key(keys, epoch), ec.generate_private_key(ec.SECP256R1())
    now, subject = datetime.now(UTC), authority(keys, epoch).subject
    certificate = (
        _builder(
            _name(common_name(keys)),
            subject,
            key.public_key(),
            x509.random_serial_number(),
            now - _BACKDATED,
            now + _VALIDITY,
        )
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(key_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(common_name(keys))]), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.public_key()), critical=False
        )
        .sign(issuer, hashes.SHA256())
    )
    # The ssl module reads keys from files only.
    descriptor = _memory_file(b"external-key-identity")
    with os.fdopen(descriptor, "wb") as file:
        file.write(
            key.private_bytes(
                serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            )
            + certificate.public_bytes(serialization.Encoding.PEM)
        )
        file.flush()
        context.load_cert_chain(f"/proc/self/fd/{descriptor}")


def _memory_file(name: bytes) -> int:
    """Create an in-memory file and return its descriptor.

    This calls memfd_create(2) through libc, because conda-forge's build of Python lacks ``os.memfd_create``.
    """
    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(name, _MFD_CLOEXEC)
    if descriptor < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return descriptor


def _authority_key(keys: PoolKeys, epoch: int) -> ec.EllipticCurvePrivateKey:
    return p256_key(b"".join(keys.derive(epoch, _KEY + half) for half in (b"1", b"2")))


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    serial: int,
    not_before: datetime,
    not_after: datetime,
) -> x509.CertificateBuilder:
    builder = x509.CertificateBuilder().subject_name(subject).issuer_name(issuer).public_key(key)
    return builder.serial_number(serial).not_valid_before(not_before).not_valid_after(not_after)
