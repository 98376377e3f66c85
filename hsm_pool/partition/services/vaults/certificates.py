"""Creates, imports, merges and updates vault certificates.

Certificates are deleted and purged in the same way as keys, so the keys service implements those operations.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, TypeVar

from hsm_pool.errors import InvalidField, VersionUnreadable
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.certificates import (
    certificate_issuers,
    certificate_policy,
    certificate_requests,
    certificates,
)
from hsm_pool.partition.core.certificates.certificate_policy import CertificatePolicy, KeyProperties
from hsm_pool.partition.core.certificates.certificate_requests import ValidityLimit
from hsm_pool.partition.core.commands import (
    Attributes,
    CertificateReply,
    ChangeCertificate,
    DeletedObjectReply,
    Reply,
    SetIssuer,
    StoreCertificate,
    UpdateObjectVersion,
    UpdateVault,
    VersionReply,
)
from hsm_pool.partition.core.model import (
    CertificateRecord,
    ObjectRecord,
    ObjectVersion,
    PendingCertificate,
    Retention,
    VaultRecord,
)
from hsm_pool.partition.core.objects import lifecycle, object_names, unreadable, vaults
from hsm_pool.partition.core.state import View
from hsm_pool.partition.crypto.key_generation import KeyMaterial
from hsm_pool.partition.pki import certificate_creation, certificate_files, certificate_reading
from hsm_pool.partition.pki import certificates as x509
from hsm_pool.partition.pki.certificate_creation import NewCertificate
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.runtime.serving import Serving
from hsm_pool.partition.services.objects.versions import check_chosen_id
from hsm_pool.partition.services.pipeline import mutations
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference
from hsm_pool.partition.services.pipeline.mutations import Request

A = TypeVar("A")
_Predecessor = tuple[VaultRecord, ObjectRecord | None, list[ObjectVersion]]
"""The stored records that a new certificate version depends on: the vault, the certificate if it exists, and
the latest versions of its key and secret.
"""
_Operation = tuple[ObjectRecord, PendingCertificate, ObjectVersion]
"""A certificate with its latest operation and that operation's version."""


@dataclass(frozen=True, slots=True)
class CertificateVersion:
    """A certificate version with its decrypted chain, but without the policy. Used in list responses."""

    version: ObjectVersion
    retention: Retention
    chain: tuple[bytes, ...]
    """DER certificates; empty while the certificate is pending."""
    request: bytes

    @property
    def leaf(self) -> bytes:
        """The leaf certificate in DER: the one in the chain that contains this version's public key."""
        return certificate_reading.leaf(self.chain, self.version.certificate.public_key_der) or self.chain[0]

    @property
    def subject(self) -> str:
        """The subject, in Windows distinguished name syntax."""
        return certificate_reading.facts(self.leaf).subject

    @property
    def thumbprint(self) -> str:
        """The leaf's SHA-1 hash in base64url, which Azure calls x5t."""
        return certificate_reading.facts(self.leaf).x5t

    @property
    def is_pending(self) -> bool:
        return not self.chain and not unreadable.is_placeholder(self.version)


@dataclass(frozen=True, slots=True)
class FoundCertificate(CertificateVersion):
    """A certificate version, with the certificate's policy and its most recent creation operation."""

    record: ObjectRecord

    @property
    def shared(self) -> CertificateRecord:
        """The data that all versions of the certificate share: its policy and most recent operation."""
        assert self.record.certificate is not None
        return self.record.certificate


@dataclass(frozen=True, slots=True)
class CertificateOptions:
    policy: Mapping[str, Any] | None = None
    """The policy in Azure's JSON; None to use the existing certificate's policy, if there is one."""
    enabled: bool | None = None
    tags: Mapping[str, str] = field(default_factory=dict)
    keep_order: bool = False
    validity: ValidityLimit | None = None
    empty_tags: bool = False


@dataclass(frozen=True, slots=True)
class CertificateUpdate:
    """The certificate properties to update. None leaves a property unchanged."""

    enabled: bool | None = None
    tags: Mapping[str, str] | None = None
    policy: Mapping[str, Any] | None = None
    """The policy fields to change, in Azure's JSON format."""
    validity: ValidityLimit | None = None


class Certificates:
    def __init__(self, partition: Partition) -> None:
        self._partition = partition

    # -- reading -------------------------------------------------------------------------

    def get(self, call: Call, certificate: ObjectReference) -> FoundCertificate:
        def decide(view: View) -> CertificateReply:
            record = lifecycle.active_object(view, certificate.object_id)
            version = lifecycle.version_of(view, record, certificate.version_id)
            return CertificateReply(record, version, vaults.retention_of(view, record.object_id.vault))

        serving = self._partition.serving()
        decision = roles.permitted(call.access_to_object(certificate), decide)
        return self.open_reply(serving.replica.read(decision, call.deadline).value)

    def open_reply(self, reply: Reply) -> FoundCertificate:
        """Decrypt the certificate version in ``reply`` like :meth:`open_version`, and add its policy."""
        assert isinstance(reply, CertificateReply | DeletedObjectReply)
        opened = self.open_version(reply)
        return FoundCertificate(opened.version, opened.retention, opened.chain, opened.request, reply.record)

    def open_version(self, reply: VersionReply | CertificateReply | DeletedObjectReply) -> CertificateVersion:
        """Decrypt the certificate version in ``reply``, which is the result of an earlier read or write.

        This method uses only the data in ``reply``. It does not read the stored records again, because they
        may have changed since ``reply`` was built.
        """
        version = reply.version
        try:
            content = certificate_creation.content_of(self._partition.serving().keyring(), version)
        except VersionUnreadable:
            # Lists, deletion and recovery must keep working. Requests for the version itself fail.
            if isinstance(reply, CertificateReply) and not unreadable.is_placeholder(version):
                raise
            placeholder = unreadable.placeholder(version.object_id, version.version_id)
            return CertificateVersion(placeholder, reply.retention, (), b"")
        return CertificateVersion(version, reply.retention, tuple(content.chain), content.request)

    def operation(self, call: Call, certificate: ObjectReference, request_id: str = "") -> FoundCertificate:
        """Return the certificate version that the latest certificate operation created or is creating.

        Raises:
            CertificateNotFound: The certificate has no operation, or ``request_id`` is given and is not the
                operation's.
        """

        def decide(view: View) -> CertificateReply:
            record = lifecycle.active_object(view, certificate.object_id)
            _, version = certificates.operation_of(view, record, request_id)
            return CertificateReply(record, version, vaults.retention_of(view, record.object_id.vault))

        serving = self._partition.serving()
        decision = roles.permitted(call.access_to_object(certificate), decide)
        return self.open_reply(serving.replica.read(decision, call.deadline).value)

    # -- creating ------------------------------------------------------------------------

    def create(
        self, call: Call, certificate: ObjectReference, options: CertificateOptions, request: Request[A]
    ) -> A:
        """Create a certificate, or a new version of an existing certificate.

        If the issuer is an external CA, the version stays pending until the signed certificate is merged.

        Raises:
            InvalidField: The policy is invalid or its issuer is unknown.
        """
        serving = self._partition.serving()
        check_chosen_id(self._partition, certificate)
        generated: dict[KeyProperties, KeyMaterial] = {}

        def generate(policy: CertificatePolicy) -> KeyMaterial:
            """Reuse the key after a write conflict, because generating an RSA key can take seconds."""
            if policy.key_props not in generated:
                generator, deadline = self._partition.key_generator, call.deadline
                generated[policy.key_props] = certificate_creation.new_material(generator, policy, deadline)
            return generated[policy.key_props]

        def read(view: View) -> _Predecessor:
            vault = vaults.vault(view, certificate.object_id.vault)
            record = object_names.find(view, certificate.object_id)
            if record is None or record.deleted:
                return vault, record, []
            try:
                return vault, record, certificates.linked_versions(view, lifecycle.version_of(view, record))
            except VersionUnreadable:
                if _policy(options, _stored_policy(record)).key_props.reuse_key:
                    raise
                return vault, record, []

        def prepare(found: _Predecessor) -> StoreCertificate:
            (vault, record, linked), keys = found, serving.keyring()
            policy = _policy(options, _stored_policy(record))
            certificate_issuers.check_issuer(vault, policy.issuer.name)
            material = certificate_creation.reusable_material(keys, policy, linked) or generate(policy)
            csr = x509.signing_request(policy, certificate_creation.private_key(material.material))
            chain = certificate_creation.issued(keys, vault, policy, material, serving.now_ms())
            new = _new(certificate, options, policy, material, chain, csr)
            status = certificates.COMPLETED if chain else certificates.IN_PROGRESS
            operation = PendingCertificate(uuid.uuid4().hex, new.version_id, status)
            return _store_command(serving, call, record, options, new, operation)

        return mutations.transact(serving, call, call.access_to_object(certificate), read, prepare, request)

    def import_certificate(
        self,
        call: Call,
        certificate: ObjectReference,
        value: str,
        password: str,
        options: CertificateOptions,
        request: Request[A],
    ) -> A:
        """Import a certificate with its private key.

        Raises:
            InvalidField: The value is not a valid certificate with a private key, or the policy is invalid.
        """
        serving = self._partition.serving()
        previous = mutations.stored_response(serving, call, call.access_to_object(certificate), request)
        if previous is not None:
            return previous
        check_chosen_id(self._partition, certificate)
        imported = certificate_files.parse_import(
            value, password, keep_order=options.keep_order, now_ms=serving.now_ms()
        )
        derived = certificate_files.derived_policy(imported)

        def read(view: View) -> ObjectRecord | None:
            return object_names.find(view, certificate.object_id)

        def prepare(record: ObjectRecord | None) -> StoreCertificate:
            policy = certificate_requests.imported_policy(
                derived, options.policy or {}, _stored_policy(record)
            )
            new = _new(certificate, options, policy, imported.key, imported.chain)
            return _store_command(serving, call, record, options, new, None)

        return mutations.transact(serving, call, call.access_to_object(certificate), read, prepare, request)

    def merge(
        self,
        call: Call,
        certificate: ObjectReference,
        x5c: Sequence[str],
        options: CertificateOptions,
        request: Request[A],
    ) -> A:
        """Merge a certificate signed by an external CA with the key of the pending operation.

        Raises:
            CertificateNotFound: No operation is pending.
            InvalidField: The certificate does not match the pending key.
        """
        serving = self._partition.serving()

        def prepare(found: _Operation) -> StoreCertificate:
            (record, pending, version), keys = found, serving.keyring()
            policy = _stored_policy(record)
            if policy is None or not pending.in_progress:
                raise certificates.no_operation(certificate.object_id)
            content = certificate_creation.content_of(keys, version)
            material = certificate_creation.material_of(keys, version, content.private_key)
            new = NewCertificate(
                certificate.object_id,
                policy,
                material,
                certificate_files.parse_merge(
                    x5c, material.public_key_der, keep_order=version.certificate.keep_order
                ),
                content.request,
                pending.version_id,
                enabled=not content.disabled if options.enabled is None else options.enabled,
                tags=options.tags or version.tags,
                empty_tags=options.empty_tags or version.empty_tags,
                keep_order=version.certificate.keep_order,
            )
            completed = replace(pending, status=certificates.COMPLETED)
            return _store_command(serving, call, record, options, new, completed)

        read = partial(_read_operation, certificate)
        return mutations.transact(serving, call, call.access_to_object(certificate), read, prepare, request)

    # -- changing ------------------------------------------------------------------------

    def update(
        self, call: Call, certificate: ObjectReference, change: CertificateUpdate, request: Request[A]
    ) -> A:
        """Update a certificate version's attributes and the certificate's policy in one transaction."""
        serving, access = self._partition.serving(), call.access_to_object(certificate)
        names = ("enabled", "tags", "policy")
        call.record.changed = tuple(name for name in names if getattr(change, name) is not None)
        command = UpdateObjectVersion(
            serving.now_ms(), *certificate, Attributes(change.enabled, tags=change.tags)
        )
        if not change.policy and not change.validity:
            return mutations.commit(serving, call, access, command, request)

        def read(view: View) -> tuple[ObjectRecord, ObjectVersion]:
            record = lifecycle.active_object(view, certificate.object_id)
            return record, lifecycle.version_of(view, record, certificate.version_id)

        def prepare(found: tuple[ObjectRecord, ObjectVersion]) -> UpdateObjectVersion:
            (record, version), now_ms = found, serving.now_ms()
            if change.validity:
                change.validity.check(now_ms, version.not_before_ms, version.expires_ms)
            policy = _policy_command(record, change.policy, now_ms) if change.policy else None
            return replace(command, time_ms=now_ms, change=policy)

        return mutations.transact(serving, call, access, read, prepare, request)

    def update_policy(
        self, call: Call, certificate: ObjectReference, given: Mapping[str, Any], request: Request[A]
    ) -> A:
        """Update a certificate's policy. The change applies to future versions of the certificate."""
        serving = self._partition.serving()
        return mutations.transact(
            serving,
            call,
            call.access_to_object(certificate),
            lambda view: lifecycle.active_object(view, certificate.object_id),
            lambda record: _policy_command(record, given, serving.now_ms()),
            request,
        )

    def change_operation(
        self, call: Call, certificate: ObjectReference, request: Request[A], *, forget: bool = False
    ) -> A:
        """Cancel a pending certificate operation. If ``forget`` is true, delete the operation instead.

        Raises:
            CertificateNotFound: The certificate has no operation.
            InvalidField: The operation to cancel has already finished.
        """
        serving = self._partition.serving()

        def prepare(found: _Operation) -> ChangeCertificate:
            record, pending, _ = found
            if not forget:
                if not pending.in_progress:
                    raise InvalidField(
                        "the certificate operation has already finished", field="cancellation_requested"
                    )
                pending = replace(pending, status=certificates.CANCELLED, cancellation_requested=True)
            return ChangeCertificate(serving.now_ms(), record.object_id, operation=pending, forget=forget)

        read = partial(_read_operation, certificate)
        return mutations.transact(serving, call, call.access_to_object(certificate), read, prepare, request)

    # -- contacts and issuers ------------------------------------------------------------

    def vault(self, call: Call) -> VaultRecord:
        """Return the record of the call's vault, which includes its certificate contacts and issuers.

        Raises:
            VaultNotFound: The vault does not exist or is soft-deleted.
        """
        decision = roles.permitted(call.access(), lambda view: vaults.vault(view, call.vault))
        return self._partition.serving().replica.read(decision, call.deadline).value

    def now_ms(self) -> int:
        return self._partition.serving().now_ms()

    def change_vault(self, call: Call, change: UpdateVault | SetIssuer, request: Request[A]) -> A:
        """Change a vault's certificate contacts or issuers, without reading the vault first.

        The change is applied to whatever state the vault has when the command is committed.
        """
        return mutations.commit(self._partition.serving(), call, call.access(), change, request)

    def modify_vault(
        self, call: Call, prepare: Callable[[VaultRecord], UpdateVault], request: Request[A]
    ) -> A:
        """Update a vault's certificate contacts or issuers in a read-modify-write transaction.

        ``prepare`` receives the vault's current record and returns the change to commit.
        """
        serving = self._partition.serving()
        return mutations.transact(
            serving, call, call.access(), lambda view: vaults.vault(view, call.vault), prepare, request
        )


def _read_operation(certificate: ObjectReference, view: View) -> _Operation:
    record = lifecycle.active_object(view, certificate.object_id)
    return record, *certificates.operation_of(view, record)


def _stored_policy(record: ObjectRecord | None) -> CertificatePolicy | None:
    return certificate_policy.parse_json(record.certificate.policy) if record and record.certificate else None


def _policy(options: CertificateOptions, stored: CertificatePolicy | None) -> CertificatePolicy:
    if options.policy is not None:
        return certificate_requests.new_policy(options.policy, stored)
    if stored is None:
        raise InvalidField("a new certificate needs a policy", field="policy")
    return stored


def _policy_command(record: ObjectRecord, given: Mapping[str, Any], now_ms: int) -> ChangeCertificate:
    stored = _stored_policy(record)
    assert stored is not None
    policy = certificate_requests.updated_policy(stored, given)
    return ChangeCertificate(now_ms, record.object_id, certificate_policy.as_json(policy))


def _store_command(
    serving: Serving,
    call: Call,
    record: ObjectRecord | None,
    options: CertificateOptions,
    new: NewCertificate,
    operation: PendingCertificate | None,
) -> StoreCertificate:
    """Build the store command that adds a new certificate version, after checking its validity period.

    The version's secret content is encrypted with the certificate's name as associated data. If the
    certificate already exists, its stored name is used for this, because the name in the request may differ
    in letter case.
    """
    now_ms = serving.now_ms()
    versions = certificate_creation.versions(
        serving.keyring(), replace(new, object_id=record.object_id) if record else new, now_ms
    )
    if options.validity:
        options.validity.check(now_ms, versions[0].not_before_ms, versions[0].expires_ms)
    shared = record.certificate if record else None
    # Compare parsed policies, because an older release may have stored the same policy as different JSON.
    if shared is None or new.policy != _stored_policy(record):
        shared = certificates.shared(shared, certificate_policy.as_json(new.policy), now_ms)
    call.record.key_version = new.version_id
    return StoreCertificate(now_ms, versions, replace(shared, pending=operation), new.issuer_common_name)


def _new(
    certificate: ObjectReference,
    options: CertificateOptions,
    policy: CertificatePolicy,
    material: KeyMaterial,
    chain: tuple[bytes, ...],
    request: bytes = b"",
) -> NewCertificate:
    policy_enabled = certificate_requests.policy_attributes(options.policy).flag("enabled")
    new = NewCertificate(
        certificate.object_id,
        policy,
        material,
        chain,
        request,
        enabled=False not in {options.enabled, policy_enabled},
        tags=options.tags,
        empty_tags=options.empty_tags,
        keep_order=options.keep_order,
    )
    return replace(new, version_id=certificate.version_id or new.version_id)
