"""Creates, imports, merges and updates vault certificates. The keys service deletes and purges them."""

from __future__ import annotations

import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, TypeVar

from hsm_pool.errors import CertificateNotFound, InvalidField
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.certificates import (
    certificate_issuers,
    certificate_policy,
    certificate_requests,
    certificates,
)
from hsm_pool.partition.core.certificates.certificate_policy import CertificatePolicy
from hsm_pool.partition.core.certificates.certificate_requests import ValidityLimit
from hsm_pool.partition.core.commands import (
    CertificateReply,
    ChangeCertificate,
    DeletedKeyReply,
    Reply,
    SetIssuer,
    StoreCertificate,
    UpdateKeyVersion,
    UpdateVault,
    VersionReply,
)
from hsm_pool.partition.core.model import (
    CertificateRecord,
    KeyRecord,
    KeyVersionRecord,
    PendingCertificate,
    Retention,
    VaultRecord,
    version_name,
)
from hsm_pool.partition.core.objects import key_names, lifecycle, places, vaults
from hsm_pool.partition.core.state import View
from hsm_pool.partition.crypto.key_generation import KeyMaterial
from hsm_pool.partition.pki import certificate_creation, certificate_files, certificate_reading
from hsm_pool.partition.pki import certificates as x509
from hsm_pool.partition.pki.certificate_creation import NewCertificate
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.runtime.serving import Serving
from hsm_pool.partition.services.pipeline import mutations
from hsm_pool.partition.services.pipeline.call import Call, KeyReference
from hsm_pool.partition.services.pipeline.mutations import Request

A = TypeVar("A")


@dataclass(frozen=True, slots=True)
class CertificateVersion:
    """A version of a certificate with its chain, as lists show it."""

    version: KeyVersionRecord
    retention: Retention
    chain: tuple[bytes, ...]
    """DER certificates; empty while the certificate is pending."""
    request: bytes

    @property
    def leaf(self) -> bytes:
        """The DER certificate that matches this version's public key."""
        return certificate_reading.leaf(self.chain, self.version.public_key_der) or self.chain[0]

    @property
    def subject(self) -> str:
        """The subject, in Windows distinguished name syntax."""
        return certificate_reading.facts(self.leaf).subject

    @property
    def thumbprint(self) -> str:
        """The leaf's SHA-1 hash in base64url, which Azure calls x5t."""
        return certificate_reading.facts(self.leaf).x5t


@dataclass(frozen=True, slots=True)
class FoundCertificate(CertificateVersion):
    """A version together with the policy and operation that all versions share."""

    key: KeyRecord

    @property
    def shared(self) -> CertificateRecord:
        """The policy and latest operation, which all versions share."""
        assert self.key.certificate is not None
        return self.key.certificate


@dataclass(frozen=True, slots=True)
class Wanted:
    """The caller's options for a certificate to create, import or merge."""

    policy: Mapping[str, Any] | None = None
    """The policy in Azure's JSON; None to use the existing certificate's policy, if there is one."""
    enabled: bool | None = None
    tags: Mapping[str, str] = field(default_factory=dict)
    keep_order: bool = False
    validity: ValidityLimit | None = None
    empty_tags: bool = False


@dataclass(frozen=True, slots=True)
class CertificateUpdate:
    """What an update sets; None leaves a field unchanged."""

    enabled: bool | None = None
    tags: Mapping[str, str] | None = None
    policy: Mapping[str, Any] | None = None
    """Azure's JSON of a partial policy."""
    validity: ValidityLimit | None = None


class Certificates:
    """Certificate operations on one partition."""

    def __init__(self, partition: Partition) -> None:
        self._partition = partition

    # -- reading -------------------------------------------------------------------------

    def get(self, call: Call, certificate: KeyReference) -> FoundCertificate:
        """Return a certificate version with its chain and policy.

        Raises:
            CertificateNotFound: The certificate or version does not exist.
        """

        def decide(view: View) -> CertificateReply:
            key = lifecycle.active_key(view, certificate.key_id)
            version = lifecycle.version_of(view, key, certificate.version_id)
            return CertificateReply(key, version, vaults.retention_of(view, key.key_id))

        serving = self._partition.serving()
        decision = roles.permitted(call.access_to_key(certificate), decide)
        return self.opened(serving.replica.consult(decision, call.deadline).value)

    def opened(self, reply: Reply) -> FoundCertificate:
        """Decrypt the certificate chain of a reply, and return it with the certificate's record."""
        assert isinstance(reply, CertificateReply | DeletedKeyReply)
        found = self.listed(reply)
        return FoundCertificate(found.version, found.retention, found.chain, found.request, reply.key)

    def listed(self, reply: VersionReply | CertificateReply | DeletedKeyReply) -> CertificateVersion:
        """Return an item of a list. It uses only the reply, because the state may have changed since."""
        content = certificate_creation.content_of(self._partition.serving().keyring(), reply.version)
        return CertificateVersion(reply.version, reply.retention, tuple(content.chain), content.request)

    def operation(self, call: Call, certificate: KeyReference, request_id: str = "") -> FoundCertificate:
        """Return a certificate with the version of its latest operation, optionally matching a request id.

        Raises:
            CertificateNotFound: The certificate has no operation, or its request id differs.
        """

        def decide(view: View) -> CertificateReply:
            key = lifecycle.active_key(view, certificate.key_id)
            pending = key.certificate.pending if key.certificate else None
            if pending is None or (request_id and pending.request_id != request_id):
                raise CertificateNotFound(
                    f"Pending Certificate not found: {places.name_of(key.key_id)}", what="PendingCertificate"
                )
            version = view.get(version_name(key.key_id, pending.version_id))
            if not isinstance(version, KeyVersionRecord):
                version = lifecycle.version_of(view, key)
            return CertificateReply(key, version, vaults.retention_of(view, key.key_id))

        serving = self._partition.serving()
        decision = roles.permitted(call.access_to_key(certificate), decide)
        return self.opened(serving.replica.consult(decision, call.deadline).value)

    # -- creating ------------------------------------------------------------------------

    def create(self, call: Call, certificate: KeyReference, wanted: Wanted, request: Request[A]) -> A:
        """Create a certificate or a new version. With an external CA, it stays pending until merged.

        Raises:
            InvalidField: The policy is invalid or its issuer is unknown.
            MHSMError: The command is rejected.
        """
        serving, access = self._partition.serving(), call.access_to_key(certificate)
        previous = mutations.answered(serving, call, access, request)
        if previous is not None:
            return previous

        def attempt() -> A:
            vault, stored, before = _read(serving, call, certificate)
            policy = _policy(wanted, stored)
            certificate_issuers.check_issuer(vault, policy.issuer.name)
            generator, seconds = self._partition.key_generator, max(0.1, call.deadline.remaining())
            material = certificate_creation.next_material(
                serving.keyring(), generator, policy, before, seconds
            )
            signing_request = x509.signing_request(
                policy, certificate_creation.private_key(material.material)
            )
            chain = certificate_creation.issued(serving.keyring(), vault, policy, material, serving.now_ms())
            new = _new(certificate, wanted, policy, material, chain, signing_request)
            status = certificates.COMPLETED if chain else certificates.IN_PROGRESS
            operation = PendingCertificate(uuid.uuid4().hex, new.version_id, status)
            command = _store_command(serving, wanted, new, operation)
            if wanted.policy is None:
                command = replace(command, keeps_policy=True, policy_before=stored)
            return _commit(serving, call, command, request)

        return mutations.retry_on_conflict(attempt)

    def import_certificate(
        self,
        call: Call,
        certificate: KeyReference,
        value: str,
        password: str,
        wanted: Wanted,
        request: Request[A],
    ) -> A:
        """Import a certificate with its private key.

        Raises:
            InvalidField: The value is not a valid certificate with a private key, or the policy is invalid.
            MHSMError: The command is rejected.
        """
        serving = self._partition.serving()
        previous = mutations.answered(serving, call, call.access_to_key(certificate), request)
        if previous is not None:
            return previous
        found = certificate_files.imported(
            value, password, keep_order=wanted.keep_order, now_ms=serving.now_ms()
        )
        derived = certificate_files.derived_policy(found)

        def attempt() -> A:
            stored = _read(serving, call, certificate)[1]
            before = certificate_policy.of_json(stored) if stored else None
            policy = certificate_requests.imported_policy(derived, wanted.policy or {}, before)
            new = _new(certificate, wanted, policy, found.key, found.chain)
            command = replace(_store_command(serving, wanted, new, None), policy_before=stored)
            return _commit(serving, call, command, request)

        return mutations.retry_on_conflict(attempt)

    def merge(
        self, call: Call, certificate: KeyReference, x5c: Sequence[str], wanted: Wanted, request: Request[A]
    ) -> A:
        """Merge a certificate signed by an external CA with the key of the pending operation.

        Raises:
            CertificateNotFound: No operation is pending.
            InvalidField: The certificate does not match the pending key.
            MHSMError: The command is rejected.
        """
        serving = self._partition.serving()
        previous = mutations.answered(serving, call, call.access_to_key(certificate), request)
        if previous is not None:
            return previous

        def attempt() -> A:
            waiting = self.operation(call, certificate)
            pending, stored = waiting.shared.pending, waiting.shared.policy
            if pending is None or not pending.waits:
                name = places.name_of(certificate.key_id)
                raise CertificateNotFound(f"Pending Certificate not found: {name}", what="PendingCertificate")
            content = certificate_creation.content_of(serving.keyring(), waiting.version)
            material = certificate_creation.material_of(
                serving.keyring(), waiting.version, content.private_key
            )
            keep_order = waiting.version.keep_order
            chain = certificate_files.merged(x5c, material.public_key_der, keep_order=keep_order)
            new = NewCertificate(
                certificate.key_id,
                certificate_policy.of_json(stored),
                material,
                chain,
                waiting.request,
                pending.version_id,
                enabled=not content.disabled if wanted.enabled is None else wanted.enabled,
                tags=wanted.tags or waiting.version.tags,
                empty_tags=wanted.empty_tags or waiting.version.empty_tags,
                keep_order=keep_order,
            )
            command = _store_command(serving, wanted, new, replace(pending, status=certificates.COMPLETED))
            command = replace(command, completes=pending.request_id, keeps_policy=True, policy_before=stored)
            return _commit(serving, call, command, request)

        return mutations.retry_on_conflict(attempt)

    # -- changing ------------------------------------------------------------------------

    def update(
        self, call: Call, certificate: KeyReference, change: CertificateUpdate, request: Request[A]
    ) -> A:
        """Update a version and the certificate's policy in one command.

        Raises:
            InvalidField: The update is invalid.
            MHSMError: The command is rejected.
        """
        serving, access = self._partition.serving(), call.access_to_key(certificate)
        previous = mutations.answered(serving, call, access, request)
        if previous is not None:
            return previous
        names = ("enabled", "tags", "policy")
        call.record.changed = tuple(name for name in names if getattr(change, name) is not None)

        def attempt() -> A:
            found, now_ms = self.get(call, certificate), serving.now_ms()
            if change.validity:
                change.validity.check(now_ms, found.version.not_before_ms, found.version.expires_ms)
            command = UpdateKeyVersion(
                now_ms,
                certificate.key_id,
                found.version.version_id,
                enabled=change.enabled,
                tags=change.tags,
                certificate=_policy_command(found, change.policy, now_ms) if change.policy else None,
            )
            return mutations.commit(serving, call, access, command, request)

        return mutations.retry_on_conflict(attempt)

    def update_policy(
        self, call: Call, certificate: KeyReference, given: Mapping[str, Any], request: Request[A]
    ) -> A:
        """Update the policy, which applies from the next version.

        Raises:
            InvalidField: The resulting policy is invalid.
            MHSMError: The command is rejected.
        """
        serving = self._partition.serving()
        previous = mutations.answered(serving, call, call.access_to_key(certificate), request)
        if previous is not None:
            return previous

        def attempt() -> A:
            command = _policy_command(self.get(call, certificate), given, serving.now_ms())
            return mutations.commit(serving, call, call.access_to_key(certificate), command, request)

        return mutations.retry_on_conflict(attempt)

    def change_operation(
        self, call: Call, certificate: KeyReference, request: Request[A], *, forget: bool = False
    ) -> A:
        """Cancel a pending certificate operation or, with ``forget``, delete the operation.

        Raises:
            CertificateNotFound: The certificate has no operation.
            InvalidField: The operation to cancel has already finished.
        """
        serving = self._partition.serving()
        previous = mutations.answered(serving, call, call.access_to_key(certificate), request)
        if previous is not None:
            return previous
        found = self.operation(call, certificate)
        pending = found.shared.pending
        assert pending is not None
        if not forget:
            pending = replace(pending, status=certificates.CANCELLED, cancellation_requested=True)
        command = ChangeCertificate(serving.now_ms(), found.key.key_id, operation=pending, forget=forget)
        return mutations.commit(serving, call, call.access_to_key(certificate), command, request)

    # -- contacts and issuers ------------------------------------------------------------

    def vault(self, call: Call) -> VaultRecord:
        """Return the vault, with contacts and issuers.

        Raises:
            VaultNotFound: The vault does not exist or is soft-deleted.
        """
        decision = roles.permitted(call.access(), lambda view: vaults.vault(view, call.vault))
        return self._partition.serving().replica.consult(decision, call.deadline).value

    def now_ms(self) -> int:
        """Return the pool time for a command's timestamp, in Unix milliseconds."""
        return self._partition.serving().now_ms()

    def change_vault(self, call: Call, change: UpdateVault | SetIssuer, request: Request[A]) -> A:
        """Change contacts or issuers.

        Raises:
            MHSMError: The command is rejected.
        """
        return mutations.commit(self._partition.serving(), call, call.access(), change, request)


def _read(
    serving: Serving, call: Call, certificate: KeyReference
) -> tuple[VaultRecord, str, list[KeyVersionRecord]]:
    """Return the vault, the stored policy ("" if none), and the newest versions of the key and the secret."""

    def decide(view: View) -> tuple[VaultRecord, str, list[KeyVersionRecord]]:
        vault = vaults.vault(view, places.vault_of(certificate.key_id))
        key = key_names.find(view, certificate.key_id)
        if key is None or key.certificate is None:
            return vault, "", []
        linked = [] if key.deleted else certificates.linked_versions(view, lifecycle.version_of(view, key))
        return vault, key.certificate.policy, linked

    return serving.replica.consult(
        roles.permitted(call.access_to_key(certificate), decide), call.deadline
    ).value


def _policy(wanted: Wanted, stored: str) -> CertificatePolicy:
    before = certificate_policy.of_json(stored) if stored else None
    if wanted.policy is not None:
        return certificate_requests.new_policy(wanted.policy, before)
    if before is None:
        raise InvalidField("a new certificate needs a policy", field="policy")
    return before


def _policy_command(found: FoundCertificate, given: Mapping[str, Any], now_ms: int) -> ChangeCertificate:
    stored = found.shared.policy
    policy = certificate_requests.updated_policy(certificate_policy.of_json(stored), given, now_ms)
    return ChangeCertificate(now_ms, found.key.key_id, certificate_policy.as_json(policy), stored)


def _store_command(
    serving: Serving, wanted: Wanted, new: NewCertificate, operation: PendingCertificate | None
) -> StoreCertificate:
    """Seal a version under the stored spelling of its name, and check the requested validity."""
    now_ms = serving.now_ms()
    with serving.replica.condition:
        known = key_names.spellings(serving.replica.state, new.key_id)
    versions = certificate_creation.versions(
        serving.keyring(), replace(new, key_id=known[0].key_id) if known else new, now_ms
    )
    for limit in (
        wanted.validity,
        ValidityLimit.parse(certificate_requests.policy_attributes(wanted.policy)),
    ):
        if limit:
            limit.check(now_ms, versions[0].not_before_ms, versions[0].expires_ms)
    record = known[0].certificate if known else None
    shared = certificates.shared(record, certificate_policy.as_json(new.policy), now_ms)
    return StoreCertificate(now_ms, versions, replace(shared, pending=operation))


def _commit(serving: Serving, call: Call, command: StoreCertificate, request: Request[A]) -> A:
    version = command.versions[0]
    call.record.key_version = version.version_id
    return mutations.commit(serving, call, call.access(roles.key_scope(version.key_id)), command, request)


def _new(
    certificate: KeyReference,
    wanted: Wanted,
    policy: CertificatePolicy,
    material: KeyMaterial,
    chain: tuple[bytes, ...],
    request: bytes = b"",
) -> NewCertificate:
    policy_enabled = certificate_requests.policy_attributes(wanted.policy).flag("enabled")
    return NewCertificate(
        certificate.key_id,
        policy,
        material,
        chain,
        request,
        enabled=False not in {wanted.enabled, policy_enabled},
        tags=wanted.tags,
        empty_tags=wanted.empty_tags,
        keep_order=wanted.keep_order,
    )
