"""Helpers for the tests that apply seeds."""

from __future__ import annotations

import os
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import pkcs12

from hsm_pool import seed


def write_files(directory: Path) -> bytes:
    """Write a new key and certificate in several formats, and return the certificate."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=imported")
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + timedelta(days=90))
    certificate = builder.sign(key, hashes.SHA256())
    pem, plain = serialization.Encoding.PEM, serialization.NoEncryption()
    (directory / "key.pem").write_bytes(key.private_bytes(pem, serialization.PrivateFormat.PKCS8, plain))
    (directory / "certificate.pem").write_bytes(certificate.public_bytes(pem))
    encrypted = serialization.BestAvailableEncryption(b"007")
    (directory / "both.pfx").write_bytes(
        pkcs12.serialize_key_and_certificates(None, key, certificate, None, encrypted)
    )
    (directory / "aes.hex").write_text(os.urandom(32).hex())
    return certificate.public_bytes(serialization.Encoding.DER)


def changed(applied: seed.Applied) -> dict[str, str]:
    return {
        item.name.rpartition("/")[2]: item.action for item in applied.changes if item.action != "unchanged"
    }
