"""The records that a pool stores: objects, their versions, idempotent responses and pool-wide state.

All records are immutable values. Private key material appears only as an encrypted blob, so this package
never sees a plaintext key (guarantee G3, key secrecy). Times are Unix milliseconds on the clock that the
partitions share.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import astuple, dataclass, field
from enum import Enum, IntEnum, auto
from typing import Any, Final, NamedTuple

from hsm_pool import limits
from hsm_pool.common.azure.secret_properties import SecretProperties
from hsm_pool.common.keys.key_kinds import Curve as Curve  # noqa: PLC0414 - exported
from hsm_pool.common.keys.key_kinds import KeyOperation as KeyOperation  # noqa: PLC0414 - exported
from hsm_pool.common.keys.key_kinds import KeyType as KeyType  # noqa: PLC0414 - exported
from hsm_pool.partition.core.objects.ids import ObjectId


class KeyOrigin(IntEnum):
    """Where key material came from. The values match mhsm.record.v1.KeyOrigin."""

    UNKNOWN = 0
    """The version was created before origins were recorded."""
    GENERATED = 1
    IMPORTED = 2


@dataclass(frozen=True, slots=True)
class SealedMaterial:
    """Key material, encrypted with AES-256-GCM-SIV under the key-encryption key of ``epoch``."""

    epoch: int
    nonce: bytes
    ciphertext: bytes


@dataclass(frozen=True, slots=True)
class RotationPolicy:
    """A key's rotation policy, which sets when the key is rotated and when each new version expires.

    Durations are ISO 8601 strings as the caller sent them, or "" if unset. core/objects/rotation.py parses
    them.
    """

    time_after_create: str = ""
    time_before_expiry: str = ""
    expiry_time: str = ""
    created_ms: int = 0
    updated_ms: int = 0
    notify_before_expiry: str = ""
    """For vault keys only: when the near-expiry event is due."""
    notify_first: bool = False
    """Whether the client listed the Notify action before the Rotate action."""


@dataclass(frozen=True, slots=True)
class PendingCertificate:
    """A certificate operation: a pending request for a certificate, or its outcome."""

    request_id: str
    version_id: str
    status: str
    """inProgress, completed, cancelled or failed."""
    cancellation_requested: bool = False
    error: str = ""

    @property
    def in_progress(self) -> bool:
        return self.status == "inProgress"


@dataclass(frozen=True, slots=True)
class CertificateRecord:
    """The policy and latest operation of a certificate, shared by all its versions."""

    policy: str
    """The policy for the next version, as Azure's JSON with defaults applied (certificate_policy.py).

    It is parsed on use: parsing costs several times as much as decoding the record, and a stricter parser in
    a later release must not make a stored record unreadable.
    """
    policy_created_ms: int = 0
    policy_updated_ms: int = 0
    pending: PendingCertificate | None = None


class EventType(IntEnum):
    """What an event of a vault reports. The values are stored."""

    NONE = 0
    NEW_VERSION = 1
    NEAR_EXPIRY = 2
    EXPIRED = 3
    ACCESS_POLICY_CHANGED = 4


class Event(NamedTuple):
    """An event of a watched vault. The protobuf message mhsm.record.v1.EventRecord describes the fields."""

    type: EventType
    time_ms: int
    subject: str
    version_id: str = ""
    not_before_ms: int = 0
    expires_ms: int = 0
    origin: int = 0

    @property
    def vault(self) -> str:
        return self.subject.partition("/")[0]


@dataclass(frozen=True, slots=True)
class EventPage:
    """Consecutive events, the first of which has the sequence number ``after + 1``."""

    after: int = 0
    events: tuple[Event, ...] = ()
    discarded: int = 0
    """The sequence number up to which a reset has discarded events."""
    slot: int = 0
    """The position in the ring of full pages, from 1; 0 for the page to which events are added."""

    @property
    def last(self) -> int:
        return self.after + len(self.events)


@dataclass(frozen=True, slots=True)
class WatchRecord:
    """The watchers of a vault. Its events are recorded while it has at least one."""

    vault: str
    watchers: Mapping[str, int] = field(default_factory=dict)
    """By name, the pool's latest event sequence number when the watcher was added."""
    seeded: Mapping[str, int] = field(default_factory=dict)
    """The watchers that a reset of a testing pool restores."""


@dataclass(frozen=True, slots=True)
class ObjectRecord:
    """A key, secret or certificate: the ordered list of its versions and whether it is soft-deleted."""

    object_id: ObjectId
    version_ids: tuple[str, ...]
    deleted_time_ms: int = 0
    scheduled_purge_time_ms: int = 0
    rotation_policy: RotationPolicy | None = None
    """Set only for keys."""
    certificate: CertificateRecord | None = None
    """Set for certificates, and None for keys and secrets."""
    event_sequence: int = 0
    """The sequence number of the object's latest new version event; 0 for none."""
    last_event: EventType = EventType.NONE
    """The latest event about that version, so that each expiry event is recorded once."""

    @property
    def stored_version_ids(self) -> tuple[str, ...]:
        """The ids of all stored versions, including a certificate's pending version."""
        pending = self.certificate.pending if self.certificate else None
        if pending is None or not pending.in_progress or pending.version_id in self.version_ids:
            return self.version_ids
        return (*self.version_ids, pending.version_id)

    @property
    def deleted(self) -> bool:
        return self.deleted_time_ms != 0


@dataclass(frozen=True, slots=True)
class KeyReleasePolicy:
    """The release policy of an exportable or secure wrap key, stored as unparsed JSON."""

    data: bytes
    immutable: bool = False


@dataclass(frozen=True, slots=True)
class KeyPayload:
    """The properties of a key version. The private or symmetric key is stored separately, encrypted."""

    key_type: KeyType
    curve: Curve
    size_bits: int
    public_key_der: bytes = b""
    key_operations: tuple[KeyOperation, ...] = ()
    exportable: bool = False
    release_policy: KeyReleasePolicy | None = None
    """Set for exportable and secure wrap versions, and None for all others."""
    origin: KeyOrigin = KeyOrigin.UNKNOWN
    external_key_id: str = ""
    """The key's id in the external key manager; "" if the pool stores the material."""
    software: bool = False
    """Whether a vault key was requested without -HSM. This affects its reported type, not its storage."""
    keep_order: bool = False
    """If the key belongs to a certificate, a copy of :attr:`CertificatePayload.keep_order`."""
    derive_key: bool = False
    """Whether REST lists the operation deriveKey, which no request uses."""


@dataclass(frozen=True, slots=True)
class SecretPayload:
    """The properties of a secret version. The secret's value is stored separately, encrypted."""

    properties: SecretProperties = field(default_factory=SecretProperties)
    origin: KeyOrigin = KeyOrigin.IMPORTED
    keep_order: bool = False
    """If the secret belongs to a certificate, ``origin`` and ``keep_order`` are copied from its payload."""


@dataclass(frozen=True, slots=True)
class CertificatePayload:
    """The properties of a certificate version and of its public key.

    The DER certificate chain and the CSR are stored separately, encrypted. While the certificate is waiting
    to be issued, its private key is stored with them.
    """

    key_type: KeyType
    curve: Curve
    size_bits: int
    public_key_der: bytes
    issued: bool
    """False while the version waits for a certificate from an external CA."""
    origin: KeyOrigin = KeyOrigin.UNKNOWN
    keep_order: bool = False
    """Whether the chain keeps the order it was given in, instead of leaf first."""


Payload = KeyPayload | SecretPayload | CertificatePayload


@dataclass(frozen=True, slots=True)
class ObjectVersion:
    """A version of a key, secret or certificate. Times are Unix milliseconds, or 0 if they are not set."""

    object_id: ObjectId
    version_id: str
    payload: Payload
    """The properties that are specific to the kind in ``object_id``."""
    sealed_material: SealedMaterial
    enabled: bool = True
    not_before_ms: int = 0
    expires_ms: int = 0
    created_ms: int = 0
    updated_ms: int = 0
    tags: Mapping[str, str] = field(default_factory=dict)
    empty_tags: bool = False
    """Whether the caller set the tags to {}: a vault then returns {} instead of omitting the field."""

    @property
    def label(self) -> str:
        """Names the version in an error about its own attributes, which other versions may not share."""
        return f"version {self.version_id} of {self.object_id.label}"

    @property
    def resource_name(self) -> str:
        vault, kind, name = self.object_id
        path = f"{kind.value}/{name}/versions/{self.version_id}"
        return f"vaults/{vault}/{path}" if vault else path

    @property
    def key(self) -> KeyPayload:
        assert isinstance(self.payload, KeyPayload)
        return self.payload

    @property
    def secret(self) -> SecretPayload:
        assert isinstance(self.payload, SecretPayload)
        return self.payload

    @property
    def certificate(self) -> CertificatePayload:
        assert isinstance(self.payload, CertificatePayload)
        return self.payload


@dataclass(frozen=True, slots=True)
class ExternalKeyManagerRecord:
    """The pool's connection to an external key manager."""

    host: str
    """A host name with an optional port, as the caller sent it."""
    path_prefix: str
    server_ca_certificates: tuple[bytes, ...]
    """DER-encoded certificates."""
    server_subject_common_name: str
    """Empty if only the host name is verified."""
    authority_epoch: int
    """The epoch whose key is used to derive the CA of the pool's client certificate."""
    private_endpoint: bool = False
    """Whether ``host`` is the name of a private endpoint."""


@dataclass(frozen=True, slots=True)
class ExternalEndpoint:
    name: str
    host: str
    """HOST or HOST:PORT of the private link service."""


@dataclass(frozen=True, slots=True)
class ExternalEndpointChange:
    job_id: str
    endpoint: ExternalEndpoint
    deletes: bool
    time_ms: int


@dataclass(frozen=True, slots=True)
class ExternalEndpointsRecord:
    endpoints: tuple[ExternalEndpoint, ...] = ()
    changes: tuple[ExternalEndpointChange, ...] = ()


class ConnectionReset(IntEnum):
    """When an injected fault resets the connection. The values match mhsm.testing.v1.ConnectionReset."""

    NONE = 0
    BEFORE = 1
    """Before the request runs."""
    AFTER = 2
    """After the request has run and its change is committed."""


@dataclass(frozen=True, slots=True)
class Fault:
    """An injected fault. The protobuf message mhsm.testing.v1.Fault describes the fields."""

    fault_id: int = 0
    status: int = 0
    retry_after_seconds: int = 0
    latency_ms: int = 0
    connection_reset: ConnectionReset = ConnectionReset.NONE
    count: int | None = None
    rate: float | None = None
    seed: int = 0
    operations: tuple[str, ...] = ()
    vault: str = ""
    matched: int = 0
    injected: int = 0
    failover: bool = False
    skip: int = 0
    name: str = ""
    response_latency_ms: int = 0
    hold: str = ""

    @property
    def active(self) -> bool:
        return self.count is None or self.injected < self.count

    @property
    def is_denial(self) -> bool:
        """Whether clients do not retry its error."""
        return self.status in {401, 403}

    @property
    def effect(self) -> str:
        """What the fault does, as the audit log shows it, such as ``latency=250ms,status=429``."""
        parts = (
            f"latency={self.latency_ms}ms" if self.latency_ms else "",
            f"response_latency={self.response_latency_ms}ms" if self.response_latency_ms else "",
            f"status={self.status}" if self.status else "",
            f"reset={self.connection_reset.name.lower()}" if self.connection_reset else "",
            "failover" if self.failover else "",
        )
        return ",".join(filter(None, parts))


@dataclass(frozen=True, slots=True)
class CountedCall:
    """A client's call that an injected denial has counted. Its other attempts get the same decision."""

    call_id: str
    fault_id: int = 0
    """The fault that denied the call, or 0 if none did."""


@dataclass(frozen=True, slots=True)
class FaultsRecord:
    """The injected faults of a testing pool, oldest first."""

    faults: tuple[Fault, ...] = ()
    last_id: int = 0
    reset_id: str = ""
    """A random id of the pool's latest reset, by which Resource Manager notices it."""
    counted_calls: tuple[CountedCall, ...] = ()
    """The latest ones, oldest first."""


@dataclass(frozen=True, slots=True)
class RequestRecord:
    """A saved response. If a client retries with the same request ID, it gets this response again."""

    request_key: bytes
    request_digest: bytes
    reply: bytes
    answered_ms: int


@dataclass(frozen=True, slots=True)
class Admission:
    """The pool's approval for a new partition to replace a dead one."""

    number: int
    """How many replacements of this partition have been approved, including this one."""
    incarnation: int
    """The lowest boot count at which the replacement partition may start with an empty data directory."""
    member_id: int
    """The etcd member to remove; 0 for none."""
    ready: bool = False
    """Whether the etcd membership has been updated, so the new partition may start."""
    refill_time_ms: int = 0
    """When the rate limit on replacements will allow a full burst again, in Unix milliseconds."""


@dataclass(frozen=True, slots=True)
class Retention:
    """Soft-delete settings, chosen when the pool or vault is created."""

    recoverable_days: int
    purge_protection: bool


@dataclass(frozen=True, slots=True)
class PoolRecord:
    """The stored record of pool-wide settings and state, such as limits and which partitions are drained."""

    recoverable_days: int = 90
    drained: frozenset[int] = field(default_factory=frozenset)
    header_digest: bytes = b""
    epoch: int = 1
    """The version of the key-encryption key that encrypts new records."""
    next_epoch: int = 0
    """The version of the key-encryption key that is proposed but not yet active; 0 for none."""
    holders: frozenset[int] = field(default_factory=frozenset)
    """The partitions that have reported receiving the proposed key-encryption key, ``next_epoch``."""
    housekeeper: int = 0
    """The partition that should run pool-wide background jobs, such as purges, whenever it is serving."""
    admissions: Mapping[int, Admission] = field(default_factory=dict)
    """The latest approved replacement of each partition that has been replaced, by partition index."""
    security_versions: Mapping[int, int] = field(default_factory=dict)
    """Security version of the firmware that each partition reported."""
    security_version_floor: int = 0
    """The minimum security version that a serving partition must have. It never decreases."""
    purge_protection: bool = False
    """Whether deleted keys cannot be purged before their scheduled date. It cannot be turned off."""
    keys_max: int = 0
    """Maximum number of keys, including soft-deleted ones; 0 means KEYS_MAX."""
    versions_per_key_max: int = 0
    """Maximum number of versions per key; 0 means VERSIONS_PER_KEY_MAX."""
    key_management_through_arm: bool = False
    """Whether keys may be managed through Azure Resource Manager."""
    testing: bool = False
    """Whether the pool offers the test controls. It is set at activation and never changes."""
    clock_offset_ms: int = 0
    """How far a test has advanced the clock that keys, secrets, certificates and vaults use."""
    role_delay_ms: int = 0
    """How long a test has asked new role assignments to take; see core/access/role_delay.py."""
    role_delay_id: int = 0

    @property
    def retention(self) -> Retention:
        return Retention(self.recoverable_days, self.purge_protection)


@dataclass(frozen=True, slots=True)
class AccessPolicy:
    """A vault access policy: one principal's permissions, such as "secrets/get".

    A vault can have several policies for one principal. The part of a permission after the slash is
    case-insensitive.
    """

    principal_id: str
    permissions: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class VaultRecord:
    """A vault, which holds one tenant's keys, secrets and certificates. Its name is lowercase."""

    name: str
    created_ms: int
    recoverable_days: int = 90
    purge_protection: bool = False
    """Once enabled, it cannot be turned off."""
    role_based: bool = True
    """Whether the vault uses RBAC instead of access policies."""
    policies: tuple[AccessPolicy, ...] = ()
    addresses: tuple[str, ...] | None = None
    """The networks that may access the vault; None allows all."""
    contacts: str = ""
    """The contacts for certificate expiry notifications, as JSON."""
    issuers: Mapping[str, str] = field(default_factory=dict)
    """Each certificate issuer's JSON, by name."""
    resource: str = ""
    """Azure Resource Manager properties, as JSON. Only the group and private endpoints affect access."""
    deleted_time_ms: int = 0
    scheduled_purge_time_ms: int = 0
    purging: bool = False
    """Whether a purge has started. The vault's contents are then deleted in batches."""
    authority: SealedMaterial | None = None
    """The secret from which the keys of the vault's CAs are derived; None if an older release created it."""

    @property
    def deleted(self) -> bool:
        return self.deleted_time_ms != 0

    @property
    def retention(self) -> Retention:
        return Retention(self.recoverable_days, self.purge_protection)


@dataclass(frozen=True, slots=True)
class PaymentRecord:
    """The state of the Payment HSM. Only the ``payment`` package can interpret it."""

    lmks: SealedMaterial
    """The local master keys, which backups contain."""
    activity: SealedMaterial
    """Ceremonies and authorized activities, which backups omit."""


class RestorePhase(IntEnum):
    """The phase of a full restore. The numbers match mhsm.backup.v1.RestorePhase."""

    STAGING = 1
    REMOVING = 2
    PLACING = 3
    CANCELLING = 4
    DONE = 5
    CANCELLED = 6

    @property
    def over(self) -> bool:
        return self >= RestorePhase.DONE

    @property
    def is_replacing(self) -> bool:
        return self in (RestorePhase.REMOVING, RestorePhase.PLACING)

    @property
    def may_replace(self) -> bool:
        """Whether the restore could still discard a change to the pool's keys or roles."""
        return self is RestorePhase.STAGING or self.is_replacing


class CancellationCause(IntEnum):
    """Why a restore was cancelled. The numbers match mhsm.backup.v1.CancellationCause."""

    NONE = 0
    """It was not cancelled, or a partition of release 2.0 or earlier has written the record."""
    REQUEST = 1
    REVOCATION = 2
    EXPIRY = 3


@dataclass(frozen=True, slots=True)
class BackupSummary:
    """What a full backup states about itself. mhsm.backup.v1.BackupSummary describes the fields."""

    backup_id: str
    pool_id: str
    sequence: int
    objects: int
    content_digest: bytes


@dataclass(frozen=True, slots=True)
class Difference:
    """An intended difference from a backup. mhsm.backup.v1.Difference describes the fields."""

    kind: str
    """A DifferenceKind. It is stored as text, so that a partition can read the kinds of a later release."""
    subject: str
    former_subject: str = ""
    role_definition_id: str = ""
    scope: str = ""


@dataclass(frozen=True, slots=True)
class RestoreAccount:
    """What a restore brought back. mhsm.backup.v1.RestoreAccount describes the fields."""

    backup: BackupSummary
    restored_digest: bytes
    differences: tuple[Difference, ...]
    difference_count: int


@dataclass(frozen=True, slots=True)
class RestoreRecord:
    """The restore in progress, or the most recent one."""

    restore_id: str
    phase: RestorePhase
    manifest: bytes
    parts: int
    staged_parts: frozenset[int] = field(default_factory=frozenset)
    principals: tuple[str, ...] = ()
    """The principals of the caller who commits the restore, or until then of the caller who started it."""
    cancellation_cause: CancellationCause = CancellationCause.NONE
    content_digest: bytes = b""
    """The digest that the staged parts state. It is empty for a backup of release 2.0 or earlier."""
    exceptions: tuple[str, ...] | None = None
    """The IDs of the backup's protections that the pool lacks; None until part 0 is staged."""
    account: RestoreAccount | None = None
    """Set by the commit. A partition of release 2.0 drops these three fields when it writes the record."""

    @property
    def is_fully_staged(self) -> bool:
        return self.phase is RestorePhase.STAGING and len(self.staged_parts) == self.parts


@dataclass(frozen=True, slots=True)
class RoleAssignment:
    """``name`` is a GUID that is unique among the assignments at the same scope."""

    name: str
    principal_id: str
    role_definition_id: str
    scope: str
    description: str = ""
    principal_type: str = ""
    """The principal's type as the client sent it, such as "Group". It does not affect access."""
    implicit: bool | None = None
    """Whether the pool created the assignment automatically; None if an older release did not record this."""
    condition: str = ""
    """The condition (Azure ABAC) that restricts the role to some secrets; see core/access/conditions.py."""
    effective_ms: int = 0
    """When a delayed assignment takes effect, on the clock of objects; see core/access/role_delay.py."""
    delay_id: int = 0
    created_ms: int = 0
    """On the clock of objects. It is recorded only while the Managed HSM has two regions."""


@dataclass(frozen=True, slots=True)
class PrincipalRecord:
    """All role assignments of one principal, stored together so that an access check reads one record."""

    principal_id: str
    assignments: tuple[RoleAssignment, ...]


@dataclass(frozen=True, slots=True)
class AzurePermissions:
    """What a role of Azure RBAC allows, as patterns of full action names, and where it can be assigned."""

    actions: tuple[str, ...] = ()
    not_actions: tuple[str, ...] = ()
    data_actions: tuple[str, ...] = ()
    not_data_actions: tuple[str, ...] = ()
    assignable_scopes: tuple[str, ...] = ("/",)


@dataclass(frozen=True, slots=True)
class RoleDefinitionRecord:
    """A role definition. It allows the actions in ``data_actions`` that are not in ``not_data_actions``.

    Actions are stored under their Azure names, without a prefix such as ``Microsoft.KeyVault/managedHsm/``.
    """

    role_definition_id: str
    role_name: str
    description: str
    data_actions: tuple[str, ...]
    not_data_actions: tuple[str, ...]
    azure: AzurePermissions | None = None
    """Set for a role of Azure RBAC. It has no ``data_actions``, so it grants nothing as a local role."""
    created_ms: int = 0
    updated_ms: int = 0
    """Both times are 0, except for a custom role of Azure RBAC."""


@dataclass(frozen=True, slots=True)
class RolesRecord:
    """A counter that every RBAC change increments.

    The counter keeps RBAC responses consistent across partitions. Before a partition sends a response, it
    waits until every serving partition has applied the latest write to each record that the request read.
    Requests that list roles or fail with an RBAC error read this counter, so they wait until the latest RBAC
    change has taken effect everywhere.
    """

    changes: int


@dataclass(frozen=True, slots=True)
class StagedRecord:
    """A record from a backup, held in the staging area until the restore writes it to the pool."""

    record: Restorable
    unmoved_policies: tuple[int, ...] = ()
    """The indexes of a vault's access policies that already had a principal's new id in the backup."""


@dataclass(frozen=True, slots=True)
class CheckpointRecord:
    """The copy of a partition's latest audit log checkpoint that is kept in the pool's shared store."""

    partition_index: int
    number: int
    checkpoint: str
    """A signed note with its cosignatures."""
    notes: int = 1
    """How many committed transactions did nothing but record a checkpoint for this partition."""
    first_record: int = 0
    """The index of the oldest retained audit record; 0 if all are retained."""
    first_checkpoint: int = 0
    """The oldest retained checkpoint."""


AccessRecord = PrincipalRecord | RoleDefinitionRecord | VaultRecord
"""The records besides keys that a backup contains: role assignments, custom roles and vaults."""

Restorable = ObjectRecord | ObjectVersion | AccessRecord | PaymentRecord
"""Any record that a backup contains and a restore writes."""


@dataclass(frozen=True, slots=True)
class BaselineRecord:
    """The saved records of one vault, object or principal; see core/testing/baseline.py."""

    part: tuple[str, ...]
    records: tuple[Restorable, ...]
    clock_offset_ms: int
    """The offset of the object clock when the records were copied."""


@dataclass(frozen=True, slots=True)
class AzurePolicyRecord:
    """The pool's Azure Policy assignments. Resource Manager owns them, so no backup or restore has them."""

    revision: int
    document: bytes
    """An encoded ``PoolPolicy``."""


@dataclass(frozen=True, slots=True)
class Write:
    """One region's value for a field that replicates. ``number`` and ``seen`` are its version vector."""

    field: str
    by_primary: bool = False
    number: int = 0
    """The position of its change among the changes of its region, from 1."""
    seen: int = 0
    """How many of the other region's changes its region had applied."""
    time_ms: int = 0
    value: Any = None
    """A JSON value (mhsm.region.v1.ReplicatedFields), or None if the field was removed."""
    created: int = 0
    """The number of the unsettled change that added the field; 0 if the other region may know of it."""
    waiting_since_ms: int = 0
    """If it overwrote unacknowledged writes that were not retained, the time of the first. Its lag runs from
    then."""
    restates: int | None = None
    """Set if a recovery only repeats ``enabled``: the number of its region's unsettled disabling, or 0."""

    @property
    def estimated_bytes(self) -> int:
        return 50 + len(self.field) + len(repr(self.value).encode())


@dataclass(frozen=True, slots=True)
class JournalRecord:
    """The unsettled writes of one item; see core/regions/journal.py. It is void in a later era."""

    item: str
    era: int
    writes: tuple[Write, ...]
    replaced: tuple[Write, ...] = ()
    """This region's overwritten writes that must still be sent, as during a lag. They are not merged."""


FILLED: Final = "~"
"""The cursor of a refill that has passed every item."""


class PeerPhase(Enum):
    """What a region knows of the other one. Within an era, it only moves forward."""

    UNKNOWN = auto()
    """It has not responded in this era. Nothing is sent or journaled, because the copy will include it."""
    COPYING = auto()
    """It gets the items after ``other_cursor``. Changes are journaled, but not sent."""
    CATCHING_UP = auto()
    """It gets the changes that were made during the copy, without a lag, and still rejects requests."""
    FOLLOWING = auto()
    """It serves requests, and gets each change after the lag."""

    @property
    def has_copy(self) -> bool:
        return self in {PeerPhase.CATCHING_UP, PeerPhase.FOLLOWING}


@dataclass(frozen=True, slots=True)
class RegionRecord:
    """The progress of a pool's replication with the Managed HSM's other region. Each era counts from 0.

    ``settled <= acknowledged <= written``. mhsm.record.v1.RegionRecord describes all fields.
    """

    is_primary: bool
    link_id: bytes
    """A random value from the latest handover, which separates its link key from all earlier ones."""
    era: int
    written: int = 0
    acknowledged: int = 0
    """How many of this region's changes the other region is known to have applied."""
    settled: int = 0
    """How many of this region's changes precede every change that the other region can still send."""
    received: int = 0
    other_cursor: str | None = None
    """How far the other region is known to be refilled; None until it responds in this era."""
    other_is_filling: bool = True
    lag_ms: int = 0
    started_ms: int = 0
    """When the extension was added, on the clock of objects."""
    digest: int = 0
    digests: tuple[int, ...] = ()
    heard: int = 0
    heard_digest: int = 0
    caught_up_offset_ms: int = 0
    discarded: int = 0

    @property
    def peer_phase(self) -> PeerPhase:
        if self.other_cursor is None:
            return PeerPhase.UNKNOWN
        if self.other_cursor != FILLED:
            return PeerPhase.COPYING
        if self.other_is_filling:
            return PeerPhase.CATCHING_UP
        return PeerPhase.FOLLOWING

    @property
    def sendable(self) -> int:
        """The highest number that a message may contain. No later change can have left this region."""
        return self.acknowledged + limits.REGION_CHANGES_IN_FLIGHT_MAX

    def owns(self, write: Write) -> bool:
        return write.by_primary == self.is_primary


@dataclass(frozen=True, slots=True)
class RefillRecord:
    """Exists while a region is refilled. It is separate from RegionRecord because every request reads it."""

    cursor: str
    """The last item that was replaced."""


Record = (
    Restorable
    | RegionRecord
    | RefillRecord
    | JournalRecord
    | RequestRecord
    | PoolRecord
    | RestoreRecord
    | StagedRecord
    | RolesRecord
    | CheckpointRecord
    | ExternalKeyManagerRecord
    | ExternalEndpointsRecord
    | FaultsRecord
    | BaselineRecord
    | WatchRecord
    | EventPage
    | AzurePolicyRecord
)

RecordName = tuple[str, ...]
"""Name of a record: ("key", id), ("version", id, version), ("request", hex), ("pool",),
("restore",), ("staged", ...final name), ("principal", id), ("role-definition", id), ("roles",),
("checkpoint", partition), ("external-key-manager",), ("external-endpoints",), ("vault", name),
("payment",), ("faults",), ("baseline", ...part), ("watch", vault), ("events", slot), ("azure-policy",),
("region",), ("refill",), ("journal", item)."""

POOL: RecordName = ("pool",)
RESTORE: RecordName = ("restore",)
PAYMENT: RecordName = ("payment",)
ROLES: RecordName = ("roles",)
EXTERNAL_KEY_MANAGER: RecordName = ("external-key-manager",)
EXTERNAL_ENDPOINTS: RecordName = ("external-endpoints",)
FAULTS: RecordName = ("faults",)
AZURE_POLICY: RecordName = ("azure-policy",)
REGION: RecordName = ("region",)
REFILL: RecordName = ("refill",)
LATEST_EVENTS: RecordName = ("events", "0")
BASELINE = "baseline"
"""The first element of the name of every BaselineRecord."""


def object_name(object_id: ObjectId) -> RecordName:
    return ("key", str(object_id))


def version_name(object_id: ObjectId, version_id: str) -> RecordName:
    return ("version", str(object_id), version_id)


def request_name(request_key: bytes) -> RecordName:
    return ("request", request_key.hex())


def principal_name(principal_id: str) -> RecordName:
    return ("principal", principal_id)


def role_definition_name(role_definition_id: str) -> RecordName:
    return ("role-definition", role_definition_id)


def checkpoint_name(partition_index: int) -> RecordName:
    return ("checkpoint", str(partition_index))


def vault_name(vault: str) -> RecordName:
    return ("vault", vault)


def watch_name(vault: str) -> RecordName:
    return ("watch", vault)


def event_page_name(slot: int) -> RecordName:
    return ("events", str(slot))


def journal_name(item: str) -> RecordName:
    return ("journal", item)


def staged_name(name: RecordName) -> RecordName:
    return ("staged", *name)


def baseline_name(part: RecordName) -> RecordName:
    return (BASELINE, *part)


def name_of(record: Record) -> RecordName:  # noqa: C901 - one case per record type
    if isinstance(record, ObjectRecord):
        return object_name(record.object_id)
    if isinstance(record, ObjectVersion):
        return version_name(record.object_id, record.version_id)
    if isinstance(record, RequestRecord):
        return request_name(record.request_key)
    if isinstance(record, EventPage):
        return event_page_name(record.slot)
    if isinstance(record, WatchRecord):
        return watch_name(record.vault)
    if isinstance(record, RestoreRecord):
        return RESTORE
    if isinstance(record, CheckpointRecord):
        return checkpoint_name(record.partition_index)
    if isinstance(record, StagedRecord):
        return staged_name(name_of(record.record))
    if isinstance(record, PrincipalRecord):
        return principal_name(record.principal_id)
    if isinstance(record, RoleDefinitionRecord):
        return role_definition_name(record.role_definition_id)
    if isinstance(record, PaymentRecord):
        return PAYMENT
    if isinstance(record, RolesRecord):
        return ROLES
    if isinstance(record, ExternalKeyManagerRecord):
        return EXTERNAL_KEY_MANAGER
    if isinstance(record, VaultRecord):
        return vault_name(record.name)
    if isinstance(record, ExternalEndpointsRecord):
        return EXTERNAL_ENDPOINTS
    if isinstance(record, BaselineRecord):
        return baseline_name(record.part)
    if isinstance(record, AzurePolicyRecord):
        return AZURE_POLICY
    if isinstance(record, JournalRecord):
        return journal_name(record.item)
    if isinstance(record, RegionRecord):
        return REGION
    if isinstance(record, RefillRecord):
        return REFILL
    return FAULTS if isinstance(record, FaultsRecord) else POOL


def estimated_bytes(record: Record) -> int:  # noqa: C901 - one case per record type
    """Estimate a record's serialized size in bytes. The estimate may be too high, but never much too low."""
    match record:
        case ObjectVersion():
            tags = sum(len(name.encode()) + len(value.encode()) + 8 for name, value in record.tags.items())
            return 600 + _payload_bytes(record.payload) + len(record.sealed_material.ciphertext) + tags
        case ObjectRecord():
            policy = len(record.certificate.policy.encode()) + 200 if record.certificate else 0
            return 400 + 36 * len(record.version_ids) + policy
        case RequestRecord():
            return 300 + len(record.reply)
        case RestoreRecord():
            texts = (*record.principals, *(record.exceptions or ()))
            account = _account_bytes(record.account) if record.account else 0
            return 300 + len(record.manifest) + 4 * len(record.staged_parts) + _text_bytes(texts) + account
        case PrincipalRecord():
            return 300 + sum(
                112
                + 2 * len(record.principal_id.encode())
                + len(assignment.scope.encode())
                + (36 if assignment.delay_id or assignment.created_ms else 0)
                + _text_bytes((assignment.description, assignment.principal_type, assignment.condition))
                for assignment in record.assignments
            )
        case RoleDefinitionRecord():
            texts = (record.role_name, record.description, *record.data_actions, *record.not_data_actions)
            return (
                300
                + _text_bytes(texts)
                + sum(map(_text_bytes, astuple(record.azure) if record.azure else ()))
            )
        case PaymentRecord():
            return 200 + len(record.lmks.ciphertext) + len(record.activity.ciphertext)
        case RolesRecord():
            return 300
        case VaultRecord():
            permissions = sum(200 + _text_bytes(policy.permissions) for policy in record.policies)
            texts = (record.resource, record.contacts, *record.issuers.values(), *(record.addresses or ()))
            return 700 + permissions + 150 * len(record.issuers) + _text_bytes(texts)
        case StagedRecord():
            return 50 + estimated_bytes(record.record) + 2 * len(record.unmoved_policies)
        case BaselineRecord():
            return 400 + sum(map(estimated_bytes, record.records))
        case CheckpointRecord():
            return 100 + len(record.checkpoint.encode())
        case ExternalKeyManagerRecord():
            return 700 + sum(map(len, record.server_ca_certificates))
        case ExternalEndpointsRecord():
            return 300 + 400 * (len(record.endpoints) + len(record.changes))
        case FaultsRecord():
            sizes = (_text_bytes((fault.name, fault.hold, *fault.operations)) for fault in record.faults)
            return 140 + sum(140 + size for size in sizes) + 40 * len(record.counted_calls)
        case EventPage():
            return 50 + 250 * len(record.events)
        case WatchRecord():
            return 100 + 150 * (len(record.watchers) + len(record.seeded))
        case AzurePolicyRecord():
            return 50 + len(record.document)
        case JournalRecord():
            return 200 + sum(write.estimated_bytes for write in (*record.writes, *record.replaced))
        case RegionRecord():
            return 500 + 8 * len(record.digests)
        case PoolRecord() | RefillRecord():
            return 500


def _account_bytes(account: RestoreAccount) -> int:
    return 200 + sum(_text_bytes(astuple(difference)) for difference in account.differences)


def _payload_bytes(payload: Payload) -> int:
    match payload:
        case KeyPayload(release_policy=policy):
            return len(payload.public_key_der) + (len(policy.data) + 16 if policy else 0)
        case CertificatePayload():
            return len(payload.public_key_der)
        case SecretPayload():
            return 0


def _text_bytes(texts: tuple[str, ...]) -> int:
    return sum(len(text.encode()) + 4 for text in texts)


def stored_bytes(record: Record | None) -> int:
    """Estimate the bytes that a record takes in the store, or return 0 for None.

    The estimate includes the padding that rounds each stored record up to one of a set of standard sizes.
    """
    if record is None:
        return 0
    size = estimated_bytes(record)
    return min(2 * size, size + 4096) + 200
