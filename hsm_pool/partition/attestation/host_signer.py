"""Signs a key release response as Microsoft's clients require: with an RSA certificate for the pool's host.

The certificate comes from the CA of Azure's host names. It proves what the TLS certificate for those names
proves, and nothing about the code that the partition runs.
"""

from __future__ import annotations

from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from hsm_pool.partition.attestation.evidence import jws_signing_input
from security_domain.encoding import encode


class HostSigner:
    """Signs with the key in a PEM file, which also contains the key's certificate and then that of its CA."""

    def __init__(self, file: Path) -> None:
        pem = file.read_bytes()
        self._chain = x509.load_pem_x509_certificates(pem)
        # The supervisor generated the key, and validating it would delay the partition's start.
        key = serialization.load_pem_private_key(pem, None, unsafe_skip_rsa_key_validation=True)
        if not isinstance(key, rsa.RSAPrivateKey):
            raise ValueError(f"{file} must contain an RSA key")
        self._key = key

    def json_web_signature(self, payload: bytes) -> str:
        signed = jws_signing_input("RS256", self._chain, payload)
        return f"{signed}.{encode(self._key.sign(signed.encode(), padding.PKCS1v15(), hashes.SHA256()))}"
