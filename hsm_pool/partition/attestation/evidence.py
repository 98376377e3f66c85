"""Creates a partition's attestation evidence.

The evidence is signed with two keys: the platform key, which belongs to the simulated hardware, and a key
that is certified by the pool owner's CA.

In the terms of RFC 9334 (remote attestation), this module is the attester, and
:mod:`hsm_pool.partition.attestation.verifier` is the verifier. As in Managed HSM, both certificate chains
must verify: the platform root proves that the partition is an HSM, and the owner root proves that it belongs
to this pool. There is no real hardware, so the partition computes the digest of its own code. See
docs/concepts/threat-model.md for the consequences.
"""

from __future__ import annotations

import base64
import ctypes
import hashlib
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization

from hsm_pool import __version__
from hsm_pool.common.files import json_files
from hsm_pool.common.settings import PartitionSettings
from hsm_pool.partition.attestation.claims import Claims, DebugStatus
from hsm_pool.partition.firmware.image import PRODUCT_ID
from hsm_pool.partition.firmware.running import running
from mhsm.evidence.v1 import evidence_pb2
from security_domain.encoding import canonical, encode

ALGORITHM = -7
"""ES256 (RFC 9053): ECDSA P-256 with SHA-256."""

X5CHAIN = 33
"""COSE header with the signer's certificate, DER (RFC 9360)."""

DISTRIBUTION = "mhsm-pool-simulator"
_PR_GET_DUMPABLE = 3
_RANDOM_DEVICE_ID = b"\x01"


def measurement() -> bytes:
    """Return the measurement of the running code: a SHA-384 digest over its source files."""
    return running().measurement


def report_data(role: str, *parts: bytes) -> bytes:
    """Return the digest that ties attestation evidence to one purpose (the evidence's "report data").

    It is a SHA-256 digest of ``role``, which names the purpose, and ``parts``, which are the values that the
    evidence vouches for. Each part is prefixed with its length before hashing.
    """
    digest = hashlib.sha256(b"mhsm/report-data/v1\x00" + role.encode())
    for part in parts:
        digest.update(len(part).to_bytes(4, "big") + part)
    return digest.digest()


def exchange_key_report_data(
    attempt_id: bytes, exchange_public_key: bytes, exchange_certificate_der: bytes = b""
) -> bytes:
    """Return the digest that binds attestation evidence to the public keys of one ceremony.

    It shows officers that the keys belong to the attested partition. Shares are encrypted to the HPKE key
    ``exchange_public_key``, and an Azure-format restore blob to the certificate. Either is b"" if the
    ceremony does not accept that input.
    """
    return report_data("exchange-key", attempt_id, exchange_public_key, exchange_certificate_der)


def client_report_data(nonce: bytes) -> bytes:
    """Return the report data for a client's nonce. Its label prevents reuse for another purpose."""
    return report_data("client", nonce)


def debug_status() -> DebugStatus:
    """Ask the kernel whether a debugger is attached to this process or could attach to it."""
    dumpable = ctypes.CDLL(None).prctl(_PR_GET_DUMPABLE, 0, 0, 0, 0)
    status = Path("/proc/self/status").read_text()
    traced = any(line.startswith("TracerPid:") and line.split()[1] != "0" for line in status.splitlines())
    return DebugStatus.ENABLED if dumpable or traced else DebugStatus.DISABLED_SINCE_BOOT


def certificate_key(certificate_pem: bytes) -> bytes:
    """Return the SubjectPublicKeyInfo (DER) of a certificate."""
    return _public_key_info(x509.load_pem_x509_certificate(certificate_pem))


def jws_signing_input(algorithm: str, chain: Sequence[x509.Certificate], payload: bytes) -> str:
    """Return the header and payload of a compact JWS. ``chain`` starts with the signer's certificate."""
    certificates = [entry.public_bytes(serialization.Encoding.DER) for entry in chain]
    thumbprint = encode(hashlib.sha256(certificates[0]).digest())
    header = {
        "alg": algorithm,
        "kid": thumbprint,
        "x5c": [base64.b64encode(entry).decode() for entry in certificates],
        "x5t#S256": thumbprint,
    }
    return f"{encode(canonical(header))}.{encode(payload)}"


class Signer:
    """A P-256 key that signs attestations, and its certificate from the platform's or the owner's CA."""

    def __init__(self, certificate_pem: bytes, key_pem: bytes) -> None:
        from hsm_pool.partition.attestation.signing_key import SigningKey

        self.certificate = x509.load_pem_x509_certificate(certificate_pem)
        self._key = SigningKey(key_pem)

    @staticmethod
    def load(certificate_file: str, key_file: str) -> Signer:
        return Signer(Path(certificate_file).read_bytes(), Path(key_file).read_bytes())

    def token(self, claims: bytes) -> bytes:
        """Sign the claims and return them as a CBOR Web Token."""
        from cwt import COSE

        header = {1: ALGORITHM, X5CHAIN: self.certificate.public_bytes(serialization.Encoding.DER)}
        signed = COSE.new(deterministic_header=True).encode_and_sign(claims, self._key, protected=header)
        if not isinstance(signed, bytes):
            raise RuntimeError("the COSE library did not return the signed token as bytes")
        return signed

    def json_web_signature(self, payload: bytes, root: x509.Certificate) -> str:
        """Sign a payload as a compact JWS (RFC 7515) that includes the certificate chain up to the root.

        The same key also signs COSE tokens. A JWS signing input starts with different bytes than any COSE
        structure, so a signature of one kind cannot be passed off as the other.
        """
        signed = jws_signing_input("ES256", [self.certificate, root], payload)
        return f"{signed}.{encode(self._key.sign(signed.encode()))}"


class Attester:
    def __init__(
        self,
        settings: PartitionSettings,
        boot_count: int,
        debug: Callable[[], DebugStatus] = debug_status,
    ) -> None:
        platform, owner = settings.platform, settings.owner
        self._platform = Signer.load(platform.certificate_file, platform.key_file)
        self._owner = Signer.load(owner.certificate_file, owner.key_file)
        self._owner_root = x509.load_pem_x509_certificate(Path(owner.root_certificate_file).read_bytes())
        platform_root = Path(platform.root_certificate_file).read_bytes()
        self._platform_root = x509.load_pem_x509_certificate(platform_root)
        self._settings = settings
        self._boot_count = boot_count
        self._debug = debug
        self._client_tls_key = _tls_key_digest(settings.client_plane.certificate_file)
        self._peer_tls_key = _tls_key_digest(settings.peer_plane.certificate_file)
        platform_key = _public_key_info(self._platform.certificate)
        self._device_id = _RANDOM_DEVICE_ID + hashlib.sha256(platform_key).digest()
        self._signer = _signer(settings)

    @property
    def pool_id(self) -> str:
        return self._settings.pool_id

    @property
    def partition_index(self) -> int:
        return self._settings.index

    def certify(self, statement: bytes) -> bytes:
        """Sign ``statement`` with the key that the owner's CA certified, and return a CBOR Web Token."""
        return self._owner.token(statement)

    def certify_key(self, claims: bytes) -> bytes:
        """Sign the claims of a key attestation twice, and return the nested token.

        The inner signature uses the simulated hardware's platform key. The outer signature uses the key that
        the pool owner's CA certified. A verifier must check the certificate chains of both keys.
        """
        return self._owner.token(self._platform.token(claims))

    @property
    def certificates_pem(self) -> bytes:
        """The PEM certificate chains of the platform key and then of the owner-certified key, leaf first."""
        chain = (
            self._platform.certificate,
            self._platform_root,
            self._owner.certificate,
            self._owner_root,
        )
        return b"".join(entry.public_bytes(serialization.Encoding.PEM) for entry in chain)

    def certify_release(self, payload: bytes) -> str:
        """Sign a key release response as a JWS, using the key that the pool owner's CA certified."""
        return self._owner.json_web_signature(payload, self._owner_root)

    def attest(
        self, nonce: bytes, data: bytes, exchange_key: bytes = b"", expires_at: int = 0
    ) -> evidence_pb2.Evidence:
        """Create signed attestation evidence for this partition.

        Args:
            nonce: The verifier's nonce, 8-64 bytes.
            data: Report data, 32 bytes, which binds the evidence to its purpose.
            exchange_key: An HPKE public key of this process to include in the evidence; b"" for none.
            expires_at: Expiry in seconds since 1970; 0 if the nonce alone establishes freshness.
        """
        claims = Claims(
            pool_id=self._settings.pool_id,
            partition_index=self._settings.index,
            nonce=nonce,
            device_id=self._device_id,
            debug_status=self._debug(),
            boot_count=self._boot_count,
            software_name=DISTRIBUTION,
            software_version=__version__,
            product_id=PRODUCT_ID,
            security_version=running().security_version,
            measurement=measurement(),
            client_tls_key=self._client_tls_key,
            peer_tls_key=self._peer_tls_key,
            report_data=data,
            issued_at=int(time.time()),
            signer=self._signer,
            exchange_key=hashlib.sha256(exchange_key).digest() if exchange_key else b"",
            expires_at=expires_at,
        ).encode()
        return evidence_pb2.Evidence(
            platform_token=self._platform.token(claims), owner_token=self._owner.token(claims)
        )


def _signer(settings: PartitionSettings) -> bytes:
    """Return the SHA-256 digest of the firmware repository's trusted TUF root metadata.

    Return b"" if the partition runs the installed package instead of a firmware image.
    """
    if settings.firmware is None or not running().version:
        return b""
    return hashlib.sha256(json_files.read_content(Path(settings.firmware.root_file))).digest()


def _public_key_info(certificate: x509.Certificate) -> bytes:
    return certificate.public_key().public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def _tls_key_digest(certificate_file: str) -> bytes:
    return hashlib.sha256(certificate_key(Path(certificate_file).read_bytes())).digest()
