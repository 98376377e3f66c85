"""Verifies a partition's attestation evidence.

Evidence is a statement of a partition's identity and code. It carries two signatures: one chains to the
platform's (hardware vendor's) root CA, and the other to the pool owner's root CA. This module checks both
signatures, the purpose for which the evidence was issued, and the firmware's security version. It also checks
the claims against the policy that decides which partitions are trusted.

Verification needs only files, not the network or a pool, so officers (key holders) can run it on offline
machines. Partitions use the same code. Every verification failure raises :class:`EvidenceRefused`.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import lru_cache
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from hsm_pool import limits
from hsm_pool.errors import EvidenceRefused
from hsm_pool.partition.attestation import admission_policy as admission
from hsm_pool.partition.attestation.claims import Claims
from hsm_pool.partition.attestation.evidence import ALGORITHM, X5CHAIN
from hsm_pool.partition.core.keys import release_policy
from hsm_pool.partition.core.keys.release_policy import PolicyNotMet, ReleasePolicy
from mhsm.evidence.v1 import evidence_pb2

_COSE_SIGN1 = 18


@dataclass(frozen=True, slots=True)
class TrustAnchors:
    """The root CA certificates of the platform (the hardware vendor) and of the pool's owner.

    A verifier must get them in advance, and never from the attestation evidence that it verifies.
    """

    platform_root: x509.Certificate
    owner_root: x509.Certificate

    @staticmethod
    def load(platform_root_file: str | Path, owner_root_file: str | Path) -> TrustAnchors:
        """Load the roots from PEM files.

        Raises:
            OSError: A file cannot be read.
            ValueError: A file is not a certificate.
        """
        roots = [
            x509.load_pem_x509_certificate(Path(name).read_bytes())
            for name in (platform_root_file, owner_root_file)
        ]
        return TrustAnchors(*roots)


@dataclass(frozen=True, slots=True)
class Expected:
    """The values that attestation evidence must contain.

    The pool ID, partition index and TLS key are checked only if they are set.
    """

    nonce: bytes
    report_data: bytes
    exchange_key: bytes = b""
    """HPKE public key that the partition must hold."""
    peer_tls_key: bytes = b""
    """SubjectPublicKeyInfo of the TLS certificate that the connected peer presented."""
    pool_id: str = ""
    partition_index: int | None = None
    boot_count_min: int = 0
    """The highest boot count seen for this partition. Evidence from an earlier start is rejected."""


class Verifier:
    """Verifies evidence against the root CAs, a policy and a minimum security version. Thread-safe."""

    def __init__(
        self,
        anchors: TrustAnchors,
        policy: ReleasePolicy,
        now: Callable[[], datetime] = lambda: datetime.now(UTC),
        security_version_floor: int = 0,
    ) -> None:
        self._anchors = anchors
        self._policy = policy
        self._security_version_floor = security_version_floor
        self._now = now

    def with_anchors(self, anchors: TrustAnchors) -> Verifier:
        """Return a verifier with the current policy for the evidence of another region."""
        return Verifier(anchors, self._policy, self._now, self._security_version_floor)

    def replace_policy(self, policy: ReleasePolicy, security_version_floor: int) -> None:
        """Use a new policy and minimum security version for later verifications."""
        self._security_version_floor = security_version_floor
        self._policy = policy

    def verify(self, evidence: evidence_pb2.Evidence, expected: Expected) -> Claims:
        """Verify evidence and return its claims.

        Raises:
            EvidenceRefused: A chain or signature is invalid, or the claims do not match the expected values,
                the minimum security version or the policy.
        """
        now = self._now()
        platform, platform_uri, _ = open_token(
            evidence.platform_token, self._anchors.platform_root, "platform", now
        )
        owner, owner_uri, _ = open_token(evidence.owner_token, self._anchors.owner_root, "owner", now)
        if platform != owner:
            raise EvidenceRefused("the platform token and the owner token contain different claims")
        try:
            claims = Claims.decode(platform)
        except Exception:  # noqa: BLE001 - the CBOR parser raises several types
            raise EvidenceRefused("the claims in the evidence are malformed") from None
        names = (
            f"spiffe://{claims.pool_id}/platform/{claims.partition_index}",
            f"spiffe://{claims.pool_id}/partition/{claims.partition_index}",
        )
        if (platform_uri, owner_uri) != names:
            raise EvidenceRefused(
                "the evidence's signing certificates do not match the partition in its claims"
            )
        self._check_expected(claims, expected)
        if claims.security_version < self._security_version_floor:
            raise EvidenceRefused(
                "the attested firmware's security version is below the pool's minimum",
                claim="mhsm.security_version",
            )
        try:
            release_policy.require(self._policy, admission.AUTHORITY, claims.as_dict())
        except PolicyNotMet as unmet:
            message = f"the evidence does not meet the admission policy: {unmet}"
            raise EvidenceRefused(message, claim=unmet.claim) from None
        return claims

    def _check_expected(self, claims: Claims, expected: Expected) -> None:
        if expected.pool_id and claims.pool_id != expected.pool_id:
            raise EvidenceRefused("the evidence is from another pool")
        if expected.partition_index is not None and claims.partition_index != expected.partition_index:
            raise EvidenceRefused("the evidence is from another partition")
        if claims.boot_count < expected.boot_count_min:
            raise EvidenceRefused(
                "the attestation evidence is out of date: it is from an earlier start of the partition, "
                "which has since restarted"
            )
        if claims.nonce != expected.nonce:
            raise EvidenceRefused("the evidence is not fresh: it was issued for another nonce")
        if claims.exchange_key != _digest(expected.exchange_key):
            raise EvidenceRefused(
                "the attestation evidence was issued for another exchange key than the expected one"
            )
        if expected.peer_tls_key and claims.peer_tls_key != _digest(expected.peer_tls_key):
            raise EvidenceRefused("the evidence does not match the TLS key of the connected peer")
        if claims.report_data != expected.report_data:
            raise EvidenceRefused(
                "the evidence was issued for another purpose: its report data does not match"
            )
        if claims.expires_at and claims.expires_at <= self._now().timestamp():
            raise EvidenceRefused("the evidence has expired", claim="exp")


def open_token(
    token: bytes, root: x509.Certificate, what: str, now: datetime
) -> tuple[bytes, str, x509.Certificate]:
    """Verify a COSE_Sign1 token, and return its payload and its signer's URI and certificate.

    ``what`` is "platform" or "owner", for error messages.

    Raises:
        EvidenceRefused: The token is missing, too large or does not verify.
    """
    if not token or len(token) > limits.EVIDENCE_TOKEN_BYTES_MAX:
        raise EvidenceRefused(
            f"the {what}'s token is missing or larger than {limits.EVIDENCE_TOKEN_BYTES_MAX} bytes"
        )
    try:
        payload, uri, certificate = _verified_token(token, root)
    except Exception:  # noqa: BLE001 - the CBOR, COSE and X.509 parsers raise many types
        text = f"the {what}'s token does not verify under the {what} root of this pool"
        raise EvidenceRefused(text) from None
    if not certificate.not_valid_before_utc <= now <= certificate.not_valid_after_utc:
        raise EvidenceRefused(
            f"the {what}'s token does not verify: its certificate is expired or not yet valid; check this "
            f"machine's clock, which shows {now:%Y-%m-%d}"
        )
    return payload, uri, certificate


def claimed_pool_id(evidence: evidence_pb2.Evidence) -> str:
    """Return the unverified pool ID, or "" if the evidence cannot be parsed. Use it only in messages."""
    claims = unverified_claims(evidence)
    return claims.pool_id if claims else ""


def unverified_claims(evidence: evidence_pb2.Evidence) -> Claims | None:
    """Return the claims of attestation evidence for display, or None if it cannot be parsed."""
    import cbor2

    try:
        if len(evidence.platform_token) > limits.EVIDENCE_TOKEN_BYTES_MAX:
            return None
        _, _, payload, _ = cbor2.loads(evidence.platform_token).value
        return Claims.decode(payload)
    except Exception:  # noqa: BLE001 - the CBOR parser raises several types
        return None


@lru_cache(maxsize=16)
def verified_statement(token: bytes, root: x509.Certificate) -> tuple[bytes, str]:
    """Verify a signed token against ``root``, and return its payload and the signer's URI.

    Certificate expiry is ignored, because these tokens must remain verifiable for a long time.

    The result does not depend on the current time, so it can be cached. Caching saves work, because a
    partition sends the same token with every audit log checkpoint that it signs or cosigns.

    Raises:
        EvidenceRefused: The token does not verify under this root.
    """
    try:
        if len(token) > limits.EVIDENCE_TOKEN_BYTES_MAX:
            raise ValueError(f"the token must be at most {limits.EVIDENCE_TOKEN_BYTES_MAX} bytes")
        payload, uri, _ = _verified_token(token, root)
    except Exception:  # noqa: BLE001 - the CBOR, COSE and X.509 parsers raise many types
        raise EvidenceRefused(
            "the signed token cannot be verified with this pool's root certificate"
        ) from None
    return payload, uri


def _verified_token(token: bytes, root: x509.Certificate) -> tuple[bytes, str, x509.Certificate]:
    import cbor2
    from cwt import COSE, COSEKey

    outer = cbor2.loads(token)
    protected, unprotected, _, _ = outer.value
    header = cbor2.loads(protected)
    if outer.tag != _COSE_SIGN1 or unprotected != {} or set(header) != {1, X5CHAIN}:
        raise ValueError("the token must be a COSE_Sign1 with only the protected headers alg and x5chain")
    if header[1] != ALGORITHM or cbor2.dumps(outer, canonical=True) != token:
        raise ValueError("the token must use ES256 and deterministic CBOR")
    certificate = x509.load_der_x509_certificate(header[X5CHAIN])
    certificate.verify_directly_issued_by(root)
    key = certificate.public_key()
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise ValueError("the signing key must be a P-256 key")
    pem = key.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    payload = COSE.new().decode(token, COSEKey.from_pem(pem))
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    (uri,) = names.get_values_for_type(x509.UniformResourceIdentifier)
    return payload, uri, certificate


def _digest(key: bytes) -> bytes:
    return hashlib.sha256(key).digest() if key else b""
