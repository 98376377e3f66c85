"""Pure logic for the vault lifecycle: create, update, soft-delete, recover and purge.

A vault can hold more records than one transaction can delete. A purge therefore starts with one transaction
that makes the contents inaccessible. Later transactions delete the contents in batches, and any partition can
run them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from hsm_pool import limits
from hsm_pool.errors import (
    CertificateNotFound,
    InvalidField,
    LimitExceeded,
    PurgeProtected,
    VaultExists,
    VaultNotFound,
)
from hsm_pool.partition.core.access import role_management, roles, vault_networks
from hsm_pool.partition.core.cluster import restore
from hsm_pool.partition.core.commands import (
    AdvanceVaultPurge,
    CreateRoleAssignment,
    CreateVault,
    DeleteVault,
    PurgeDeletedVault,
    RecoverDeletedVault,
    UpdateVault,
    VaultCommand,
    VaultReply,
)
from hsm_pool.partition.core.model import (
    AccessPolicy,
    Record,
    RecordName,
    Retention,
    VaultRecord,
    vault_name,
)
from hsm_pool.partition.core.objects import rotation
from hsm_pool.partition.core.state import Changes, Overlay, View, pool_record
from hsm_pool.partition.core.testing import failover


def apply(command: VaultCommand, view: View) -> tuple[VaultReply, Changes]:
    reply, changes = _dispatch(command, view)
    held = view.object_count(reply.vault.name) if reply.vault else 0
    return replace(reply, object_count=held), changes


def _dispatch(command: VaultCommand, view: View) -> tuple[VaultReply, Changes]:
    if isinstance(command, AdvanceVaultPurge):
        return _advance(command, view)
    restore.refuse_while_restoring(view)
    match command:
        case CreateVault():
            return _create(command, view)
        case UpdateVault():
            return _update(command, view)
        case DeleteVault():
            record = vault(view, command.name)
            # Its endpoints can be deleted in the meantime, so a recovered vault has no connections.
            record = replace(record, resource=vault_networks.resource_with(record, []))
            purge_ms = command.time_ms + record.recoverable_days * rotation.DAY_MS
            return _store_vault(
                replace(record, deleted_time_ms=command.time_ms, scheduled_purge_time_ms=purge_ms)
            )
        case RecoverDeletedVault():
            record = deleted_vault(view, command.name)
            reply, changes = _store_vault(replace(record, deleted_time_ms=0, scheduled_purge_time_ms=0))
            return reply, {**changes, **(role_removal(view, record.name) if command.remove_roles else {})}
        case PurgeDeletedVault():
            record = deleted_vault(view, command.name)
            if record.purge_protection and not purge_due(record, command.time_ms):
                raise PurgeProtected(
                    f"purge protection is on: vault {record.name} cannot be purged before its scheduled "
                    "purge date"
                )
            return _store_vault(replace(record, purging=True))


def vault(view: View, name: str) -> VaultRecord:
    """Return a vault. Raise VaultNotFound if it does not exist or is soft-deleted."""
    record = view.get(vault_name(name))
    if not isinstance(record, VaultRecord):
        raise VaultNotFound(f"there is no vault {name}")
    if record.deleted:
        raise VaultNotFound(f"vault {name} is soft-deleted: recover or purge it")
    return record


def deleted_vault(view: View, name: str) -> VaultRecord:
    """Return a soft-deleted vault that can still be recovered.

    Raises:
        VaultNotFound: The vault does not exist, is not deleted or is being purged.
    """
    record = view.get(vault_name(name))
    if not isinstance(record, VaultRecord) or not record.deleted or record.purging:
        raise VaultNotFound(f"there is no soft-deleted vault {name}")
    return record


def role_removal(view: View, name: str) -> Changes:
    """Return the changes that remove the role assignments which Azure does not recover with a vault."""
    return role_management.without_scope(view, roles.vault_scope(name), keep_implicit=True)


def all_vaults(view: View) -> list[VaultRecord]:
    """Return all vaults, including soft-deleted ones, sorted by name."""
    records = [record for record in view.access_records() if isinstance(record, VaultRecord)]
    return sorted(records, key=lambda record: record.name)


def retention_of(view: View, name: str) -> Retention:
    """Return the soft-delete settings of a vault, or of the Managed HSM if ``name`` is empty."""
    return vault(view, name).retention if name else pool_record(view).retention


def purge_due(found: VaultRecord, now_ms: int) -> bool:
    return found.deleted and now_ms >= found.scheduled_purge_time_ms


def due(view: View, now_ms: int) -> list[PurgeDeletedVault | AdvanceVaultPurge]:
    """Return the commands that purge the soft-deleted vaults whose retention period has ended.

    A purge takes several transactions, so the result also has commands that continue unfinished purges.
    """
    commands: list[PurgeDeletedVault | AdvanceVaultPurge] = []
    for record in all_vaults(view):
        if record.purging:
            commands.append(AdvanceVaultPurge(record.name))
        elif purge_due(record, now_ms):
            commands.append(PurgeDeletedVault(now_ms, record.name))
    return commands


def check_policies(policies: Sequence[AccessPolicy]) -> None:
    if len(policies) > limits.ACCESS_POLICIES_MAX:
        raise InvalidField(
            f"a vault must have at most {limits.ACCESS_POLICIES_MAX} policies, got {len(policies)}",
            field="policies",
        )


def with_policies(
    before: Sequence[AccessPolicy], new: Sequence[AccessPolicy], *, keep_empty: bool = False
) -> tuple[AccessPolicy, ...]:
    """Merge the access policies in ``new`` into those in ``before``, and return the result.

    A new policy replaces the existing policies of the same principal, and takes their position in the list.
    If a new policy has no permissions, the principal is removed from the list, unless ``keep_empty`` is true.
    """
    pending = {policy.principal_id: policy for policy in new if policy.permissions or keep_empty}
    named = {policy.principal_id for policy in new}
    result = []
    for policy in before:
        if policy.principal_id not in named:
            result.append(policy)
        elif policy.principal_id in pending:
            result.append(pending.pop(policy.principal_id))
    return (*result, *pending.values())


def _store_vault(record: VaultRecord) -> tuple[VaultReply, Changes]:
    return VaultReply(record), {vault_name(record.name): record}


def _create(command: CreateVault, view: View) -> tuple[VaultReply, Changes]:
    name = command.vault.name
    existing = view.get(vault_name(name))
    if isinstance(existing, VaultRecord):
        if existing.purging:
            raise VaultExists(f"vault {name} is being purged: try again", state="deleted")
        if existing.deleted:
            raise VaultExists(f"vault {name} is soft-deleted: recover or purge it", state="deleted")
        raise VaultExists(f"vault {name} already exists", state="active")
    if len(all_vaults(view)) >= limits.VAULTS_MAX:
        raise LimitExceeded(f"the pool already has the maximum of {limits.VAULTS_MAX} vaults", limit="vaults")
    changed = Overlay(view)
    changed.put({vault_name(name): command.vault})
    for assignment in command.assignments:
        changed.put(role_management.apply(CreateRoleAssignment(assignment), changed)[1])
    return VaultReply(command.vault), changed.changes


def _update(command: UpdateVault, view: View) -> tuple[VaultReply, Changes]:
    record = vault(view, command.name)
    failover.check(view, record.name, "VaultPatch")  # deleting a private endpoint needs no role in the vault
    given = {
        name: value
        for name in UpdateVault.__slots__
        if name not in {"name", "replace_policies"} and (value := getattr(command, name)) is not None
    }
    if record.purge_protection:
        given["purge_protection"] = True
    if "policies" in given:
        if not command.replace_policies:
            given["policies"] = with_policies(record.policies, given["policies"])
        check_policies(given["policies"])
    if "issuers" in given:
        for name, text in given["issuers"].items():
            if not text and name not in record.issuers:
                raise CertificateNotFound(f"there is no issuer {name}", what="CertificateIssuer")
        known = {**record.issuers, **given["issuers"]}
        given["issuers"] = {name: text for name, text in known.items() if text}
    if "addresses" in given:
        given["addresses"] = given["addresses"].networks
    return _store_vault(replace(record, **given))


def _advance(command: AdvanceVaultPurge, view: View) -> tuple[VaultReply, Changes]:
    """Delete the next batch of objects from a vault that is being purged, or the vault itself if it is empty.

    Does nothing if the vault no longer exists.
    """
    record = view.get(vault_name(command.name))
    if not isinstance(record, VaultRecord) or not record.purging:
        return VaultReply(None), {}
    held = view.object_ids_of_vault(record.name, restore.BATCH_RECORDS)
    changes: dict[RecordName, Record | None] = restore.removal(view, held)
    if not changes:
        changes = {vault_name(record.name): None}
        changes.update(role_management.without_scope(view, roles.vault_scope(record.name)))
    return VaultReply(record), changes
