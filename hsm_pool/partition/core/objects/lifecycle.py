"""The lifecycle of keys, secrets and certificates: versions, updates, rotation, soft delete and purge.

Sources: Azure Key Vault REST API (keys) and Managed HSM soft delete; the rules are
tabulated in docs/keys.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from hsm_pool import limits
from hsm_pool.errors import (
    CertificateNotFound,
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
    SecretNotFound,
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
    POOL,
    KeyOrigin,
    KeyRecord,
    KeyVersionRecord,
    PoolRecord,
    Record,
    RecordName,
    key_name,
    stored_bytes,
    version_name,
)
from hsm_pool.partition.core.objects import key_names, places, pool_limits, rotation, vaults
from hsm_pool.partition.core.objects.places import ObjectKind
from hsm_pool.partition.core.state import Changes, View

_NOT_FOUND: Final = {
    ObjectKind.KEY: KeyNotFound,
    ObjectKind.SECRET: SecretNotFound,
    ObjectKind.CERTIFICATE: CertificateNotFound,
}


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
        MHSMError: The command is rejected, and nothing changes (guarantee G8).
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


def _reply(view: View, key: KeyRecord, version: KeyVersionRecord) -> VersionReply | CertificateReply:
    """Build the reply for a version. A certificate's reply includes its updated key record."""
    retention = vaults.retention_of(view, key.key_id)
    if key.certificate:
        return CertificateReply(key, version, retention)
    return VersionReply(version, retention)


def pool_record(view: View) -> PoolRecord:
    """Return the record of pool-wide state, or its defaults if none is stored."""
    record = view.get(POOL)
    return record if isinstance(record, PoolRecord) else PoolRecord()


def not_found(key_id: str, version_id: str = "") -> KeyNotFound:
    """Build the not-found error for a key, secret or certificate, or for one of its versions."""
    kind = _NOT_FOUND[places.kind_of(key_id)]
    if version_id:
        return kind(f"{places.called(key_id)} has no version {version_id}")
    return kind(f"{places.called(key_id)} does not exist")


def managed(view: View, key_id: str) -> bool:
    """Return whether a key or secret belongs to a certificate of the same name."""
    if not places.vault_of(key_id) or places.kind_of(key_id) is ObjectKind.CERTIFICATE:
        return False
    return key_names.find(view, places.linked(key_id, ObjectKind.CERTIFICATE)) is not None


def refuse_managed(view: View, key_id: str) -> None:
    """Reject a direct change to a key or secret that is managed by a certificate.

    Raises:
        ManagedByCertificate: The object belongs to a certificate.
    """
    if managed(view, key_id):
        raise ManagedByCertificate(f"{places.called(key_id)} belongs to the certificate of that name")


def active_key(view: View, key_id: str) -> KeyRecord:
    """Look up a key that is not deleted. The name is case-insensitive.

    Raises:
        KeyNotFound: No such key.
        KeySoftDeleted: The key is soft-deleted.
        InvalidField: Several keys differ from this name in case only.
        RestoreState: A restore is in progress.
    """
    restore.refuse_while_restoring(view)
    record = key_names.find(view, key_id)
    if record is None:
        raise not_found(key_id)
    if record.deleted:
        raise KeySoftDeleted(f"{places.called(record.key_id)} is soft-deleted: recover or purge it")
    return record


def deleted_key(view: View, key_id: str) -> KeyRecord:
    """Look up a soft-deleted key. The name is case-insensitive.

    Raises:
        DeletedKeyNotFound: No soft-deleted key of that id.
        InvalidField: Several keys differ from this name in case only.
        RestoreState: A restore is in progress.
    """
    restore.refuse_while_restoring(view)
    record = key_names.find(view, key_id)
    if record is None or not record.deleted:
        raise DeletedKeyNotFound(f"no soft-deleted {places.called(key_id)}")
    return record


def version_of(view: View, key: KeyRecord, version_id: str = "") -> KeyVersionRecord:
    """Return a version of a key. An empty ``version_id`` selects the latest.

    Raises:
        KeyNotFound: No such version.
    """
    wanted = version_id or key.version_ids[-1]
    record = view.get(version_name(key.key_id, wanted))
    if not isinstance(record, KeyVersionRecord):
        raise not_found(key.key_id, wanted)
    return record


def _create(command: CreateKeyVersion, view: View) -> tuple[Reply, Changes]:
    restore.refuse_while_restoring(view)
    existing = key_names.find(view, command.key_id)
    if existing is not None and existing.deleted:
        raise KeyExists(
            f"{places.called(existing.key_id)} is soft-deleted: recover or purge it", state="deleted"
        )
    refuse_managed(view, command.key_id)
    key = KeyRecord(command.key_id, ())
    if existing is not None:
        if command.must_not_exist:
            raise KeyExists(f"{places.called(existing.key_id)} already exists", state="active")
        _check_sealed_for(existing, command)
        external_keys.check_new(version_of(view, existing), command.external_key_id)
        key = existing
    else:
        pool_limits.check_keys(view, key_id=command.key_id)
    key_transfer.check_new(command.key_operations, exportable=command.exportable)
    secure_wrap.check_new(command.key_operations, exportable=command.exportable)
    key_release.check_new(
        command.key_type, command.key_operations, command.exportable, command.release_policy
    )
    version = KeyVersionRecord(
        key_id=command.key_id,
        version_id=command.version_id,
        key_type=command.key_type,
        curve=command.curve,
        size_bits=command.size_bits,
        public_key_der=command.public_key_der,
        key_operations=command.key_operations,
        enabled=command.enabled,
        not_before_ms=command.not_before_ms,
        expires_ms=command.expires_ms or rotation.expires_ms(key.rotation_policy, command.time_ms),
        created_ms=command.time_ms,
        updated_ms=command.time_ms,
        exportable=command.exportable,
        tags=dict(command.tags or {}),
        sealed_material=command.sealed_material,
        release_policy=command.release_policy,
        origin=command.origin,
        external_key_id=command.external_key_id,
        content_type=command.content_type,
        software=command.software,
        empty_tags=command.empty_tags,
    )
    return _add_version(view, key, version)


def _check_sealed_for(key: KeyRecord, command: CreateKeyVersion | RotateKey) -> None:
    """Check that new material is sealed under the key's exact name; otherwise it could not be unsealed."""
    if command.key_id != key.key_id:
        raise KeyChanged(
            f"the stored name is {places.name_of(key.key_id)}, not {places.name_of(command.key_id)}: try "
            "again"
        )


def _add_version(view: View, key: KeyRecord, version: KeyVersionRecord) -> tuple[Reply, Changes]:
    pool_limits.check_versions(view, key.key_id, len(key.version_ids) + 1)
    _check_times(version.not_before_ms, version.expires_ms)
    _check_room(view, key.key_id, key.version_ids, version)
    grown = replace(key, version_ids=(*key.version_ids, version.version_id))
    changes: Changes = {key_name(key.key_id): grown, version_name(key.key_id, version.version_id): version}
    pool_limits.check_bytes(view, changes)
    return VersionReply(version, vaults.retention_of(view, key.key_id)), changes


def _update(command: UpdateKeyVersion, view: View) -> tuple[Reply, Changes]:
    key = active_key(view, command.key_id)
    refuse_managed(view, key.key_id)
    old = version_of(view, key, command.version_id)
    new = replace(
        old,
        enabled=old.enabled if command.enabled is None else command.enabled,
        not_before_ms=old.not_before_ms if command.not_before_ms is None else command.not_before_ms,
        expires_ms=old.expires_ms if command.expires_ms is None else command.expires_ms,
        key_operations=old.key_operations if command.key_operations is None else command.key_operations,
        tags=old.tags if command.tags is None else dict(command.tags),
        updated_ms=max(command.time_ms, old.updated_ms),
        release_policy=key_release.replaced(old, command.release_policy),
        content_type=old.content_type if command.content_type is None else command.content_type,
    )
    if command.tags is not None and places.vault_of(key.key_id):
        new = replace(new, empty_tags=not command.tags)
    key_transfer.check_changed(old.key_operations, new.key_operations)
    secure_wrap.check_changed(old.key_operations, new.key_operations)
    external_keys.check_changed(old, new.key_operations)
    _check_times(new.not_before_ms, new.expires_ms)
    _check_room(view, key.key_id, [other for other in key.version_ids if other != new.version_id], new)
    changes: dict[RecordName, Record | None] = {version_name(new.key_id, new.version_id): new}
    for other in certificates.linked_versions(view, new):
        changed = replace(
            other, enabled=new.enabled, tags=new.tags, empty_tags=new.empty_tags, updated_ms=new.updated_ms
        )
        changes[version_name(other.key_id, other.version_id)] = changed
    if command.certificate:
        reply, policy_changes = certificates.apply(command.certificate, view)
        key = reply.key
        changes.update(policy_changes)
    pool_limits.check_bytes(view, changes)
    return _reply(view, key, new), changes


def _check_room(view: View, key_id: str, others: Sequence[str], changed: KeyVersionRecord) -> None:
    """Check that a key and all its versions fit in one transaction, which restoring the key requires."""
    used = stored_bytes(changed)
    for version_id in others:
        record = view.get(version_name(key_id, version_id))
        used += stored_bytes(record) if record else 0
    if used > limits.KEY_STORED_BYTES_MAX:
        raise LimitExceeded(
            f"{places.called(key_id)} with its versions and tags would exceed the limit of "
            f"{limits.KEY_STORED_BYTES_MAX} bytes"
        )


def _check_times(not_before_ms: int, expires_ms: int) -> None:
    if not_before_ms and expires_ms and expires_ms <= not_before_ms:
        raise InvalidField("expires must be later than not_before", field="attributes.expires")


def _delete(command: DeleteKey, view: View) -> tuple[Reply, Changes]:
    key = active_key(view, command.key_id)
    refuse_managed(view, key.key_id)
    retention = vaults.retention_of(view, key.key_id)
    purge_ms = command.time_ms + retention.recoverable_days * rotation.DAY_MS
    deleted = replace(key, deleted_time_ms=command.time_ms, scheduled_purge_time_ms=purge_ms)
    changes: dict[RecordName, Record | None] = {key_name(key.key_id): deleted}
    for other in certificates.linked_records(view, key):
        record = replace(other, deleted_time_ms=command.time_ms, scheduled_purge_time_ms=purge_ms)
        changes[key_name(other.key_id)] = record
    return DeletedKeyReply(deleted, version_of(view, key), retention), changes


def _recover(command: RecoverDeletedKey, view: View) -> tuple[Reply, Changes]:
    key = deleted_key(view, command.key_id)
    refuse_managed(view, key.key_id)
    recovered = replace(key, deleted_time_ms=0, scheduled_purge_time_ms=0)
    reply = _reply(view, recovered, version_of(view, key))
    changes: dict[RecordName, Record | None] = {key_name(key.key_id): recovered}
    for other in certificates.linked_records(view, key):
        changes[key_name(other.key_id)] = replace(other, deleted_time_ms=0, scheduled_purge_time_ms=0)
    return reply, changes


def _purge(command: PurgeDeletedKey | PurgeDueKey, view: View) -> tuple[Reply, Changes]:
    key = deleted_key(view, command.key_id)
    refuse_managed(view, key.key_id)
    if not rotation.purge_due(key, command.time_ms):
        if isinstance(command, PurgeDueKey):
            raise KeyChanged(f"the retention period of {places.called(key.key_id)} has not ended")
        if vaults.retention_of(view, key.key_id).purge_protection:
            raise PurgeProtected(
                f"purge protection is on: {places.called(key.key_id)} cannot be purged before its scheduled "
                "purge date"
            )
    changes: dict[RecordName, Record | None] = {}
    for record in (key, *certificates.linked_records(view, key)):
        changes[key_name(record.key_id)] = None
        for version_id in record.stored_version_ids:
            changes[version_name(record.key_id, version_id)] = None
    if len(key_names.spellings(view, key.key_id)) > 1:
        # This name will now resolve to the key with the other spelling, so its role assignments must not
        # carry over.
        changes.update(role_management.without_scope(view, roles.key_scope(key.key_id)))
    return PurgedKeyReply(key.key_id), changes


def rotatable_version(view: View, key_id: str) -> KeyVersionRecord:
    """Return the newest version of a key that may be rotated on demand.

    Raises:
        KeyNotFound: No such key.
        KeySoftDeleted: The key is soft-deleted.
        ManagedByCertificate: The key belongs to a certificate and is renewed with it.
        RotationPolicyMissing: The key has no rotation policy, which Managed HSM requires and a vault does
            not.
    """
    key = active_key(view, key_id)
    refuse_managed(view, key.key_id)
    newest = version_of(view, key)
    external_keys.check_held(newest, "rotate")
    if key.rotation_policy is None and not places.vault_of(key.key_id):
        raise RotationPolicyMissing(
            f"{places.called(key_id)} has no rotation policy: set one before rotating the key"
        )
    return newest


def _update_rotation_policy(command: UpdateRotationPolicy, view: View) -> tuple[Reply, Changes]:
    key = active_key(view, command.key_id)
    refuse_managed(view, key.key_id)
    external_keys.check_held(version_of(view, key), "rotate")
    policy = rotation.checked(command.policy, in_vault=bool(places.vault_of(key.key_id)))
    if policy is not None:
        created_ms = key.rotation_policy.created_ms if key.rotation_policy else command.time_ms
        policy = replace(policy, created_ms=created_ms, updated_ms=max(command.time_ms, created_ms))
    changed = replace(key, rotation_policy=policy)
    return RotationPolicyReply(changed), {key_name(key.key_id): changed}


def _rotate(command: RotateKey, view: View) -> tuple[Reply, Changes]:
    """Add a version like the latest, whose type and size the new material must have."""
    newest = rotatable_version(view, command.key_id)
    key = active_key(view, command.key_id)
    _check_sealed_for(key, command)
    if (newest.key_type, newest.curve, newest.size_bits) != (
        command.key_type,
        command.curve,
        command.size_bits,
    ):
        raise KeyChanged(
            f"another request changed the type or size of {places.called(key.key_id)}: rotate it again"
        )
    version = replace(
        newest,
        version_id=command.version_id,
        public_key_der=command.public_key_der,
        sealed_material=command.sealed_material,
        not_before_ms=0,
        expires_ms=rotation.expires_ms(key.rotation_policy, command.time_ms),
        created_ms=command.time_ms,
        updated_ms=command.time_ms,
        origin=KeyOrigin.GENERATED,
    )
    return _add_version(view, key, version)
