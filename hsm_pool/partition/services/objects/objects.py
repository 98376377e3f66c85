"""Reads, lists, deletes and restores keys, secrets and certificates."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TypeVar

from hsm_pool.common.azure.azure_policy.model import ObjectFacts
from hsm_pool.errors import BackupRefused, InvalidField, VersionUnreadable
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.cluster import restore
from hsm_pool.partition.core.commands import (
    DeletedObjectReply,
    DeleteObject,
    PurgeDeletedObject,
    RecoverDeletedObject,
    VersionReply,
)
from hsm_pool.partition.core.model import (
    ObjectRecord,
    ObjectVersion,
    object_name,
)
from hsm_pool.partition.core.objects import azure_policy, lifecycle, unreadable, vaults
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.core.state import State, View
from hsm_pool.partition.pki import certificate_creation, certificate_reading
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.services.admin.backups import Backups
from hsm_pool.partition.services.pipeline import mutations, named_objects, values
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.services.pipeline.pages import Page

A = TypeVar("A")
_Entry = tuple[ObjectRecord, VersionReply]
"""An object and its latest version."""

_IDS_PER_READ = 100


class Objects:
    def __init__(self, partition: Partition, backups: Backups) -> None:
        self._partition = partition
        self._backups = backups

    # -- reading -------------------------------------------------------------------------

    def get(self, call: Call, target: ObjectReference) -> VersionReply:
        def decide(view: View) -> VersionReply:
            return named_objects.version_reply(view, named_objects.active_version(call, view, target))

        decision = roles.permitted(call.access_to_object(target), decide)
        return self._partition.serving().replica.read(decision, call.deadline).value

    def list_versions(
        self, call: Call, target: ObjectReference, size: int, after: str, *, by_id: bool = False
    ) -> Page[VersionReply]:
        """Return a page of an object's versions, oldest first or, with ``by_id``, sorted by id."""
        size, after = values.page_size(size), _position(after)

        def decide(view: View) -> Page[VersionReply]:
            record = named_objects.active_object(call, view, target)
            if after and after not in record.version_ids:
                raise InvalidField("the page token is not valid", field="page_token")
            version_ids = sorted(record.version_ids) if by_id else record.version_ids
            start = version_ids.index(after) + 1 if after else 0
            page = version_ids[start : start + size]
            versions = [
                named_objects.version_reply(
                    view, unreadable.version_or_placeholder(view, record.object_id, v)
                )
                for v in page
            ]
            more = start + size < len(record.version_ids)
            return Page(versions, page[-1] if more else "")

        decision = roles.permitted(call.access_to_object(target), decide)
        return self._partition.serving().replica.read(decision, call.deadline).value

    def list_objects(self, call: Call, size: int, after: str, kind: ObjectKind) -> Page[VersionReply]:
        """Return a page with the latest version of each object of one kind."""
        page = self._page(call, size, after, kind, deleted=False)
        return Page([latest for _, latest in page.items], page.last)

    def list_policy_facts(
        self, call: Call, size: int, after: str, kind: ObjectKind
    ) -> tuple[Page[tuple[str, ObjectFacts]], int]:
        """Return a page of names with what Azure Policy sees of the latest version, and the pool's time.

        Keys and secrets that belong to a certificate are omitted, so a page can be empty before the end.
        """
        serving, size, after = self._partition.serving(), values.page_size(size), _position(after)

        def decide(state: State) -> Page[tuple[ObjectVersion, ObjectFacts]]:
            page = _read_page(state, call.vault, kind, size, after, deleted=False)
            items = [
                (latest.version, azure_policy.facts_of(state, record, latest.version))
                for record, latest in page.items
                if kind is ObjectKind.CERTIFICATE or not latest.managed
            ]
            return Page(items, page.last)

        def with_issuer(version: ObjectVersion, facts: ObjectFacts) -> ObjectFacts:
            if kind is not ObjectKind.CERTIFICATE:
                return facts
            try:
                chain = tuple(certificate_creation.content_of(serving.keyring(), version).chain)
            except VersionUnreadable:
                return facts
            leaf = certificate_reading.leaf(chain, version.certificate.public_key_der)
            return (
                replace(facts, issuer_common_name=certificate_reading.issuer_common_name(leaf))
                if leaf
                else facts
            )

        page = serving.replica.read_all(roles.permitted(call.access(), decide), call.deadline)
        items = [(version.object_id.name, with_issuer(version, facts)) for version, facts in page.items]
        return Page(items, page.last), serving.now_ms()

    def get_deleted(self, call: Call, target: ObjectReference) -> DeletedObjectReply:
        def decide(view: View) -> DeletedObjectReply:
            record = named_objects.deleted_object(call, view, target)
            retention = vaults.retention_of(view, record.object_id.vault)
            managed = lifecycle.managed(view, record.object_id)
            return DeletedObjectReply(
                record, lifecycle.latest_or_placeholder(view, record), retention, managed
            )

        decision = roles.permitted(call.access_to_object(target), decide)
        return self._partition.serving().replica.read(decision, call.deadline).value

    def list_deleted(self, call: Call, size: int, after: str, kind: ObjectKind) -> Page[DeletedObjectReply]:
        """Return a page of the soft-deleted objects of one kind.

        Keys and secrets that belong to a certificate are omitted; only the certificate is listed.
        """
        page = self._page(call, size, after, kind, deleted=True)
        items = [
            DeletedObjectReply(record, latest.version, latest.retention) for record, latest in page.items
        ]
        return Page(items, page.last)

    # -- changing ------------------------------------------------------------------------

    def delete(self, call: Call, target: ObjectReference, request: Request[A]) -> A:
        serving = self._partition.serving()
        command = DeleteObject(serving.now_ms(), target.object_id)
        return mutations.commit(serving, call, call.access_to_object(target), command, request)

    def recover(self, call: Call, target: ObjectReference, request: Request[A]) -> A:
        serving = self._partition.serving()
        command = RecoverDeletedObject(serving.now_ms(), target.object_id)
        return mutations.commit(serving, call, call.access_to_object(target), command, request)

    def purge(self, call: Call, target: ObjectReference, request: Request[A]) -> A:
        serving = self._partition.serving()
        if not target.object_id.vault:
            serving.apply_purge_protection(call.deadline)  # the background job may not have run yet
        # Without a time that a majority agrees on, pass 0, so the purge date counts as not reached.
        command = PurgeDeletedObject(serving.replica.clock.agreed_object_time_ms() or 0, target.object_id)
        return mutations.commit(serving, call, call.access_to_object(target), command, request)

    def restore(self, call: Call, backup: bytes, request: Request[A], kind: ObjectKind) -> A:
        """Restore one key, secret or certificate from its backup.

        A Managed HSM key can be restored only into the Managed HSM, and a vault's object into any vault.

        Raises:
            BackupRefused: The backup is invalid, cannot be decrypted by this pool, or is of the wrong kind.
        """
        serving, access = self._partition.serving(), call.access()
        # The object's name is inside the backup, so check the restore permission before decrypting it.
        serving.replica.read(partial(roles.check, access=replace(access, name_pending=True)), call.deadline)
        command = self._backups.open_object_backup(backup, call.vault)
        call.record.object_id = command.record.object_id
        if (command.record.object_id.vault, command.record.object_id.kind) != (call.vault, kind):
            source = "a vault" if call.vault else "the Managed HSM"
            raise BackupRefused(f"the backup must be of a {kind.noun} from {source}")
        if kind is ObjectKind.SECRET:  # a role assignment's condition may depend on the name
            access = call.access_to_object(ObjectReference(command.record.object_id))
        return mutations.commit(serving, call, access, command, request)

    # -- shared --------------------------------------------------------------------------

    def _page(self, call: Call, size: int, after: str, kind: ObjectKind, *, deleted: bool) -> Page[_Entry]:
        size, after = values.page_size(size), _position(after)
        decide = partial(_read_page, vault=call.vault, kind=kind, size=size, after=after, deleted=deleted)
        decision = roles.permitted(call.access(), decide)
        return self._partition.serving().replica.read_all(decision, call.deadline)


def _read_page(
    state: State, vault: str, kind: ObjectKind, size: int, after: str, *, deleted: bool
) -> Page[_Entry]:
    restore.refuse_while_restoring(state)
    page: list[_Entry] = []
    retention = vaults.retention_of(state, vault)
    position = after
    while ids := state.object_ids_in(vault, kind, position, _IDS_PER_READ):
        position = ids[-1].name
        for object_id in ids:
            record = state.get(object_name(object_id))
            if not isinstance(record, ObjectRecord) or record.deleted != deleted:
                continue
            managed = lifecycle.managed(state, object_id)
            if deleted and managed:
                continue
            if len(page) == size:
                return Page(page, page[-1][0].object_id.name)
            version = lifecycle.latest_or_placeholder(state, record)
            page.append((record, VersionReply(version, retention, managed)))
    return Page(page)


def _position(after: str) -> str:
    """Validate and return a page token, which is the last name or version id of the previous page."""
    if not after:
        return ""
    try:
        return values.object_name(after)
    except InvalidField:
        raise InvalidField("the page token is not valid", field="page_token") from None
