"""The lifecycle of keys, secrets and certificates: versions, updates, rotation, soft delete and purge.

Sources: Azure Key Vault REST API (keys) and Managed HSM soft delete; the rules are
tabulated in docs/keys.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from hsm_pool import limits
from hsm_pool.errors import (
    DeletedKeyNotFound,
    InvalidField,
    KeyChanged,
    KeyExists,
    KeyNotFound,
    KeySoftDeleted,
    LimitExceeded,
    ManagedByCertificate,
    PurgeProtected,
    RotationPolicyMissing,
)
from hsm_pool.partition.core.access import role_management, roles
from hsm_pool.partition.core.certificates import certificates
from hsm_pool.partition.core.cluster import restore
from hsm_pool.partition.core.commands import (
    CertificateReply,
    CreateKeyVersion,
    DeletedKeyReply,
    DeleteKey,
    PurgeDeletedKey,
    PurgedKeyReply,
    PurgeDueKey,
    RecoverDeletedKey,
    Reply,
    RestoreKey,
    RotateKey,
    RotationPolicyReply,
    UpdateKeyVersion,
    UpdateRotationPolicy,
    VersionReply,
)
from hsm_pool.partition.core.keys import (
    external_keys,
    key_release,
    key_transfer,
    secure_wrap,
)
from hsm_pool.partition.core.model import (
    KeyOrigin,
    KeyPayload,
    ObjectRecord,
    ObjectVersion,
    Payload,
    Record,
    RecordName,
    RotationPolicy,
    SecretPayload,
    object_name,
    stored_bytes,
    version_name,
)
from hsm_pool.partition.core.objects import key_names, pool_limits, rotation, vaults
from hsm_pool.partition.core.objects.ids import ObjectId
from hsm_pool.partition.core.state import Changes, View

ObjectCommand = (
    CreateKeyVersion
    | UpdateKeyVersion
    | DeleteKey
    | RecoverDeletedKey
    | PurgeDeletedKey
    | PurgeDueKey
    | UpdateRotationPolicy
    | RotateKey
    | RestoreKey
)


def apply(command: ObjectCommand, view: View) -> tuple[Reply, Changes]:
    """Validate a command against the current state, and return its reply and record changes.

    Raises:
        MHSMError: The command is rejected, and nothing changes. This is part of guarantee G8 (bounded input).
    """
    match command:
        case CreateKeyVersion():
            return _create(command, view)
        case UpdateKeyVersion():
            return _update(command, view)
        case DeleteKey():
            return _delete(command, view)
        case RecoverDeletedKey():
            return _recover(command, view)
        case PurgeDeletedKey() | PurgeDueKey():
            return _purge(command, view)
        case UpdateRotationPolicy():
            return _update_rotation_policy(command, view)
        case RotateKey():
            return _rotate(command, view)
        case RestoreKey():
            changes = restore.restore_key(command, view)
            newest = command.versions[len(command.key.version_ids) - 1]  # a pending version may follow it
            return _reply(view, command.key, newest), changes


def _reply(view: View, key: ObjectRecord, version: ObjectVersion) -> VersionReply | CertificateReply:
    """Build the reply to a command that created or changed a version of a key, secret or certificate.

    ``key`` is the record of the object that ``version`` belongs to. Only the reply for a certificate
    includes that record.
    """
    retention = vaults.retention_of(view, key.object_id.vault)
    if key.certificate:
        return CertificateReply(key, version, retention)
    return VersionReply(version, retention)


def not_found(object_id: ObjectId, version_id: str = "") -> KeyNotFound:
    """Build the not-found error for a key, secret or certificate, or for one of its versions."""
    kind = object_id.kind.not_found
    if version_id:
        return kind(f"{object_id.label} has no version {version_id}")
    return kind(f"{object_id.label} does not exist")


def managed(view: View, object_id: ObjectId) -> bool:
    """Return whether a key or secret belongs to a certificate of the same name."""
    owner = object_id.kind.owner if object_id.vault else None
    return owner is not None and key_names.find(view, object_id.with_kind(owner)) is not None


def refuse_managed(view: View, object_id: ObjectId) -> None:
    """Reject a direct change to a key or secret that is managed by a certificate.

    Raises:
        ManagedByCertificate: The object belongs to a certificate.
    """
    if managed(view, object_id):
        raise ManagedByCertificate(
            f"{object_id.label} belongs to the certificate of that name, so this operation is not allowed"
        )


def active_key(view: View, object_id: ObjectId) -> ObjectRecord:
    """Look up a key that is not deleted. The name is case-insensitive.

    Raises:
        KeyNotFound: No such key.
        KeySoftDeleted: The key is soft-deleted.
        InvalidField: Several keys differ from this name in case only.
        RestoreState: A restore is in progress.
    """
    restore.refuse_while_restoring(view)
    record = key_names.find(view, object_id)
    if record is None:
        raise not_found(object_id)
    if record.deleted:
        raise KeySoftDeleted(f"{record.object_id.label} is soft-deleted: recover or purge it")
    return record


def deleted_key(view: View, object_id: ObjectId) -> ObjectRecord:
    """Look up a soft-deleted key. The name is case-insensitive.

    Raises:
        DeletedKeyNotFound: No soft-deleted key of that id.
        InvalidField: Several keys differ from this name in case only.
        RestoreState: A restore is in progress.
    """
    restore.refuse_while_restoring(view)
    record = key_names.find(view, object_id)
    if record is None or not record.deleted:
        raise DeletedKeyNotFound(f"there is no soft-deleted {object_id.label}")
    return record


def version_of(view: View, key: ObjectRecord, version_id: str = "") -> ObjectVersion:
    """Return a version of a key. An empty ``version_id`` selects the latest.

    Raises:
        KeyNotFound: No such version.
    """
    wanted = version_id or key.version_ids[-1]
    record = view.get(version_name(key.object_id, wanted))
    if not isinstance(record, ObjectVersion):
        raise not_found(key.object_id, wanted)
    return record


def _create(command: CreateKeyVersion, view: View) -> tuple[Reply, Changes]:
    restore.refuse_while_restoring(view)
    existing = key_names.find(view, command.object_id)
    if existing is not None and existing.deleted:
        raise KeyExists(f"{existing.object_id.label} is soft-deleted: recover or purge it", state="deleted")
    refuse_managed(view, command.object_id)
    key, payload = ObjectRecord(command.object_id, ()), command.payload
    if existing is not None:
        if command.must_not_exist:
            raise KeyExists(f"{existing.object_id.label} already exists", state="active")
        _check_sealed_for(existing, command)
        if isinstance(payload, KeyPayload):
            external_keys.check_new(version_of(view, existing), payload.external_key_id)
        key = existing
    else:
        pool_limits.check_keys(view, vault=command.object_id.vault)
    if isinstance(payload, KeyPayload):
        key_transfer.check_new(payload.key_operations, exportable=payload.exportable)
        secure_wrap.check_new(payload.key_operations, exportable=payload.exportable)
        key_release.check_new(
            payload.key_type, payload.key_operations, payload.exportable, payload.release_policy
        )
    version = ObjectVersion(
        object_id=command.object_id,
        version_id=command.version_id,
        payload=payload,
        sealed_material=command.sealed_material,
        enabled=command.enabled,
        not_before_ms=command.not_before_ms,
        expires_ms=command.expires_ms or rotation.expires_ms(key.rotation_policy, command.time_ms),
        created_ms=command.time_ms,
        updated_ms=command.time_ms,
        tags=dict(command.tags or {}),
        empty_tags=command.empty_tags,
    )
    if command.rotation_policy:
        key = _with_rotation_policy(key, command.rotation_policy, command.time_ms)
    return _add_version(view, key, version)


def _check_sealed_for(key: ObjectRecord, command: CreateKeyVersion | RotateKey) -> None:
    """Check that the command spells the key's name exactly as it is stored.

    The new key material is encrypted with the name as associated data, so it could not be decrypted under a
    name that differs in case.
    """
    if command.object_id != key.object_id:
        raise KeyChanged(
            f"the object already exists as {key.object_id.name}, which differs from the requested name "
            f"{command.object_id.name} in letter case: try again"
        )


def _add_version(view: View, key: ObjectRecord, version: ObjectVersion) -> tuple[Reply, Changes]:
    pool_limits.check_versions(view, key.object_id, len(key.version_ids) + 1)
    _check_times(version.not_before_ms, version.expires_ms)
    _check_room(view, key.object_id, key.version_ids, version)
    grown = replace(key, version_ids=(*key.version_ids, version.version_id))
    changes: Changes = {
        object_name(key.object_id): grown,
        version_name(key.object_id, version.version_id): version,
    }
    pool_limits.check_bytes(view, changes)
    return VersionReply(version, vaults.retention_of(view, key.object_id.vault)), changes


def _update(command: UpdateKeyVersion, view: View) -> tuple[Reply, Changes]:
    key = active_key(view, command.object_id)
    refuse_managed(view, key.object_id)
    old = version_of(view, key, command.version_id)
    new = replace(
        old,
        enabled=old.enabled if command.enabled is None else command.enabled,
        not_before_ms=old.not_before_ms if command.not_before_ms is None else command.not_before_ms,
        expires_ms=old.expires_ms if command.expires_ms is None else command.expires_ms,
        payload=_updated_payload(command, old),
        tags=old.tags if command.tags is None else dict(command.tags),
        updated_ms=max(command.time_ms, old.updated_ms),
    )
    if command.tags is not None and key.object_id.vault:
        new = replace(new, empty_tags=not command.tags)
    _check_times(new.not_before_ms, new.expires_ms)
    _check_room(view, key.object_id, [other for other in key.version_ids if other != new.version_id], new)
    changes: dict[RecordName, Record | None] = {version_name(new.object_id, new.version_id): new}
    for other in certificates.linked_versions(view, new):
        changed = replace(
            other, enabled=new.enabled, tags=new.tags, empty_tags=new.empty_tags, updated_ms=new.updated_ms
        )
        changes[version_name(other.object_id, other.version_id)] = changed
    if command.certificate:
        reply, policy_changes = certificates.apply(command.certificate, view)
        key = reply.key
        changes.update(policy_changes)
    pool_limits.check_bytes(view, changes)
    return _reply(view, key, new), changes


def _updated_payload(command: UpdateKeyVersion, old: ObjectVersion) -> Payload:
    """Validate an update, and return the version's key-specific or secret-specific properties after it."""
    match old.payload:
        case KeyPayload(key_operations=before):
            operations = before if command.key_operations is None else command.key_operations
            policy = key_release.replaced(old, command.release_policy)
            key_transfer.check_changed(before, operations)
            secure_wrap.check_changed(before, operations)
            external_keys.check_changed(old, operations)
            return replace(old.payload, key_operations=operations, release_policy=policy)
        case SecretPayload() if command.content_type is not None:
            return replace(old.payload, content_type=command.content_type)
    return old.payload


def _check_room(view: View, object_id: ObjectId, others: Sequence[str], changed: ObjectVersion) -> None:
    """Check that an object, including all its versions, stays within the size limit.

    The limit ensures that a backup of the object can be restored in a single transaction.
    """
    versions = (view.get(version_name(object_id, version_id)) for version_id in others)
    used = stored_bytes(changed) + sum(map(stored_bytes, versions))
    if used > limits.KEY_STORED_BYTES_MAX:
        raise LimitExceeded(
            f"{object_id.label} with its versions and tags would exceed the limit of "
            f"{limits.KEY_STORED_BYTES_MAX} bytes"
        )


def _check_times(not_before_ms: int, expires_ms: int) -> None:
    if not_before_ms and expires_ms and expires_ms <= not_before_ms:
        raise InvalidField("'expires' must be later than 'not_before'", field="attributes.expires")


def _delete(command: DeleteKey, view: View) -> tuple[Reply, Changes]:
    key = active_key(view, command.object_id)
    refuse_managed(view, key.object_id)
    retention = vaults.retention_of(view, key.object_id.vault)
    purge_ms = command.time_ms + retention.recoverable_days * rotation.DAY_MS
    deleted = replace(key, deleted_time_ms=command.time_ms, scheduled_purge_time_ms=purge_ms)
    changes: dict[RecordName, Record | None] = {object_name(key.object_id): deleted}
    for other in certificates.linked_records(view, key):
        record = replace(other, deleted_time_ms=command.time_ms, scheduled_purge_time_ms=purge_ms)
        changes[object_name(other.object_id)] = record
    return DeletedKeyReply(deleted, version_of(view, key), retention), changes


def _recover(command: RecoverDeletedKey, view: View) -> tuple[Reply, Changes]:
    key = deleted_key(view, command.object_id)
    refuse_managed(view, key.object_id)
    recovered = replace(key, deleted_time_ms=0, scheduled_purge_time_ms=0)
    reply = _reply(view, recovered, version_of(view, key))
    changes: dict[RecordName, Record | None] = {object_name(key.object_id): recovered}
    for other in certificates.linked_records(view, key):
        changes[object_name(other.object_id)] = replace(other, deleted_time_ms=0, scheduled_purge_time_ms=0)
    return reply, changes


def _purge(command: PurgeDeletedKey | PurgeDueKey, view: View) -> tuple[Reply, Changes]:
    key = deleted_key(view, command.object_id)
    refuse_managed(view, key.object_id)
    if not rotation.purge_due(key, command.time_ms):
        if isinstance(command, PurgeDueKey):
            raise KeyChanged(f"the retention period of {key.object_id.label} has not ended")
        if vaults.retention_of(view, key.object_id.vault).purge_protection:
            raise PurgeProtected(
                f"purge protection is on: {key.object_id.label} cannot be purged before its scheduled "
                "purge date"
            )
    changes: dict[RecordName, Record | None] = {}
    for record in (key, *certificates.linked_records(view, key)):
        changes[object_name(record.object_id)] = None
        for version_id in record.stored_version_ids:
            changes[version_name(record.object_id, version_id)] = None
    if len(key_names.spellings(view, key.object_id)) > 1:
        # This name will now resolve to the key with the other spelling, so its role assignments must not
        # carry over.
        changes.update(role_management.without_scope(view, roles.key_scope(key.object_id)))
    return PurgedKeyReply(key.object_id), changes


def rotatable_version(view: View, object_id: ObjectId) -> ObjectVersion:
    """Check that a key can be rotated on demand, and return its newest version.

    Raises:
        KeyNotFound: No such key.
        KeySoftDeleted: The key is soft-deleted.
        ManagedByCertificate: The key belongs to a certificate and is renewed with it.
        RotationPolicyMissing: The key is a Managed HSM key and has no rotation policy. A vault key does not
            need one.
    """
    key = active_key(view, object_id)
    refuse_managed(view, key.object_id)
    newest = version_of(view, key)
    external_keys.check_stored_in_pool(newest, "rotate")
    if key.rotation_policy is None and not key.object_id.vault:
        raise RotationPolicyMissing(
            f"{object_id.label} has no rotation policy: set one before rotating the key"
        )
    return newest


def _update_rotation_policy(command: UpdateRotationPolicy, view: View) -> tuple[Reply, Changes]:
    key = active_key(view, command.object_id)
    refuse_managed(view, key.object_id)
    external_keys.check_stored_in_pool(version_of(view, key), "rotate")
    changed = _with_rotation_policy(key, command.policy, command.time_ms)
    return RotationPolicyReply(changed), {object_name(key.object_id): changed}


def _with_rotation_policy(key: ObjectRecord, given: RotationPolicy, time_ms: int) -> ObjectRecord:
    policy = rotation.checked(given, in_vault=bool(key.object_id.vault))
    if policy is not None:
        created_ms = key.rotation_policy.created_ms if key.rotation_policy else time_ms
        policy = replace(policy, created_ms=created_ms, updated_ms=max(time_ms, created_ms))
    return replace(key, rotation_policy=policy)


def _rotate(command: RotateKey, view: View) -> tuple[Reply, Changes]:
    """Add a version with new key material, which must have the type and size of the latest version."""
    newest = rotatable_version(view, command.object_id)
    key = active_key(view, command.object_id)
    _check_sealed_for(key, command)
    if (newest.key.key_type, newest.key.curve, newest.key.size_bits) != (
        command.key_type,
        command.curve,
        command.size_bits,
    ):
        raise KeyChanged(
            f"another request changed the type or size of {key.object_id.label}: rotate it again"
        )
    version = replace(
        newest,
        version_id=command.version_id,
        payload=replace(newest.key, public_key_der=command.public_key_der, origin=KeyOrigin.GENERATED),
        sealed_material=command.sealed_material,
        not_before_ms=0,
        expires_ms=rotation.expires_ms(key.rotation_policy, command.time_ms),
        created_ms=command.time_ms,
        updated_ms=command.time_ms,
    )
    return _add_version(view, key, version)
