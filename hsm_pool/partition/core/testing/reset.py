"""Resets a testing pool to its baseline, a state that was saved earlier.

A reset compares the pool with the baseline, and undoes the differences with ordinary transactions.

A pool has more records than one transaction can hold, so a reset is a series of commands. Each command resets
some vaults, objects or principals (the *parts* of :mod:`baseline`), and compares them with the baseline again
when it commits. The commands are ordered so that every intermediate state is valid. An interrupted reset
therefore leaves no object half-changed, and the next reset finishes the work.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from hsm_pool.partition.core.access import role_management, roles
from hsm_pool.partition.core.access.host_access import HOST_ROLES
from hsm_pool.partition.core.commands import ResetParts
from hsm_pool.partition.core.model import (
    EXTERNAL_ENDPOINTS,
    EXTERNAL_KEY_MANAGER,
    FAULTS,
    POOL,
    REGION,
    ObjectRecord,
    PrincipalRecord,
    Record,
    RecordName,
    RoleAssignment,
    VaultRecord,
    name_of,
    object_name,
    principal_name,
    vault_name,
    version_name,
)
from hsm_pool.partition.core.objects import events, object_names
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.core.regions import journal
from hsm_pool.partition.core.state import Changes, Overlay, State, View, differences, pool_record
from hsm_pool.partition.core.testing import baseline, faults

_CONTROLS: Final = ("controls",)
"""The reset step that covers the clock offset, the injected faults, the events and the pool's settings."""
_NAME: Final = "name"
"""The reset step that covers all objects with one name in a vault.

They are reset together because a certificate consists of a certificate, a key and a secret with the same
name.
"""
NEW_ID: Final = "new-id"
"""The first and the last reset step, each of which stores a new reset id.

The first rejects the writes of earlier Resource Manager requests, which the other steps could miss.
"""


def first_parts(seeded: Sequence[RecordName]) -> list[RecordName]:
    """Return the first steps of a reset, which must be committed before :func:`other_parts` is called.

    The first step resets the pool's clock, which a test may have advanced. If the clock stayed ahead,
    restored keys could immediately become due for rotation. The next steps restore the saved vaults, because
    objects and role assignments can be restored only into a vault that exists.
    """
    return [_CONTROLS, *(part for part in seeded if part[0] == "vault")]


def other_parts(state: State, seeded: Sequence[RecordName], command: ResetParts) -> Iterator[RecordName]:
    """Yield the remaining steps of a testing pool's reset, after those from :func:`first_parts`.

    The steps reset objects, principals, custom roles, vaults and the external key manager settings, in that
    order. Vaults come after objects so that a vault is already empty if the reset has to delete it.
    """
    access = [name_of(record) for record in state.access_records()]
    yield from dict.fromkeys(map(_name_part, _changed_objects(state, seeded)))
    initial = [principal_name(assignment.principal_id) for assignment in command.initial]
    yield from (part for part in dict.fromkeys((*initial, *seeded, *access)) if part[0] == "principal")
    yield from (part for part in dict.fromkeys((*seeded, *access)) if part[0] == "role-definition")
    yield from (part for part in access if part[0] == "vault" and not baseline.saved(state, part))
    yield from (EXTERNAL_KEY_MANAGER, EXTERNAL_ENDPOINTS)


def _changed_objects(state: State, seeded: Sequence[RecordName]) -> Iterator[ObjectId]:
    """Yield the saved objects that differ from the baseline, and then the stored objects that do.

    A test usually changes few objects, and this comparison is much quicker than a step for each object.
    """
    unchanged: set[ObjectId] = set()
    for part in seeded:
        if part[0] != baseline.OBJECT:
            continue
        records = baseline.saved(state, part)
        if all(state.get(name_of(record)) == record for record in records):
            unchanged.update(record.object_id for record in records if isinstance(record, ObjectRecord))
        else:
            yield ObjectId.parse(part[1])
    yield from (found for found in state.object_ids(state.object_count()) if found not in unchanged)


def apply(command: ResetParts, view: View) -> Changes:
    changed = Overlay(view)
    for part in command.parts:
        changed.put(changes_for(changed, part, command))
    removed = {name[1] for name, record in changed.changes.items() if name[0] == "vault" and record is None}
    if removed:
        # A role that was assigned during the reset must not apply to a later vault of the same name.
        in_use = {roles.vault_of_scope(item.scope) for item in role_management.assignments(changed)}
        for vault in sorted(removed & in_use):
            changed.put(role_management.without_scope(changed, roles.vault_scope(vault)))
    if any(name[0] in {"principal", "role-definition"} for name in changed.changes):
        changed.put(role_management.counter_change(view))
    return changed.changes


def changes_for(view: View, part: RecordName, command: ResetParts) -> Changes:
    """Return the changes for one step of a reset, or none if its records already match the baseline."""
    wanted: Changes
    match part:
        case ("controls",):
            wanted = {**_controls(view, command.clock_offset_ms), **events.discard_all(view), **_region(view)}
        case ("new-id", reset_id):
            wanted = {FAULTS: replace(faults.stored(view), reset_id=reset_id)}
        case ("name", vault, name):
            wanted = _objects(view, vault, name)
        case ("vault", name):
            watchers = events.watch_of(view, name).seeded
            wanted = {part: _vault(view, name), **events.with_watchers(view, name, watchers)}
        case ("principal", principal_id):
            wanted = {part: _principal(view, principal_id, command)}
        case ("role-definition", role_definition_id):
            kept = (item for caller in command.caller for item in _authorizing(view, caller, command))
            is_kept = any(item.role_definition_id == role_definition_id for item in kept)
            wanted = {} if is_kept else {part: next(iter(baseline.saved(view, part)), None)}
        case _:
            wanted = {part: None}
    return differences(view, wanted)


def _name_part(object_id: ObjectId) -> RecordName:
    return (_NAME, object_id.vault, object_id.name.lower())


def _controls(view: View, offset_ms: int) -> Changes:
    pool = replace(pool_record(view), clock_offset_ms=offset_ms, key_management_through_arm=False)
    pool = replace(pool, role_delay_ms=0, role_delay_id=0)
    stored = faults.stored(view)
    return {POOL: pool, **({FAULTS: replace(stored, faults=())} if stored.faults else {})}


def _region(view: View) -> Changes:
    """Return the change after which the other region, if any, drops its state and its undelivered changes."""
    region = journal.region_of(view)
    if region is None:
        return {}
    return {REGION: replace(journal.new_era(region), lag_ms=0)}


def _objects(view: View, vault: str, name: str) -> Changes:
    """Return the changes that reset the key, secret and certificate named ``name`` to their saved state.

    Objects and versions that were not saved are deleted, even if they have purge protection.
    """
    kinds = list(ObjectKind) if vault else [ObjectKind.KEY]  # the Managed HSM holds only keys
    object_ids = [ObjectId(vault, kind, name) for kind in kinds]
    wanted: dict[RecordName, Record | None] = {}
    for object_id in object_ids:
        for record in object_names.spellings(view, object_id):
            wanted[object_name(record.object_id)] = None
            for version_id in record.stored_version_ids:
                wanted[version_name(record.object_id, version_id)] = None
    seeded = [record for item in object_ids for record in baseline.saved(view, baseline.object_part(item))]
    if seeded and _is_seeded_vault(view, vault):
        wanted.update((name_of(record), record) for record in seeded)
    return wanted


def _is_seeded_vault(view: View, vault: str) -> bool:
    """Return whether a vault exists and is in the baseline. This is always true for "", the Managed HSM."""
    name = vault_name(vault)
    return not vault or bool(baseline.saved(view, name) and view.get(name))


def _vault(view: View, name: str) -> Record | None:
    if seeded := baseline.saved(view, vault_name(name)):
        return seeded[0]
    current = view.get(vault_name(name))
    if isinstance(current, VaultRecord) and view.object_count(name):
        # Objects were added during the reset. A purge hides them now, and removes them with the vault.
        return replace(current, deleted_time_ms=current.deleted_time_ms or current.created_ms, purging=True)
    return None


def _principal(view: View, principal_id: str, command: ResetParts) -> Record | None:
    """Return the record of the role assignments that a principal has after a reset, or None if it has none.

    The principal gets the assignments that it was given when the pool was activated, and those that were
    saved for resets. It also keeps its assignments of the Payment HSM Host role. If this principal requested
    the reset, it also keeps the assignments that permit it to reset the pool.
    """
    stored = view.get(principal_name(principal_id))
    current = baseline.assignments_in([stored])
    initial = [
        next((item for item in current if replace(item, name=new.name) == new), new)
        for new in command.initial
        if new.principal_id == principal_id
    ]
    seeded = [
        item
        for item in baseline.assignments_in(baseline.saved(view, principal_name(principal_id)))
        if _is_seeded_vault(view, roles.vault_of_scope(item.scope))
        # A seed can repeat an initial assignment, which may have another name by now.
        and not any(replace(item, name=other.name) == other for other in initial)
    ]
    kept = _authorizing(view, principal_id, command) if principal_id in command.caller else []
    # A reset leaves the Payment HSM alone: its LMKs, and the hosts that may use them.
    hosts = [item for item in current if item.role_definition_id in HOST_ROLES]
    wanted = tuple(dict.fromkeys((*initial, *seeded, *kept, *hosts)))
    if set(wanted) == set(current):
        return stored
    return PrincipalRecord(principal_id, wanted) if wanted else None


def _authorizing(view: View, principal_id: str, command: ResetParts) -> list[RoleAssignment]:
    """Return the role assignments that permit a principal to reset the pool.

    The reset must not remove these assignments from its own caller, who could then not finish it. The list is
    empty for an administrator who was appointed at pool activation, because a reset always restores that
    role.
    """
    administrator = roles.ADMINISTRATOR.role_definition_id
    if any(
        item.principal_id == principal_id and item.role_definition_id == administrator
        for item in command.initial
    ):
        return []
    return [
        item
        for item in role_management.assignments_of(view, principal_id)
        if roles.is_whole_pool(item.scope)
        and roles.DataAction.SETTINGS_WRITE in roles.actions_of(view, item.role_definition_id)
    ]
