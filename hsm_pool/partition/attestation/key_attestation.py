"""Key attestation: proof, verifiable offline, of a key version's properties and of the pool that holds it.

The fields match Azure's ``attestation`` object, but the blobs in them have a different format and version
string, because only the HSM vendor can produce Azure's format.

Each blob is a nested CBOR Web Token (RFC 8392). The partition signs the claims with its platform key, and
then signs the result with a key that the pool owner's CA certified. The first signature proves that an HSM
holds the key, and the second proves that this HSM belongs to the pool. The platform is simulated; see
docs/concepts/threat-model.md for the consequences.
"""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from cryptography import x509

from hsm_pool import limits
from hsm_pool.errors import EvidenceRefused
from hsm_pool.partition.attestation.evidence import Attester
from hsm_pool.partition.attestation.key_claims import KeyClaims, Part
from hsm_pool.partition.attestation.verifier import TrustAnchors, open_token
from hsm_pool.partition.core.model import ObjectVersion
from security_domain.encoding import decode_lenient, encode, field_mismatch

VERSION: Final = "MHSM-SIMULATOR-1"
"""Identifies the blob format, which is specific to this simulator."""

_FIELDS = ("certificatePemFile", "privateKeyAttestation", "version")
_PUBLIC = "publicKeyAttestation"


@dataclass(frozen=True, slots=True)
class KeyAttestation:
    """The fields of Azure's key attestation response, as raw bytes."""

    certificates_pem: bytes
    """The certificate chains of the platform key and of the owner-certified key, in that order.

    Each chain is the partition's certificate followed by its root certificate.
    """
    private_key: bytes
    public_key: bytes
    """The attestation of the public key; b"" for a symmetric key."""
    version: str = VERSION

    def to_json(self) -> dict[str, str]:
        """Return the fields under Azure's names, with bytes in base64url."""
        fields = {
            "certificatePemFile": encode(self.certificates_pem),
            "privateKeyAttestation": encode(self.private_key),
            "version": self.version,
        }
        if self.public_key:
            fields[_PUBLIC] = encode(self.public_key)
        return fields

    @staticmethod
    def from_json(content: Any) -> KeyAttestation:
        """Parse an attestation from its JSON object.

        Raises:
            ValueError: A field is missing, unknown or malformed.
        """
        if mismatch := field_mismatch(content, _FIELDS, [_PUBLIC]):
            raise ValueError(f"invalid attestation: {mismatch}")
        if not all(isinstance(value, str) for value in content.values()):
            raise ValueError("every field of an attestation must be a string")
        try:
            return KeyAttestation(
                decode_lenient(content["certificatePemFile"]),
                decode_lenient(content["privateKeyAttestation"]),
                decode_lenient(content.get(_PUBLIC, "")),
                content["version"],
            )
        except ValueError:
            raise ValueError("the certificates and blobs of an attestation must be base64url") from None


def attest(version: ObjectVersion, attester: Attester) -> KeyAttestation:
    """Attest a key version. A partition always returns the same bytes for the same version."""
    claims = KeyClaims.from_version(version, Part.PRIVATE, attester.pool_id, attester.partition_index)
    public = dataclasses.replace(claims, part=Part.PUBLIC)
    return KeyAttestation(
        certificates_pem=attester.certificates_pem,
        private_key=attester.certify_key(claims.encode()),
        public_key=attester.certify_key(public.encode()) if claims.public_key else b"",
    )


def verify(attestation: KeyAttestation, anchors: TrustAnchors, now: datetime) -> KeyClaims:
    """Verify an untrusted attestation offline and return its claims. Certificates must be valid at ``now``.

    Raises:
        EvidenceRefused: A chain or signature does not verify, or the two blobs and the certificates are
            inconsistent.
    """
    if attestation.version != VERSION:
        raise EvidenceRefused(f"the attestation version must be {VERSION}, got {attestation.version!r}")
    claims, certificates = _verify_blob(attestation.private_key, anchors, now)
    if claims.part is not Part.PRIVATE:
        raise EvidenceRefused("privateKeyAttestation must attest the private key, not the public key")
    if claims.public_key:
        public, others = _verify_blob(attestation.public_key, anchors, now)
        if public != dataclasses.replace(claims, part=Part.PUBLIC) or others != certificates:
            raise EvidenceRefused("publicKeyAttestation does not match privateKeyAttestation")
    elif attestation.public_key:
        raise EvidenceRefused("the attestation of a symmetric key must not have publicKeyAttestation")
    if _certificates(attestation.certificates_pem) != certificates:
        raise EvidenceRefused(
            "certificatePemFile does not match the signing certificates and the trusted roots"
        )
    return claims


def _verify_blob(
    token: bytes, anchors: TrustAnchors, now: datetime
) -> tuple[KeyClaims, list[x509.Certificate]]:
    inner, owner_uri, owner = open_token(token, anchors.owner_root, "owner", now)
    data, platform_uri, platform = open_token(inner, anchors.platform_root, "platform", now)
    try:
        claims = KeyClaims.decode(data)
    except Exception:  # noqa: BLE001 - the CBOR parser raises several types
        raise EvidenceRefused("the token does not contain valid key attestation claims") from None
    names = (
        f"spiffe://{claims.pool_id}/platform/{claims.partition_index}",
        f"spiffe://{claims.pool_id}/partition/{claims.partition_index}",
    )
    if (platform_uri, owner_uri) != names:
        raise EvidenceRefused(
            "the attestation's signing certificates do not match the partition in its claims"
        )
    return claims, [platform, anchors.platform_root, owner, anchors.owner_root]


def _certificates(data: bytes) -> list[x509.Certificate]:
    if len(data) > limits.EVIDENCE_TOKEN_BYTES_MAX:
        raise EvidenceRefused(
            f"certificatePemFile must be at most {limits.EVIDENCE_TOKEN_BYTES_MAX} bytes, got {len(data)}"
        )
    try:
        return x509.load_pem_x509_certificates(data)
    except ValueError:
        raise EvidenceRefused("certificatePemFile must contain PEM certificates") from None
