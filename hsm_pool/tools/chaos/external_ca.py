"""A minimal certificate authority (CA) for the certificate workload of a chaos run.

It signs the pool's certificate signing requests. The workload then merges the certificates into the vault.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

_NAME: Final = x509.Name.from_rfc4514_string("CN=Chaos CA")
_VALIDITY: Final = datetime(2020, 1, 1, tzinfo=UTC), datetime(2120, 1, 1, tzinfo=UTC)
"""Long enough that no clock fault makes a certificate expire or become due for renewal."""


class ExternalCA:
    """A test certificate authority whose signing key exists only in memory."""

    def __init__(self) -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())

    def issue(self, request: x509.CertificateSigningRequest) -> bytes:
        """Return a DER certificate for the subject and public key of a CSR."""
        builder = x509.CertificateBuilder(
            _NAME, request.subject, request.public_key(), x509.random_serial_number(), *_VALIDITY
        )
        return builder.sign(self._key, hashes.SHA256()).public_bytes(serialization.Encoding.DER)
