"""Builds the three encrypted records of a certificate version: the certificate, its key and its secret."""

from __future__ import annotations

import base64
import os
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from cryptography.hazmat.primitives.serialization import load_der_private_key, load_der_public_key

from hsm_pool.common.azure.secret_properties import SecretProperties
from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.core.certificates import certificate_issuers, certificate_policy, certificates
from hsm_pool.partition.core.certificates.certificate_policy import PKCS12, SELF, UNKNOWN, CertificatePolicy
from hsm_pool.partition.core.commands import StoreCertificate
from hsm_pool.partition.core.model import (
    CertificatePayload,
    KeyOrigin,
    KeyPayload,
    KeyType,
    ObjectRecord,
    ObjectVersion,
    Payload,
    PendingCertificate,
    SecretPayload,
    VaultRecord,
)
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.crypto.key_generation import KeyGenerator, KeyMaterial
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.pki import certificate_files, certificate_reading, pfx
from hsm_pool.partition.pki import certificates as x509
from hsm_pool.partition.pki.certificates import PrivateKey
from hsm_pool.partition.store import vault_authority
from hsm_pool.partition.store.sealing import PoolKeys, open_version, seal_material
from mhsm.record.v1 import record_pb2


@dataclass(frozen=True, slots=True, repr=False)
class NewCertificate:
    """A certificate version that has not been stored yet."""

    object_id: ObjectId
    policy: CertificatePolicy
    material: KeyMaterial
    chain: tuple[bytes, ...] = ()
    """The chain as DER. It is empty while issuance is pending."""
    request: bytes = b""
    version_id: str = field(default_factory=lambda: os.urandom(16).hex())
    enabled: bool = True
    tags: Mapping[str, str] = field(default_factory=dict)
    empty_tags: bool = False
    keep_order: bool = False

    @property
    def issuer_common_name(self) -> str | None:
        leaf = certificate_reading.leaf(self.chain, self.material.public_key_der)
        return certificate_reading.issuer_common_name(leaf) if leaf else None


def private_key(material: SecretBytes) -> PrivateKey:
    """Parse a certificate's private key from PKCS #8 DER."""
    # It was validated when it was imported or generated; RSA validation holds the GIL for up to 0.3 s.
    key = load_der_private_key(material.reveal(), None, unsafe_skip_rsa_key_validation=True)
    assert isinstance(key, PrivateKey)
    return key


def versions(keys: PoolKeys, new: NewCertificate, now_ms: int) -> tuple[ObjectVersion, ...]:
    """Build the records to store for a new version of a certificate.

    The result always has a record for the certificate itself. If the certificate has already been issued, it
    also has records for the key and the secret that belong to the certificate.
    """
    material, is_issued = new.material, bool(new.chain)
    times = (0, 0)
    if is_issued:
        leaf = certificate_reading.leaf(new.chain, material.public_key_der)
        facts = certificate_reading.facts(leaf or new.chain[0])
        times = facts.not_before_ms, facts.expires_ms or 1  # 0 would mean that it has no expiry
    content = record_pb2.CertificateContent(
        private_key=b"" if is_issued else material.material.reveal(),
        chain=new.chain,
        request=new.request,
        disabled=not (is_issued or new.enabled),
    )
    public_key = material.key_type, material.curve, material.size_bits, material.public_key_der
    origin = KeyOrigin.GENERATED if new.request else KeyOrigin.IMPORTED

    def version(kind: ObjectKind, payload: Payload, data: SecretBytes) -> ObjectVersion:
        object_id = new.object_id.with_kind(kind)
        return ObjectVersion(
            object_id=object_id,
            version_id=new.version_id,
            payload=payload,
            sealed_material=seal_material(keys, object_id, new.version_id, payload, data),
            enabled=new.enabled and is_issued,
            not_before_ms=times[0],
            expires_ms=times[1],
            created_ms=now_ms,
            updated_ms=now_ms,
            tags=new.tags,
            empty_tags=new.empty_tags,
        )

    certificate = version(
        ObjectKind.CERTIFICATE,
        CertificatePayload(*public_key, is_issued, origin, new.keep_order),
        SecretBytes(content.SerializeToString(deterministic=True)),
    )
    if not is_issued:
        return (certificate,)
    key = KeyPayload(
        *public_key,
        certificate_policy.key_operations(new.policy),
        origin=origin,
        software=not new.policy.key_props.hsm,
        keep_order=new.keep_order,
    )
    secret = SecretPayload(SecretProperties(content_type=new.policy.content_type), origin, new.keep_order)
    return (
        certificate,
        version(ObjectKind.KEY, key, material.material),
        version(ObjectKind.SECRET, secret, _secret_value(new)),
    )


def _secret_value(new: NewCertificate) -> SecretBytes:
    """Build the value of a certificate's secret: the certificate chain as PEM or as a base64 PFX.

    The private key is included only if it is exportable.
    """
    key = private_key(new.material.material) if new.policy.key_props.exportable else None
    if new.policy.content_type != PKCS12:
        return certificate_files.as_pem(key, new.chain)
    return SecretBytes(base64.b64encode(certificate_files.as_pfx(key, new.chain).reveal()))


def content_of(keys: PoolKeys, version: ObjectVersion) -> record_pb2.CertificateContent:
    """Decrypt a certificate version's content: its chain, CSR and any pending private key."""
    return record_pb2.CertificateContent.FromString(open_version(keys, version).reveal())


def material_of(keys: PoolKeys, version: ObjectVersion, content: bytes = b"") -> KeyMaterial:
    """Return the key material of a certificate's key, decrypting it from the key version ``version``.

    A certificate that has not been issued yet has no key version. In that case, pass the certificate's own
    version as ``version``, and its already decrypted private key as ``content``.
    """
    material = SecretBytes(content) if content else open_version(keys, version)
    key = version.certificate if content else version.key
    return KeyMaterial(key.key_type, key.curve, key.size_bits, key.public_key_der, material)


def new_material(generator: KeyGenerator, policy: CertificatePolicy, deadline: Deadline) -> KeyMaterial:
    """Generate the key that a policy specifies. Raise Overloaded if that times out."""
    props = policy.key_props
    size_bits = 0 if props.key_type is KeyType.EC else props.size_bits
    return generator.generate(props.key_type, props.curve, size_bits, deadline=deadline)


def reusable_material(
    keys: PoolKeys, policy: CertificatePolicy, before: Sequence[ObjectVersion]
) -> KeyMaterial | None:
    """Return the private key to reuse for a certificate's next version, or None if a new key is needed.

    ``before`` has the key and secret records of the previous version, if there is one. Its key is reused only
    if the policy asks for reuse and the key still meets the policy, which may have changed since then. A new
    key is needed if the policy now specifies another type or size, requires an exportable key and the old key
    is not exportable, or requires an HSM key and the old key is a software key.
    """
    props = policy.key_props
    if props.reuse_key and len(before) == 2:
        version, secret = before
        key = version.key
        same_kind = (key.key_type, key.curve, key.size_bits) == (props.key_type, props.curve, props.size_bits)
        weaker = props.hsm and key.software
        if same_kind and not weaker and (not props.exportable or _includes_private_key(keys, secret)):
            return material_of(keys, version)
    return None


def _includes_private_key(keys: PoolKeys, version: ObjectVersion) -> bool:
    """Return whether a certificate's secret includes its private key."""
    value = open_version(keys, version).reveal()
    if version.secret.properties.content_type != PKCS12:
        return b"PRIVATE KEY" in value
    return bool(pfx.load(base64.b64decode(value), "").keys)


def issued(
    keys: PoolKeys, vault: VaultRecord, policy: CertificatePolicy, material: KeyMaterial, now_ms: int
) -> tuple[bytes, ...]:
    """Issue a certificate from the policy's issuer and return its chain.

    Returns () if the issuer is "Unknown": an external CA then signs the CSR, and the caller merges the
    result.

    Raises:
        InvalidField: A name in the policy cannot be encoded in a certificate.
    """
    name, key = policy.issuer.name, private_key(material.material)
    if name == UNKNOWN:
        return ()
    if name == SELF:
        return (x509.create_self_signed(policy, key, now_ms),)
    authority_key = vault_authority.key_of(keys, vault, name.lower())
    periods = x509.ca_periods(vault.created_ms, policy, now_ms)
    authority = x509.create_ca(f"CN={vault.name} {name.lower()}", authority_key, vault.created_ms, periods)
    public = load_der_public_key(material.public_key_der)
    assert isinstance(public, x509.PublicKey)
    return x509.issue(policy, public, authority, authority_key, now_ms), authority


def renewal(
    keys: PoolKeys,
    generator: KeyGenerator,
    vault: VaultRecord,
    key: ObjectRecord,
    newest: ObjectVersion,
    before: Sequence[ObjectVersion],
    now_ms: int,
    deadline: Deadline,
) -> StoreCertificate:
    """Build the command that renews a certificate. ``before`` has the key and secret of ``newest``.

    Raises:
        Overloaded: Key generation timed out.
        InvalidField: The issuer no longer exists, or the policy cannot be encoded in a certificate.
    """
    assert key.certificate is not None
    policy = certificate_policy.parse_json(key.certificate.policy)
    certificate_issuers.check_issuer(vault, policy.issuer.name)
    x509.check(policy)
    material = reusable_material(keys, policy, before) or new_material(generator, policy, deadline)
    new = NewCertificate(
        key.object_id,
        policy,
        material,
        issued(keys, vault, policy, material, now_ms),
        x509.signing_request(policy, private_key(material.material)),
        tags=newest.tags,
        empty_tags=newest.empty_tags,
        keep_order=newest.certificate.keep_order,
    )
    operation = PendingCertificate(uuid.uuid4().hex, new.version_id, certificates.COMPLETED)
    shared = replace(key.certificate, pending=operation)
    return StoreCertificate(now_ms, versions(keys, new, now_ms), shared, new.issuer_common_name)
