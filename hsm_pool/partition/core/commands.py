"""The commands that change a pool's state, and their replies.

The code that applies a command reads no clock and generates no keys, so commands carry the current time and
any new key material as fields.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from hsm_pool.partition.core.model import (
    AccessPolicy,
    AzurePolicyRecord,
    CancellationCause,
    CertificateRecord,
    Curve,
    ExternalEndpointChange,
    ExternalKeyManagerRecord,
    Fault,
    KeyOperation,
    KeyPayload,
    KeyReleasePolicy,
    KeyType,
    ObjectRecord,
    ObjectVersion,
    PaymentRecord,
    PendingCertificate,
    RecordName,
    RegionRecord,
    Restorable,
    RestoreAccount,
    Retention,
    RoleAssignment,
    RoleDefinitionRecord,
    RotationPolicy,
    SealedMaterial,
    SecretPayload,
    VaultRecord,
    Write,
)
from hsm_pool.partition.core.objects.ids import ObjectId


@dataclass(frozen=True, slots=True)
class CreateObjectVersion:
    """Adds a version to a key or secret, creating the object if it does not exist."""

    time_ms: int
    object_id: ObjectId
    version_id: str
    payload: KeyPayload | SecretPayload
    sealed_material: SealedMaterial
    enabled: bool = True
    not_before_ms: int = 0
    expires_ms: int = 0
    tags: Mapping[str, str] | None = None
    must_not_exist: bool = False
    empty_tags: bool = False
    rotation_policy: RotationPolicy | None = None
    """A policy to set in the same transaction. Its expiry time applies only to later versions."""


@dataclass(frozen=True, slots=True)
class Attributes:
    """The fields that a request can set on a version of any kind of object.

    None leaves a field unchanged in an update, and selects its default in a new version. A time of 0 clears
    that time.
    """

    enabled: bool | None = None
    not_before_ms: int | None = None
    expires_ms: int | None = None
    tags: Mapping[str, str] | None = None


@dataclass(frozen=True, slots=True)
class KeyChange:
    """The key-specific part of an update. None leaves a field unchanged."""

    key_operations: tuple[KeyOperation, ...] | None = None
    release_policy: KeyReleasePolicy | None = None
    derive_key: bool = False
    """The new ``KeyPayload.derive_key``. It applies only together with ``key_operations``."""


@dataclass(frozen=True, slots=True)
class SecretChange:
    """The secret-specific part of an update: new values for some ``SecretProperties``, by name."""

    properties: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class UpdateObjectVersion:
    """Updates one version of a key, secret or certificate. An empty ``version_id`` selects the latest."""

    time_ms: int
    object_id: ObjectId
    version_id: str
    attributes: Attributes
    change: KeyChange | SecretChange | ChangeCertificate | None = None


@dataclass(frozen=True, slots=True)
class DeleteObject:
    time_ms: int
    object_id: ObjectId


@dataclass(frozen=True, slots=True)
class RecoverDeletedObject:
    time_ms: int
    object_id: ObjectId


@dataclass(frozen=True, slots=True)
class PurgeDeletedObject:
    """``time_ms`` is the current time, as agreed by the clocks of a majority of the partitions."""

    time_ms: int
    object_id: ObjectId


@dataclass(frozen=True, slots=True)
class PurgeDueObject:
    """Purges a soft-deleted object. The command is rejected if its retention period has not ended."""

    time_ms: int
    object_id: ObjectId


@dataclass(frozen=True, slots=True)
class UpdateRotationPolicy:
    """Replaces a key's rotation policy. An empty policy removes it."""

    time_ms: int
    object_id: ObjectId
    policy: RotationPolicy


@dataclass(frozen=True, slots=True)
class RotateKey:
    """Adds a version with new key material of the same type and size as the latest version."""

    time_ms: int
    object_id: ObjectId
    version_id: str
    key_type: KeyType
    curve: Curve
    size_bits: int
    public_key_der: bytes
    sealed_material: SealedMaterial


@dataclass(frozen=True, slots=True)
class DrainPartition:
    """Takes a partition out of service. ``serving`` lists the partitions that currently serve requests."""

    index: int
    serving: frozenset[int]


@dataclass(frozen=True, slots=True)
class ResumePartition:
    """Returns a drained partition to service."""

    index: int
    incarnation: int


@dataclass(frozen=True, slots=True)
class RestartPartition:
    """Approves the restart of a drained partition.

    The command changes no record. It is still committed like a write, so that the approval is checked against
    the latest state and is ordered relative to concurrent commands.
    """

    index: int
    serving: frozenset[int]


@dataclass(frozen=True, slots=True)
class RelinquishHousekeeping:
    """Makes a partition hand over the pool-wide background tasks to the next partition that is serving."""

    index: int
    serving: frozenset[int]


@dataclass(frozen=True, slots=True)
class AdmitPartition:
    """Approves a new partition as the replacement for a dead one, whose etcd member will be removed."""

    time_ms: int
    index: int
    incarnation: int
    member_id: int
    serving: frozenset[int]


@dataclass(frozen=True, slots=True)
class CompleteAdmission:
    """Records that a dead partition's etcd member has been replaced.

    After that, the partition that replaces the dead one is allowed to start.
    """

    index: int
    number: int


@dataclass(frozen=True, slots=True)
class ActivateFirmware:
    """Approves a firmware update on a drained partition. ``security_version`` prevents a rollback."""

    index: int
    security_version: int


@dataclass(frozen=True, slots=True)
class ReportSecurityVersion:
    index: int
    security_version: int


@dataclass(frozen=True, slots=True)
class ReplaceSecurityDomain:
    """Replaces the pool header, which holds the security domain file. The digests are SHA-256 hashes."""

    old_header_digest: bytes
    new_header_digest: bytes


@dataclass(frozen=True, slots=True)
class ProposeEpoch:
    """Proposes a new key-encryption key. ``holder`` is the only partition that has it so far."""

    epoch: int
    holder: int
    old_header_digest: bytes | None = None
    """If given, the pool header must still have this digest."""


@dataclass(frozen=True, slots=True)
class HoldEpoch:
    """Records that partition ``holder`` has received the proposed key-encryption key."""

    epoch: int
    holder: int


@dataclass(frozen=True, slots=True)
class ActivateEpoch:
    """Activates the proposed epoch, and replaces the pool header with one that has its encrypted key.

    ``serving`` lists the partitions that may hold a lease. The caller must read it and ``drained`` at the
    same moment.
    """

    epoch: int
    serving: frozenset[int]
    drained: frozenset[int]
    old_header_digest: bytes
    new_header_digest: bytes


@dataclass(frozen=True, slots=True)
class NoteBackup:
    """Changes nothing. Its transaction puts a finished backup's audit record into every partition's log."""


@dataclass(frozen=True, slots=True)
class StartRestore:
    """Starts restoring the pool from a full backup. Keys can be used and revoked until the commit."""

    restore_id: str
    manifest: bytes
    parts: int
    principals: tuple[str, ...] = ()
    """The caller's principals. Only for a rolling upgrade: a commit by release 2.0 keeps their roles."""


@dataclass(frozen=True, slots=True)
class StageRecords:
    """Copies a batch of records from a backup to the staging area of the restore in progress.

    A backup consists of numbered parts. ``last`` is true if this is the final batch of part number ``part``.
    """

    restore_id: str
    part: int
    records: tuple[Restorable, ...]
    last: bool
    new_ids: tuple[tuple[str, str], ...] = ()
    """Pairs of a principal's id in the backup and its id in this pool. They apply to access policies."""
    content_digest: bytes = b""
    """The digest that the part states for the whole backup."""
    exceptions: tuple[str, ...] | None = None
    """For part 0, the IDs of the backup's protections that this pool lacks."""


@dataclass(frozen=True, slots=True)
class CommitRestore:
    """Commits a restore: the staged records will replace all keys and roles."""

    restore_id: str
    principals: tuple[str, ...] = ()
    """The caller and the caller's groups, which keep their role assignments."""
    new_ids: tuple[tuple[str, str], ...] = ()
    """Pairs of a principal's id in the backup and its id in this pool. They apply to role assignments."""
    is_from_this_hsm: bool = False
    """Whether either region of this Managed HSM took the backup."""
    is_from_this_region: bool = False
    account: RestoreAccount | None = None


@dataclass(frozen=True, slots=True)
class CancelRestore:
    """Cancels a restore: the staged records will be discarded."""

    restore_id: str
    cause: CancellationCause = CancellationCause.REQUEST


@dataclass(frozen=True, slots=True)
class AdvanceRestore:
    """Processes the next batch of records after a full restore has been committed or cancelled."""

    restore_id: str


@dataclass(frozen=True, slots=True)
class RestoreObject:
    """Restores one object with all its versions. The object must not already exist."""

    record: ObjectRecord
    versions: tuple[ObjectVersion, ...]
    accept_existing: bool = False
    """Whether to succeed without changes if the object already exists with all these versions."""
    linked: tuple[tuple[ObjectRecord, tuple[ObjectVersion, ...]], ...] = ()
    """For a certificate: its key and its secret, each with all its versions."""


@dataclass(frozen=True, slots=True)
class CreateRoleDefinition:
    """Creates a custom role, or replaces the one with the same id."""

    definition: RoleDefinitionRecord


@dataclass(frozen=True, slots=True)
class DeleteRoleDefinition:
    role_definition_id: str
    azure: bool = False
    """Whether it is a role of Azure RBAC instead of a local role."""


@dataclass(frozen=True, slots=True)
class CreateRoleAssignment:
    assignment: RoleAssignment
    upsert: bool = False
    """Whether an existing assignment with the same name, principal, role and scope is updated (a PUT)."""
    initial: frozenset[tuple[str, str]] = frozenset()
    """The principal and role of each assignment that the pool's activation created at "/"."""
    remove_condition: bool = False
    """Whether an update may remove the condition of the existing assignment."""
    time_ms: int = 0
    """The real time from which a testing pool's delay is measured; 0 if no delay applies."""


@dataclass(frozen=True, slots=True)
class DeleteScope:
    """Removes some principals' role assignments at and below a Resource Manager scope, except in vaults."""

    key: str
    principals: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class DeleteRoleAssignment:
    scope: str
    name: str


@dataclass(frozen=True, slots=True)
class SetPaymentRecord:
    """Replaces the stored state of the Payment HSM.

    The command does not check for concurrent changes. The caller must therefore add the previous record to
    the transaction's read set, so that the commit fails if that record has changed.
    """

    record: PaymentRecord


@dataclass(frozen=True, slots=True)
class UpdateSettings:
    """Updates the pool's only setting: whether keys can be managed through Azure Resource Manager."""

    key_management_through_arm: bool


@dataclass(frozen=True, slots=True)
class EnablePurgeProtection:
    """Turns on the Managed HSM's purge protection. No command turns it off."""


@dataclass(frozen=True, slots=True)
class SetAzurePolicy:
    record: AzurePolicyRecord


@dataclass(frozen=True, slots=True)
class AdvanceClock:
    """Advances the object clock of a testing pool."""

    duration_ms: int


@dataclass(frozen=True, slots=True)
class SetRoleDelay:
    """Sets how long new role assignments of a testing pool take to apply. ``time_ms`` is the real time."""

    time_ms: int
    delay_ms: int


@dataclass(frozen=True, slots=True)
class AddFault:
    fault: Fault
    holds: tuple[str, ...] = ()
    """The IDs of the held faults that wait for a request. The delays of all other holds are removed."""


@dataclass(frozen=True, slots=True)
class ClearFaults:
    """Removes the injected fault with ID ``fault_id``, or all injected faults if ``fault_id`` is None."""

    fault_id: int | None


@dataclass(frozen=True, slots=True)
class DrawFault:
    """Decides which injected fault, if any, applies to a request, and updates the faults' counters."""

    operation: str
    """The request's name in the audit log."""
    on_objects: bool
    """Whether it operates on keys, secrets or certificates."""
    vault: str
    name: str = ""
    """The name of the requested object, in lowercase."""
    holds: tuple[str, ...] = ()
    """The IDs of the held faults that wait for this request."""
    call_id: str = ""
    """What all attempts of the client's call have in common, or "" if the client does not say."""


@dataclass(frozen=True, slots=True)
class Seeded:
    """A vault, object or principal to save in the baseline or, if ``drop`` is true, to remove from it."""

    part: RecordName
    grants: frozenset[tuple[str, str]] = frozenset()
    """For a principal: the role definition id and lowercase scope of each assignment to copy."""
    only_these: bool = False
    """Whether the assignments in ``grants`` replace those saved for the principal earlier, or are added."""
    drop: bool = False
    version_ids: tuple[str, ...] = ()
    """For an object: the versions to copy, where "" is the newest."""


@dataclass(frozen=True, slots=True)
class SaveBaseline:
    """Adds vaults, objects or principals to a testing pool's baseline, or removes them from it."""

    items: tuple[Seeded, ...]


@dataclass(frozen=True, slots=True)
class ResetParts:
    """Restores some vaults, objects or principals of a testing pool to their saved state, the baseline."""

    parts: tuple[RecordName, ...]
    initial: tuple[RoleAssignment, ...]
    """The role assignments that a newly activated pool has.

    Each has a newly generated name, which is used only if the assignment was deleted and must be created
    again.
    """
    caller: tuple[str, ...]
    """The caller and the caller's groups. The reset does not remove the roles that authorize it."""
    clock_offset_ms: int


@dataclass(frozen=True, slots=True)
class ChangeExternalKeyManager:
    """Creates, replaces or deletes the connection to the external key manager.

    If ``must_exist`` is false, the connection is created. Otherwise it is replaced, or deleted if
    ``connection`` is None.
    """

    connection: ExternalKeyManagerRecord | None
    must_exist: bool


@dataclass(frozen=True, slots=True)
class CreateVault:
    vault: VaultRecord
    assignments: tuple[RoleAssignment, ...] = ()


@dataclass(frozen=True, slots=True)
class Networks:
    """The networks that may access a vault. If ``networks`` is None, all networks may access it."""

    networks: tuple[str, ...] | None


@dataclass(frozen=True, slots=True)
class UpdateVault:
    """Updates a vault's properties. A field that is None leaves its property unchanged."""

    name: str
    role_based: bool | None = None
    policies: tuple[AccessPolicy, ...] | None = None
    """Replace the policies of the same principals. A policy with no permissions is removed."""
    addresses: Networks | None = None
    purge_protection: bool | None = None
    resource: str | None = None
    contacts: str | None = None
    issuers: Mapping[str, str] | None = None
    """Replace the issuers with the same names. An empty string deletes the issuer."""
    replace_policies: bool = False
    """Whether to remove all access policies that are not in ``policies``."""


@dataclass(frozen=True, slots=True)
class DeleteVault:
    time_ms: int
    name: str


@dataclass(frozen=True, slots=True)
class RecoverDeletedVault:
    name: str
    remove_roles: bool = False
    """Whether to remove the role assignments that clients created in the vault, as Azure does."""


@dataclass(frozen=True, slots=True)
class PurgeDeletedVault:
    """Starts purging a soft-deleted vault. ``time_ms`` is the time that most partitions agree on."""

    time_ms: int
    name: str


@dataclass(frozen=True, slots=True)
class AdvanceVaultPurge:
    """Deletes the next batch of records from a vault that is being purged."""

    name: str


@dataclass(frozen=True, slots=True)
class SetWatcher:
    """Adds or removes a watcher of a vault's events."""

    vault: str
    name: str
    watching: bool


@dataclass(frozen=True, slots=True)
class AnnounceExpiry:
    """Records an object's near-expiry or expired event. The command is rejected if neither is due."""

    time_ms: int
    object_id: ObjectId


@dataclass(frozen=True, slots=True)
class StoreCertificate:
    """Adds a certificate version with its key and secret, or without them if it is waiting to be issued."""

    time_ms: int
    versions: tuple[ObjectVersion, ...]
    """The certificate version, followed by its key and secret versions if it has been issued."""
    certificate: CertificateRecord
    """The certificate's new policy and operation.

    If a pending operation has the same request id as this one, the command completes that operation.
    """
    issuer_common_name: str | None = None
    """For Azure Policy, because the core cannot decrypt the certificate."""


@dataclass(frozen=True, slots=True)
class ChangeCertificate:
    """Updates a certificate's policy or pending operation. None leaves a field unchanged."""

    time_ms: int
    object_id: ObjectId
    policy: str | None = None
    operation: PendingCertificate | None = None
    forget: bool = False
    """Whether to delete the operation instead of updating it. The reply then shows what was deleted."""


@dataclass(frozen=True, slots=True)
class SetIssuer:
    """Creates or updates a certificate issuer.

    Unless ``replace`` is true, ``fields`` is merged into the stored issuer. The merge happens when the
    command commits, so it uses the issuer's latest values.
    """

    time_ms: int
    vault: str
    name: str
    fields: Mapping[str, Any]
    """Azure's JSON of the issuer; omitted fields keep their values."""
    must_exist: bool = False
    replace: bool = False
    """Whether ``fields`` replaces the stored issuer instead of being merged into it."""
    default_provider: str = ""
    """The provider to use for a new issuer if ``fields`` does not specify one."""


@dataclass(frozen=True, slots=True)
class ChangeExternalEndpoint:
    change: ExternalEndpointChange


@dataclass(frozen=True, slots=True)
class NoteCheckpoint:
    """Stores a partition's signed checkpoint, and the oldest record that its audit log still contains."""

    partition_index: int
    number: int
    checkpoint: str
    first_record: int = 0
    first_checkpoint: int = 0


@dataclass(frozen=True, slots=True)
class StartReplication:
    """Starts to fill the other region, which has attested that it is empty."""

    is_primary: bool
    link_id: bytes
    expected: RegionRecord | None
    """The record when the handover was offered."""
    time_ms: int = 0


@dataclass(frozen=True, slots=True)
class EndReplication:
    """Deletes the next batch of replication records, after the other region was removed."""


@dataclass(frozen=True, slots=True)
class SetRegionLag:
    lag_ms: int


@dataclass(frozen=True, slots=True)
class ItemChange:
    item: str
    number: int
    writes: tuple[Write, ...]


@dataclass(frozen=True, slots=True)
class RegionMessage:
    """Applies a message of the other region. mhsm.record.v1.RegionMessage describes the fields."""

    era: int
    written: int
    received: int
    settled: int
    clock_offset_ms: int
    lag_ms: int
    own_cursor: str | None = None
    names: tuple[str, str] | None = None
    numbers: tuple[int, int] | None = None
    changes: tuple[ItemChange, ...] = ()
    versions: tuple[ObjectVersion, ...] = ()
    acknowledged: int = 0
    digests: tuple[int, ...] = ()
    heard: int = 0
    heard_digest: int = 0
    own_settled: int = 0
    due: int = 0


ObjectCommand = (
    CreateObjectVersion
    | UpdateObjectVersion
    | DeleteObject
    | RecoverDeletedObject
    | PurgeDeletedObject
    | PurgeDueObject
    | UpdateRotationPolicy
    | RotateKey
    | RestoreObject
)
VaultCommand = (
    CreateVault | UpdateVault | DeleteVault | RecoverDeletedVault | PurgeDeletedVault | AdvanceVaultPurge
)
RoleCommand = CreateRoleDefinition | DeleteRoleDefinition | CreateRoleAssignment | DeleteRoleAssignment
FaultCommand = AddFault | ClearFaults | DrawFault
Command = (
    ObjectCommand
    | VaultCommand
    | RoleCommand
    | FaultCommand
    | DrainPartition
    | ResumePartition
    | RestartPartition
    | RelinquishHousekeeping
    | AdmitPartition
    | CompleteAdmission
    | ActivateFirmware
    | ReportSecurityVersion
    | ReplaceSecurityDomain
    | ProposeEpoch
    | HoldEpoch
    | ActivateEpoch
    | NoteBackup
    | StartRestore
    | StageRecords
    | CommitRestore
    | CancelRestore
    | AdvanceRestore
    | DeleteScope
    | NoteCheckpoint
    | UpdateSettings
    | EnablePurgeProtection
    | SetAzurePolicy
    | SetPaymentRecord
    | AdvanceClock
    | SetRoleDelay
    | SaveBaseline
    | ResetParts
    | ChangeExternalKeyManager
    | SetWatcher
    | AnnounceExpiry
    | StoreCertificate
    | ChangeCertificate
    | SetIssuer
    | ChangeExternalEndpoint
    | StartReplication
    | EndReplication
    | SetRegionLag
    | RegionMessage
)


@dataclass(frozen=True, slots=True)
class VersionReply:
    version: ObjectVersion
    retention: Retention
    managed: bool = False
    """Whether it belongs to a certificate."""
    previous_version_id: str = ""
    """For a certificate's secret: the id of the previous version."""


@dataclass(frozen=True, slots=True)
class DeletedObjectReply:
    record: ObjectRecord
    version: ObjectVersion
    retention: Retention
    managed: bool = False
    """Whether it belongs to a certificate."""


@dataclass(frozen=True, slots=True)
class RotationPolicyReply:
    key: ObjectRecord


@dataclass(frozen=True, slots=True)
class EmptyReply:
    """The reply to a command that succeeds without returning data."""


@dataclass(frozen=True, slots=True)
class PurgedObjectReply:
    object_id: ObjectId


@dataclass(frozen=True, slots=True)
class RoleDefinitionReply:
    definition: RoleDefinitionRecord


@dataclass(frozen=True, slots=True)
class RoleAssignmentReply:
    assignment: RoleAssignment


@dataclass(frozen=True, slots=True)
class ExternalKeyManagerReply:
    connection: ExternalKeyManagerRecord


@dataclass(frozen=True, slots=True)
class CertificateReply:
    record: ObjectRecord
    version: ObjectVersion
    retention: Retention


@dataclass(frozen=True, slots=True)
class VaultReply:
    """The reply to a vault command. It contains the resulting vault, or None if it no longer exists."""

    vault: VaultRecord | None
    object_count: int = 0
    """How many keys, secrets and certificates it holds."""


@dataclass(frozen=True, slots=True)
class ExternalEndpointReply:
    change: ExternalEndpointChange


@dataclass(frozen=True, slots=True)
class FaultsReply:
    """The injected faults that a command added, removed or chose to apply to a request."""

    faults: tuple[Fault, ...]


Reply = (
    VersionReply
    | DeletedObjectReply
    | RotationPolicyReply
    | EmptyReply
    | PurgedObjectReply
    | RoleDefinitionReply
    | RoleAssignmentReply
    | ExternalKeyManagerReply
    | VaultReply
    | CertificateReply
    | ExternalEndpointReply
    | FaultsReply
)
