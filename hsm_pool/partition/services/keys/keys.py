"""Reads, lists, updates, deletes and restores keys. The same code also handles secrets and certificates."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import TypeVar

from hsm_pool.common import algorithms
from hsm_pool.errors import BackupRefused, InvalidField
from hsm_pool.partition.attestation import key_attestation
from hsm_pool.partition.attestation.key_attestation import KeyAttestation
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.cluster import restore
from hsm_pool.partition.core.commands import (
    DeletedKeyReply,
    DeleteKey,
    PurgeDeletedKey,
    RecoverDeletedKey,
    UpdateKeyVersion,
    UpdateRotationPolicy,
    VersionReply,
)
from hsm_pool.partition.core.keys import external_keys
from hsm_pool.partition.core.model import (
    KeyOperation,
    KeyReleasePolicy,
    ObjectRecord,
    ObjectVersion,
    RotationPolicy,
    object_name,
)
from hsm_pool.partition.core.objects import lifecycle, vaults
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.core.state import State, View
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.services.admin.backups import Backups
from hsm_pool.partition.services.pipeline import mutations, named_keys, values
from hsm_pool.partition.services.pipeline.call import Call, KeyReference
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.services.pipeline.pages import Page

A = TypeVar("A")

_IDS_PER_READ = 100


@dataclass(frozen=True, slots=True)
class KeyChange:
    """The fields of a key version to update. A field that is None is left unchanged.

    The audit log records the names of the updated fields, but not their values.
    """

    enabled: bool | None = None
    not_before_ms: int | None = None
    """0 clears the not-before time."""
    expires_ms: int | None = None
    """0 clears the expiry."""
    key_operations: tuple[KeyOperation, ...] | None = None
    tags: Mapping[str, str] | None = None
    release_policy: KeyReleasePolicy | None = None
    content_type: str | None = None
    """A secret's content type."""


class Keys:
    """Key management operations on one partition."""

    def __init__(self, partition: Partition, backups: Backups) -> None:
        self._partition = partition
        self._backups = backups

    # -- reading -------------------------------------------------------------------------

    def get(self, call: Call, key: KeyReference) -> VersionReply:
        """Return a version of a key.

        Raises:
            KeyNotFound: The key or version does not exist.
        """

        def decide(view: View) -> VersionReply:
            return named_keys.version_reply(view, named_keys.active_version(call, view, key))

        decision = roles.permitted(call.access_to_key(key), decide)
        return self._partition.serving().replica.read(decision, call.deadline).value

    def list_versions(
        self, call: Call, key: KeyReference, size: int, after: str, *, by_id: bool = False
    ) -> Page[VersionReply]:
        """Return a page of a key's versions, sorted by id if ``by_id`` is true and otherwise oldest first.

        Raises:
            InvalidField: The page token is invalid.
            KeyNotFound: There is no such key.
        """
        size, after = values.page_size(size), _position(after)

        def decide(view: View) -> Page[VersionReply]:
            found = named_keys.active_key(call, view, key)
            if after and after not in found.version_ids:
                raise InvalidField("the page token is not valid", field="page_token")
            version_ids = sorted(found.version_ids) if by_id else found.version_ids
            start = version_ids.index(after) + 1 if after else 0
            page = version_ids[start : start + size]
            versions = [named_keys.version_reply(view, lifecycle.version_of(view, found, v)) for v in page]
            more = start + size < len(found.version_ids)
            return Page(versions, page[-1] if more else "")

        decision = roles.permitted(call.access_to_key(key), decide)
        return self._partition.serving().replica.read(decision, call.deadline).value

    def list_keys(
        self, call: Call, size: int, after: str, kind: ObjectKind = ObjectKind.KEY
    ) -> Page[VersionReply]:
        """Return a page of the keys, secrets or certificates, as selected by ``kind``.

        Each item is the latest version of its object.
        """
        page = self._page(call, size, after, kind, deleted=False)
        items = [VersionReply(entry.version, entry.retention, entry.managed) for entry in page.items]
        return Page(items, page.last)

    def get_deleted(self, call: Call, key: KeyReference) -> DeletedKeyReply:
        """Return a soft-deleted key.

        Raises:
            DeletedKeyNotFound: No soft-deleted key has that name.
        """

        def decide(view: View) -> DeletedKeyReply:
            found = named_keys.deleted_key(call, view, key)
            retention = vaults.retention_of(view, found.object_id.vault)
            managed = lifecycle.managed(view, found.object_id)
            return DeletedKeyReply(found, lifecycle.version_of(view, found), retention, managed)

        decision = roles.permitted(call.access_to_key(key), decide)
        return self._partition.serving().replica.read(decision, call.deadline).value

    def list_deleted(
        self, call: Call, size: int, after: str, kind: ObjectKind = ObjectKind.KEY
    ) -> Page[DeletedKeyReply]:
        """Return a page of the soft-deleted keys, secrets or certificates, as selected by ``kind``.

        Keys and secrets that belong to a certificate are omitted; only the certificate is listed.
        """
        return self._page(call, size, after, kind, deleted=True)

    def rotation_policy(self, call: Call, key: KeyReference) -> RotationPolicy | None:
        """Return the rotation policy of a key, None if it has none.

        Raises:
            KeyNotFound: There is no such key.
        """

        def decide(view: View) -> RotationPolicy | None:
            return named_keys.active_key(call, view, key).rotation_policy

        decision = roles.permitted(call.access_to_key(key), decide)
        return self._partition.serving().replica.read(decision, call.deadline).value

    def attestation(self, call: Call, key: KeyReference) -> tuple[VersionReply, KeyAttestation]:
        """Return a key version and an attestation that proves that the key is held in an HSM.

        Other operations check at the end that the key did not change while they ran. This operation needs no
        such check, because the attested properties of a key version never change.

        Raises:
            KeyNotFound: The key or version does not exist.
            OperationNotPermitted: The key's material is in an external key manager.
        """
        found = self.get(call, key)
        external_keys.check_stored_in_pool(found.version, "attest")
        return found, key_attestation.attest(found.version, self._partition.attester)

    # -- changing ------------------------------------------------------------------------

    def update(
        self,
        call: Call,
        key: KeyReference,
        change: KeyChange,
        request: Request[A],
        *,
        exportable: bool = False,
    ) -> A:
        """Update a version's attributes, operations, tags or release policy.

        Exportability cannot be changed: ``exportable=True`` is accepted only if the version is already
        exportable.

        Raises:
            MHSMError: The command is rejected.
        """
        serving, access = self._partition.serving(), call.access_to_key(key)
        fields = {name: getattr(change, name) for name in KeyChange.__slots__}

        def read(view: View) -> ObjectVersion | None:
            # Other updates are merged by the core, and must not conflict with each other.
            return named_keys.active_version(call, view, key) if exportable or change.key_operations else None

        def prepare(version: ObjectVersion | None) -> UpdateKeyVersion:
            if version and exportable and not version.key.exportable:
                raise InvalidField(
                    "exportable cannot be changed after a key is created", field="attributes.exportable"
                )
            if version and change.key_operations:
                algorithms.check_key_operations(
                    version.key.key_type, version.key.size_bits, change.key_operations
                )
            call.record.changed = tuple(name for name, value in fields.items() if value is not None)
            return UpdateKeyVersion(serving.now_ms(), key.object_id, key.version_id, **fields)

        return mutations.transact(serving, call, access, read, prepare, request)

    def delete(self, call: Call, key: KeyReference, request: Request[A]) -> A:
        """Soft-delete a key.

        Raises:
            MHSMError: The command is rejected.
        """
        serving = self._partition.serving()
        command = DeleteKey(serving.now_ms(), key.object_id)
        return mutations.commit(serving, call, call.access_to_key(key), command, request)

    def recover(self, call: Call, key: KeyReference, request: Request[A]) -> A:
        """Make a soft-deleted key usable again.

        Raises:
            MHSMError: The command is rejected.
        """
        serving = self._partition.serving()
        command = RecoverDeletedKey(serving.now_ms(), key.object_id)
        return mutations.commit(serving, call, call.access_to_key(key), command, request)

    def purge(self, call: Call, key: KeyReference, request: Request[A]) -> A:
        """Destroy a soft-deleted key.

        Raises:
            MHSMError: The command is rejected.
        """
        serving = self._partition.serving()
        if not key.object_id.vault:
            serving.apply_purge_protection(call.deadline)  # the background job may not have run yet
        # Without a time that a majority agrees on, pass 0, so the purge date counts as not reached.
        command = PurgeDeletedKey(serving.replica.agreed_object_time_ms() or 0, key.object_id)
        return mutations.commit(serving, call, call.access_to_key(key), command, request)

    def update_rotation_policy(
        self, call: Call, key: KeyReference, policy: RotationPolicy, request: Request[A]
    ) -> A:
        """Replace a key's rotation policy.

        Raises:
            MHSMError: The command is rejected.
        """
        serving = self._partition.serving()
        if not mutations.stores_client_details(serving):
            policy = replace(policy, notify_first=False)
        command = UpdateRotationPolicy(serving.now_ms(), key.object_id, policy)
        return mutations.commit(serving, call, call.access_to_key(key), command, request)

    def restore(self, call: Call, backup: bytes, request: Request[A], kind: ObjectKind = ObjectKind.KEY) -> A:
        """Restore one key, secret or certificate from its backup.

        A Managed HSM key can be restored only into the Managed HSM, and a vault's object into any vault.

        Raises:
            BackupRefused: The backup is invalid, cannot be decrypted by this pool, or is of the wrong kind.
            MHSMError: The command is rejected.
        """
        serving, access = self._partition.serving(), call.access()
        # The object's name is inside the backup, so check the restore permission before decrypting it.
        serving.replica.read(partial(roles.check, access=replace(access, name_pending=True)), call.deadline)
        command = self._backups.open_key_backup(backup, call.vault)
        call.record.object_id = command.key.object_id
        if (command.key.object_id.vault, command.key.object_id.kind) != (call.vault, kind):
            source = "a vault" if call.vault else "the Managed HSM"
            raise BackupRefused(f"the backup must be of a {kind.noun} from {source}")
        if kind is ObjectKind.SECRET:  # a role assignment's condition may depend on the name
            access = call.access_to_key(KeyReference(command.key.object_id))
        return mutations.commit(serving, call, access, command, request)

    # -- shared --------------------------------------------------------------------------

    def _page(
        self, call: Call, size: int, after: str, kind: ObjectKind, *, deleted: bool
    ) -> Page[DeletedKeyReply]:
        size, after = values.page_size(size), _position(after)

        def decide(state: State) -> Page[DeletedKeyReply]:
            restore.refuse_while_restoring(state)
            page: list[DeletedKeyReply] = []
            retention = vaults.retention_of(state, call.vault)
            position = after
            while ids := state.object_ids_in(call.vault, kind, position, _IDS_PER_READ):
                position = ids[-1].name
                for object_id in ids:
                    key = state.get(object_name(object_id))
                    if not isinstance(key, ObjectRecord) or key.deleted != deleted:
                        continue
                    managed = lifecycle.managed(state, object_id)
                    if deleted and managed:
                        continue
                    if len(page) == size:
                        return Page(page, page[-1].key.object_id.name)
                    version = lifecycle.version_of(state, key)
                    page.append(DeletedKeyReply(key, version, retention, managed))
            return Page(page)

        decision = roles.permitted(call.access(), decide)
        return self._partition.serving().replica.read_all(decision, call.deadline)


def _position(after: str) -> str:
    """Validate and return a page token, which is the last key id or version id of the previous page."""
    if not after:
        return ""
    try:
        return values.key_id(after)
    except InvalidField:
        raise InvalidField("the page token is not valid", field="page_token") from None
