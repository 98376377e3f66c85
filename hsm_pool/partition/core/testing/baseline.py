"""Saves the baseline: the state to which a reset returns a testing pool.

The baseline is divided into *parts*, which are saved and reset one by one. A part is a vault's settings, an
object, a principal's role assignments, or a custom role of Azure RBAC. Each saved part has one
BaselineRecord, which holds exact copies of the part's stored records. Key material therefore stays encrypted,
and a key has the same material and version id after every reset.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from hsm_pool import limits
from hsm_pool.errors import InvalidField, LimitExceeded, RoleAssignmentNotFound, RoleDefinitionNotFound
from hsm_pool.partition.core.access import azure_roles, roles
from hsm_pool.partition.core.certificates import certificates
from hsm_pool.partition.core.commands import SaveBaseline, Seeded
from hsm_pool.partition.core.model import (
    BASELINE,
    BaselineRecord,
    PrincipalRecord,
    Record,
    RecordName,
    Restorable,
    RoleAssignment,
    baseline_name,
    principal_name,
    role_definition_name,
    stored_bytes,
    vault_name,
)
from hsm_pool.partition.core.objects import events, lifecycle, vaults
from hsm_pool.partition.core.objects.ids import ObjectId
from hsm_pool.partition.core.state import Changes, Overlay, State, View, pool_record

OBJECT: Final = "object"
Grant = tuple[str, str]
"""A role definition id, and a scope in the form of ``roles.comparable``."""


def object_part(object_id: ObjectId) -> RecordName:
    """Return the name of an object's part. A certificate shares one with its key and its secret."""
    return (OBJECT, str(object_id.folded()))


def saved(view: View, part: RecordName) -> tuple[Restorable, ...]:
    """Return the saved records of a part, or an empty tuple if it was not saved."""
    record = view.get(baseline_name(part))
    return record.records if isinstance(record, BaselineRecord) else ()


def all_records(state: State) -> list[BaselineRecord]:
    """Return all records of the baseline, sorted by name."""
    found = (state.get(name) for name in sorted(name for name in state.names() if name[0] == BASELINE))
    return [record for record in found if isinstance(record, BaselineRecord)]


def plan(
    state: State,
    vault_names: Iterable[str],
    versions: Iterable[tuple[ObjectId, str]],
    assignments: Iterable[tuple[str, Grant]],
    role_definition_ids: Iterable[str] = (),
    *,
    replace_all: bool,
) -> Iterator[Seeded]:
    """Yield the items to save: vaults, then objects, then custom roles, then role assignments.

    If ``replace_all`` is true, further items follow that remove every other part of the baseline.
    """
    grants: dict[str, set[Grant]] = {}
    for principal_id, grant in assignments:
        grants.setdefault(principal_id, set()).add(grant)
    used = {role for granted in grants.values() for role, _ in granted}
    custom = [
        role.role_definition_id for role in azure_roles.custom(state) if role.role_definition_id in used
    ]
    version_ids: dict[RecordName, list[str]] = {}
    for object_id, version_id in versions:
        version_ids.setdefault(object_part(object_id), []).append(version_id)
    wanted = [
        *(Seeded(vault_name(name)) for name in vault_names),
        *(Seeded(part, version_ids=tuple(listed)) for part, listed in version_ids.items()),
        *(Seeded(role_definition_name(role)) for role in dict.fromkeys((*custom, *role_definition_ids))),
        *(
            Seeded(principal_name(principal_id), grants=frozenset(granted), only_these=replace_all)
            for principal_id, granted in grants.items()
        ),
    ]
    yield from wanted
    if replace_all:
        kept = {item.part for item in wanted}
        yield from (Seeded(old.part, drop=True) for old in all_records(state) if old.part not in kept)


def check_restorable(state: State, items: Sequence[Seeded]) -> None:
    """Check that ``items`` can be saved in the baseline, the state that a reset of a testing pool restores.

    Raises:
        InvalidField: A reset could not restore one of the items. Either the item is an object whose vault
            would not be saved, or it is an assignment of a local custom role, which a reset deletes.
    """
    planned = {item.part: not item.drop for item in items}
    for item in items:
        if item.part[0] == OBJECT and not item.drop and (vault := ObjectId.parse(item.part[1]).vault):
            part = vault_name(vault)
            if not planned.get(part, bool(saved(state, part))):
                raise InvalidField(
                    f"an object of vault {vault} can be saved in the baseline only if the vault is saved "
                    "too: otherwise a reset would delete that vault and its objects",
                    field="vaults",
                )
        if any(
            state.get(role_definition_name(role)) and not azure_roles.find(state, role)
            for role, _ in item.grants
        ):
            raise InvalidField(
                "role assignments in the baseline must use built-in roles, because a reset deletes "
                "custom roles of the Managed HSM",
                field="role_assignments",
            )


def apply(command: SaveBaseline, view: View) -> Changes:
    """Save the current records of the given vaults, objects and principals, so that a reset restores them.

    Raises:
        MHSMError: One of the items does not exist, or the baseline would be too large.
    """
    changed = Overlay(view)
    for item in command.items:
        changed.put(changes_for(changed, item))
    if changed.bytes_held(BASELINE) > max(limits.BASELINE_BYTES_MAX, view.bytes_held(BASELINE)):
        raise LimitExceeded(
            f"the state saved for resets (the baseline) must not exceed {limits.BASELINE_BYTES_MAX >> 20} MiB"
        )
    return changed.changes


def changes_for(view: View, item: Seeded) -> Changes:
    """Return the changes that add a part to the baseline or remove it, or none if nothing would change."""
    before, name = saved(view, item.part), baseline_name(item.part)
    changes: dict[RecordName, Record | None] = {}
    kind, identifier = item.part
    if item.part == vault_name(identifier):
        watchers = events.watch_of(view, identifier).watchers
        changes.update(events.with_watchers(view, identifier, watchers, {} if item.drop else watchers))
    if item.drop:
        return {**changes, name: None} if before else {}
    records: tuple[Restorable, ...]
    if kind == OBJECT:
        object_id = ObjectId.parse(identifier)
        records = _versions(view, object_id, item.version_ids)
        if object_id.vault:
            # An earlier seed may have used the name for a kind that cannot exist together with this one.
            for other in (object_id.kind.owner, *object_id.kind.parts):
                if other and saved(view, part := object_part(object_id.with_kind(other))):
                    changes[baseline_name(part)] = None
    elif item.part == vault_name(identifier):
        records = (vaults.vault(view, identifier),)
    elif item.part == role_definition_name(identifier):
        role = azure_roles.find(view, identifier)
        if role is None:
            raise RoleDefinitionNotFound(f"there is no role definition {identifier}")
        records = (role,)
    else:
        earlier = () if item.only_these else assignments_in(before)
        records = (_assignments(view, identifier, item.grants, earlier),)
    if records != before:
        changes[name] = BaselineRecord(item.part, records, pool_record(view).clock_offset_ms)
    return changes


def assignments_in(records: Iterable[Record | None]) -> tuple[RoleAssignment, ...]:
    found = (record for record in records if isinstance(record, PrincipalRecord))
    return tuple(assignment for record in found for assignment in record.assignments)


def _versions(view: View, object_id: ObjectId, version_ids: Iterable[str]) -> tuple[Restorable, ...]:
    """Return an object's record and the given versions. Omitting the others saves space."""
    vaults.retention_of(view, object_id.vault)  # raises an error if the vault is deleted
    key = lifecycle.active_object(view, object_id)
    lifecycle.refuse_managed(view, key.object_id)
    found = (lifecycle.version_of(view, key, version_id) for version_id in version_ids)
    versions = {version.version_id: version for version in found}
    if key.certificate and key.certificate.pending and key.certificate.pending.version_id not in versions:
        key = replace(key, certificate=replace(key.certificate, pending=None))
    oldest_first = tuple(sorted(versions, key=key.stored_version_ids.index))
    linked = certificates.linked_records(view, key)
    records: list[Restorable] = [replace(record, version_ids=oldest_first) for record in (key, *linked)]
    for version in versions.values():
        records += (version, *certificates.linked_versions(view, version))
    # A reset restores an object in one transaction, which also needs room for the commit's own records.
    too_many = len(records) > limits.OPERATIONS_PER_TRANSACTION_MAX // 2
    if too_many or sum(map(stored_bytes, records)) > limits.TRANSACTION_BYTES_MAX // 2:
        raise LimitExceeded(f"the versions of {object_id} are too large to save for resets: list fewer")
    return tuple(records)


def _assignments(
    view: View, principal_id: str, grants: frozenset[Grant], earlier: Iterable[RoleAssignment]
) -> PrincipalRecord:
    def grant_of(assignment: RoleAssignment) -> Grant:
        return assignment.role_definition_id, roles.comparable(assignment.scope)

    current = [
        item for item in assignments_in([view.get(principal_name(principal_id))]) if grant_of(item) in grants
    ]
    if len(set(map(grant_of, current))) < len(grants):
        raise RoleAssignmentNotFound(
            f"cannot save a role assignment in the baseline: {principal_id} does not have that assignment"
        )
    both = (*current, *(item for item in earlier if grant_of(item) not in grants))
    return PrincipalRecord(principal_id, tuple(sorted(both, key=lambda item: (item.scope, item.name))))
