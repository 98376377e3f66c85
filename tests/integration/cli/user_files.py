"""Generates key and certificate files in the forms that other tools, Windows and editors write."""

from __future__ import annotations

import base64
import json
import os
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

_BAG_ATTRIBUTES = "Bag Attributes\n    friendlyName: a\n    localKeyID: 01\nKey Attributes: <No Attributes>\n"
"""What ``openssl pkcs12 -nodes`` prints before a key."""
_VERSION_3 = bytes.fromhex("a003020102")


def write_keys(directory: Path) -> None:
    """Write one P-256 key in several formats (``ec*``), and two AES keys."""
    key = ec.generate_private_key(ec.SECP256R1())
    pem, openssh = (
        key.private_bytes(Encoding.PEM, form, NoEncryption()).decode()
        for form in (PrivateFormat.PKCS8, PrivateFormat.OpenSSH)
    )
    numbers = key.private_numbers()
    parts = {"x": numbers.public_numbers.x, "y": numbers.public_numbers.y, "d": numbers.private_value}
    padded = {"kty": "EC", "crv": "P-256"}
    padded |= {name: base64.urlsafe_b64encode(value.to_bytes(32)).decode() for name, value in parts.items()}
    jwk = {name: value.rstrip("=") for name, value in padded.items()}
    secret = base64.urlsafe_b64encode(os.urandom(32)).decode().rstrip("=")
    files = {
        "aes128-hex.txt": bytes(range(16)).hex(),
        "oct-key-ops.jwk": json.dumps({"kty": "oct-HSM", "k": secret, "key_ops": ["wrapKey", "unwrapKey"]}),
        "ec.pem": pem,
        "ec-from-p12.pem": _BAG_ATTRIBUTES + pem,
        "ec-blank-line.pem": "\n" + pem,
        "ec-openssh.key": openssh,
        "ec-padded.jwk": json.dumps(padded, indent=2),
        "ec-set.jwks": json.dumps({"keys": [{"kid": "1", "use": "sig", "alg": "ES256", **jwk}]}, indent=2),
        "ec-secp256r1.jwk": json.dumps({**jwk, "crv": "secp256r1"}, indent=2),
    }
    for name, text in files.items():
        (directory / name).write_text(text)


def write_officers(directory: Path) -> None:
    """Write ``root.pem`` and three officers' certificates; the first also as DER and after its CA's."""
    root_key = rsa.generate_private_key(65537, 2048)
    root = _builder("Root", root_key).add_extension(x509.BasicConstraints(True, None), critical=True)
    root_pem = root.sign(root_key, hashes.SHA256()).public_bytes(Encoding.PEM)
    (directory / "root.pem").write_bytes(root_pem)
    for number in (1, 2, 3):
        builder = _builder(f"Officer {number}", rsa.generate_private_key(65537, 2048))
        certificate = _sign_as_version_1(builder, root_key)
        pem = certificate.public_bytes(Encoding.PEM)
        (directory / f"officer-{number}.pem").write_bytes(pem)
        if number == 1:
            (directory / "officer-1-der.cer").write_bytes(certificate.public_bytes(Encoding.DER))
            (directory / "officer-1-root-first.pem").write_bytes(root_pem + pem)


def _builder(common_name: str, key: rsa.RSAPrivateKey) -> x509.CertificateBuilder:
    issuer, subject = (x509.Name.from_rfc4514_string(f"CN={name}") for name in ("Root", common_name))
    now = datetime.now(UTC)
    validity = now - timedelta(days=1), now + timedelta(days=3650)
    return x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number(), *validity)


def _sign_as_version_1(builder: x509.CertificateBuilder, signer: rsa.RSAPrivateKey) -> x509.Certificate:
    """``openssl x509 -req`` can issue X.509 version 1, but the builder supports only version 3."""

    def sequence(content: bytes) -> bytes:
        return b"\x30\x82" + len(content).to_bytes(2) + content

    issued = builder.sign(signer, hashes.SHA256())
    signed = sequence(issued.tbs_certificate_bytes[4:].removeprefix(_VERSION_3))
    algorithm = issued.public_bytes(Encoding.DER)[
        4 + len(issued.tbs_certificate_bytes) : -len(issued.signature)
    ]
    signature = signer.sign(signed, padding.PKCS1v15(), hashes.SHA256())
    certificate = x509.load_der_x509_certificate(sequence(signed + algorithm + signature))
    assert certificate.version is x509.Version.v1
    return certificate
