"""Converts between a pool's records and the fields that replicate.

An *item* is a Managed HSM key with its versions, a principal's local role assignments, a custom role, or the
settings. Its fields have the JSON values that mhsm.region.v1.ReplicatedFields defines, and each is merged
separately. Vaults and Azure RBAC do not replicate.

A key's name is case-sensitive here, because its material is bound to the spelling. If the regions create one
name in different cases, both keys exist, as they can in a pool of the first release.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from hsm_pool.partition.core.access import resource_scopes, role_management
from hsm_pool.partition.core.model import (
    POOL,
    KeyOperation,
    KeyReleasePolicy,
    ObjectRecord,
    ObjectVersion,
    PrincipalRecord,
    Record,
    RecordName,
    RoleAssignment,
    RoleDefinitionRecord,
    RotationPolicy,
    name_of,
    object_name,
    principal_name,
    role_definition_name,
    version_name,
)
from hsm_pool.partition.core.objects import unreadable
from hsm_pool.partition.core.objects.ids import ObjectId
from hsm_pool.partition.core.state import Changes, View, differences, pool_record

Fields = Mapping[str, Any]
Versions = Mapping[RecordName, ObjectVersion]
"""The key versions that came with a message. Each is used only if this region has no readable copy."""

# The names in the schema, so that a new attribute of a record does not change the format by accident.
_SETTINGS: Final = ("purge_protection", "key_management_through_arm", "role_delay_ms", "role_delay_id")
_ROTATION_POLICY: Final = (
    *("time_after_create", "time_before_expiry", "expiry_time", "created_ms", "updated_ms"),
    *("notify_before_expiry", "notify_first"),
)
_ASSIGNMENT: Final = (
    *("name", "principal_id", "role_definition_id", "scope", "description", "principal_type", "implicit"),
    *("condition", "effective_ms", "delay_id", "created_ms"),
)


def item_of(name: RecordName) -> str | None:
    """Return the item that a record belongs to, or None if the record does not replicate."""
    match name:
        case ("key" | "version", object_id, *_) if not ObjectId.parse(object_id).vault:
            return f"key/{object_id}"
        case ("principal" | "role-definition" as kind, identifier):
            return f"{kind}/{identifier}"
        case ("pool",):
            return "settings"
    return None


def all_items(view: View) -> set[str]:
    object_ids = view.object_ids_of_vault("", view.object_count(""))
    names = (*map(object_name, object_ids), *map(name_of, view.access_records()), POOL)
    return set(filter(None, map(item_of, names)))


def version_of_field(item: str, field: str) -> RecordName | None:
    """Return the name of the key version that a field describes, or None for any other field."""
    version_id = field.partition("/")[2]
    if not version_id or not item.startswith("key/"):
        return None
    return version_name(ObjectId.parse(item.removeprefix("key/")), version_id)


def is_version_attribute(item: str, field: str) -> bool:
    return version_of_field(item, field) is not None and not field.startswith("version/")


def read(view: View, item: str) -> Fields:
    """Return an item's fields, none of which is None. An item that does not exist has no fields."""
    kind, _, name = item.partition("/")
    match kind:
        case "key":
            return _key_fields(view, ObjectId.parse(name))
        case "principal":
            return _principal_fields(view, name)
        case "role-definition":
            return _definition_fields(view, name)
    return _select(pool_record(view), _SETTINGS)


def _select(record: object, names: tuple[str, ...]) -> Fields:
    return {name: getattr(record, name) for name in names}


def write(view: View, item: str, fields: Fields, versions: Versions) -> Changes:
    """Return the changes after which an item has exactly these fields. None stands for a missing field."""
    kind, _, name = item.partition("/")
    present = {field: value for field, value in fields.items() if value is not None}
    match kind:
        case "key":
            wanted = _key_records(view, ObjectId.parse(name), present, versions)
        case "principal":
            wanted = _principal_records(view, name, present)
        case "role-definition":
            wanted = _definition_records(view, name, present)
        case _:
            pool = pool_record(view)
            present["purge_protection"] |= pool.purge_protection  # nothing turns it off
            wanted = {POOL: replace(pool, **present)}
    changes = differences(view, wanted)
    if changes and kind in {"principal", "role-definition"}:
        changes.update(role_management.counter_change(view))
    return changes


def _key_fields(view: View, object_id: ObjectId) -> Fields:
    record = view.get(object_name(object_id))
    if not isinstance(record, ObjectRecord):
        return {}
    fields: dict[str, Any] = {"deleted": [], "rotation_policy": {}, "order": list(record.version_ids)}
    if record.deleted:
        fields["deleted"] = [record.deleted_time_ms, record.scheduled_purge_time_ms]
    if record.rotation_policy:
        fields["rotation_policy"] = _select(record.rotation_policy, _ROTATION_POLICY)
    for version_id in record.version_ids:
        version = view.get(version_name(object_id, version_id))
        fields[f"version/{version_id}"] = True
        if isinstance(version, ObjectVersion):  # otherwise its attributes are unknown to this partition
            fields.update((f"{name}/{version_id}", value) for name, value in _attributes(version).items())
    return fields


def _attributes(version: ObjectVersion) -> Fields:
    if unreadable.is_placeholder(version):
        return {"enabled": False}  # a readable copy in the other region keeps its other attributes
    release_policy = {}
    if policy := version.key.release_policy:
        release_policy = {"data": policy.data.decode("latin-1"), "immutable": policy.immutable}
    return {
        "enabled": version.enabled,
        # One field, because a mixture of two periods could end before it starts.
        "validity": [version.not_before_ms, version.expires_ms],
        "tags": dict(version.tags),
        "operations": [list(map(int, version.key.key_operations)), version.key.derive_key],
        "release_policy": release_policy,
        "updated": version.updated_ms,
    }


def _key_records(view: View, object_id: ObjectId, fields: Fields, versions: Versions) -> Changes:
    stored = view.get(object_name(object_id))
    wanted: dict[RecordName, Record | None] = {object_name(object_id): None}
    if isinstance(stored, ObjectRecord):
        wanted.update((version_name(object_id, version_id), None) for version_id in stored.version_ids)
    present = [field.removeprefix("version/") for field in fields if field.startswith("version/")]
    if not present:
        return wanted
    for version_id in present:
        name = version_name(object_id, version_id)
        version = view.get(name)
        if not isinstance(version, ObjectVersion) or unreadable.is_placeholder(version):
            version = versions.get(name)
        if not isinstance(version, ObjectVersion) or unreadable.is_placeholder(version):
            wanted.pop(name, None)  # any stored bytes stay, because other firmware may be able to read them
            continue
        # A field can arrive later than its version, if it was changed again before it was sent.
        values = {key: fields.get(f"{key}/{version_id}", old) for key, old in _attributes(version).items()}
        wanted[name] = _with_attributes(version, values)
    ordered = [version_id for version_id in fields.get("order", ()) if version_id in present]
    record = ObjectRecord(object_id, tuple(dict.fromkeys((*ordered, *present))))
    if deleted := fields.get("deleted"):
        record = replace(record, deleted_time_ms=deleted[0], scheduled_purge_time_ms=deleted[1])
    if policy := fields.get("rotation_policy"):
        record = replace(record, rotation_policy=RotationPolicy(**policy))
    wanted[object_name(object_id)] = record
    return wanted


def _with_attributes(version: ObjectVersion, values: Fields) -> ObjectVersion:
    operations, derive_key = values["operations"]
    not_before_ms, expires_ms = values["validity"]
    release_policy = None
    if policy := values["release_policy"]:
        release_policy = KeyReleasePolicy(policy["data"].encode("latin-1"), policy["immutable"])
    payload = replace(
        version.key,
        key_operations=tuple(map(KeyOperation, operations)),
        derive_key=derive_key,
        release_policy=release_policy,
    )
    return replace(
        version,
        payload=payload,
        enabled=values["enabled"],
        not_before_ms=not_before_ms,
        expires_ms=expires_ms,
        tags=values["tags"],
        updated_ms=values["updated"],
    )


def _is_local(assignment: RoleAssignment) -> bool:
    return not assignment.scope.startswith(resource_scopes.PREFIXES)


def _principal_fields(view: View, principal_id: str) -> Fields:
    """Return one field for each role and scope, so that a removal also wins over duplicates."""
    fields: defaultdict[str, dict[str, Any]] = defaultdict(dict)
    for entry in filter(_is_local, role_management.assignments_of(view, principal_id)):
        grant = f"grant/{entry.role_definition_id} {entry.scope.lower()} {entry.implicit}"
        fields[grant][f"{entry.scope} {entry.name}"] = _select(entry, _ASSIGNMENT)
    return dict(fields)


def _principal_records(view: View, principal_id: str, fields: Fields) -> Changes:
    stored = role_management.assignments_of(view, principal_id)
    local = [RoleAssignment(**entry) for grant in fields.values() for entry in grant.values()]
    kept = [entry for entry in stored if entry in local or not _is_local(entry)]
    assignments = tuple(dict.fromkeys((*kept, *local)))
    if not assignments:
        return {principal_name(principal_id): None}
    return {principal_name(principal_id): PrincipalRecord(principal_id, assignments)}


def _definition_fields(view: View, role_definition_id: str) -> Fields:
    record = view.get(role_definition_name(role_definition_id))
    if not isinstance(record, RoleDefinitionRecord) or record.azure:
        return {}
    actions = list(record.data_actions), list(record.not_data_actions)
    return {"definition": [record.role_name, record.description, *actions]}


def _definition_records(view: View, role_definition_id: str, fields: Fields) -> Changes:
    name = role_definition_name(role_definition_id)
    stored = view.get(name)
    if isinstance(stored, RoleDefinitionRecord) and stored.azure:
        return {}  # the extension cannot know that a role of Azure RBAC has this id, and must not replace it
    if not fields:
        return {name: None}
    role_name, description, actions, not_actions = fields["definition"]
    record = RoleDefinitionRecord(
        role_definition_id, role_name, description, tuple(actions), tuple(not_actions)
    )
    return {name: record}
