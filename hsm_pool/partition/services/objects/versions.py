"""Adds and updates the versions of keys and secrets."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import replace
from typing import TypeVar

from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import InvalidField, RegionState
from hsm_pool.partition.core.commands import (
    Attributes,
    CreateObjectVersion,
    KeyChange,
    SecretChange,
    UpdateObjectVersion,
)
from hsm_pool.partition.core.model import KeyPayload, ObjectVersion, RotationPolicy, SecretPayload
from hsm_pool.partition.core.objects.ids import ObjectId
from hsm_pool.partition.core.state import View
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.runtime.serving import Serving
from hsm_pool.partition.services.pipeline import mutations, named_objects, role_check
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.store.sealing import seal_material

A = TypeVar("A")
Content = tuple[KeyPayload | SecretPayload, SecretBytes]
"""A new version's metadata, and its key material or secret value."""


def check_chosen_id(partition: Partition, target: ObjectReference, field: str = "name") -> None:
    """If the caller chose the id of a new version, check that the pool allows that."""
    if not target.version_id:
        return
    if not role_check.is_testing_pool(partition):
        raise InvalidField(
            f"{field} must not include a version, unless the pool was created with --testing", field=field
        )
    # Regions identify key material by its version id, and the other one may hold a purged key with this id.
    if not target.object_id.vault and partition.has_other_region():
        raise RegionState("a key's version ID can be chosen only before the Managed HSM gets a second region")


def create(
    serving: Serving,
    call: Call,
    target: ObjectReference,
    attributes: Attributes,
    produce: Callable[[], Content],
    request: Request[A],
    *,
    must_not_exist: bool = False,
    rotation_policy: RotationPolicy | None = None,
) -> A:
    """Encrypt the material for storage, commit the new version and return the response.

    Names are case-insensitive, but the encryption binds the material to the exact spelling of the object's
    stored name. If another request concurrently creates the same object with different letter case, the
    commit fails with a conflict. The material is then encrypted again with the spelling that was stored.

    ``produce`` supplies the material and may be slow. It is called at most once, and only if the request is
    authorized and is not a retry. A ``target`` with a version id must have passed :func:`check_chosen_id`.
    """
    content: Content | None = None

    def read_name(view: View) -> ObjectId:
        # This looks up no record, so concurrent writers of one object do not conflict and can share a batch.
        names = view.spellings(target.object_id)
        return next(iter(names)) if len(names) == 1 else target.object_id

    def prepare(object_id: ObjectId) -> CreateObjectVersion:
        nonlocal content
        content = content or produce()
        command = create_command(serving, call, object_id, attributes, content, target.version_id)
        return replace(command, must_not_exist=must_not_exist, rotation_policy=rotation_policy)

    return mutations.transact(serving, call, call.access_to_object(target), read_name, prepare, request)


def create_command(
    serving: Serving,
    call: Call,
    object_id: ObjectId,
    attributes: Attributes,
    content: Content,
    chosen_id: str = "",
) -> CreateObjectVersion:
    """Build the command that adds a version, and put the new version's id into the call's audit record.

    ``object_id`` must be spelled as it is stored.
    """
    payload, material = content
    version_id = call.record.key_version = chosen_id or os.urandom(16).hex()
    return CreateObjectVersion(
        time_ms=serving.now_ms(),
        object_id=object_id,
        version_id=version_id,
        payload=payload,
        sealed_material=seal_material(serving.keyring(), object_id, version_id, payload, material),
        enabled=attributes.enabled is not False,
        not_before_ms=attributes.not_before_ms or 0,
        expires_ms=attributes.expires_ms or 0,
        tags=attributes.tags,
        empty_tags=bool(object_id.vault) and attributes.tags == {},
    )


def update(
    serving: Serving,
    call: Call,
    target: ObjectReference,
    attributes: Attributes,
    change: KeyChange | SecretChange,
    request: Request[A],
    check: Callable[[ObjectVersion], None] | None = None,
) -> A:
    """Update a version. ``check`` receives the stored version, and can reject the update by raising."""

    def read(view: View) -> ObjectVersion | None:
        # Other updates are merged by the core, and must not conflict with each other.
        return named_objects.active_version(call, view, target) if check else None

    def prepare(version: ObjectVersion | None) -> UpdateObjectVersion:
        if check and version:
            check(version)
        call.record.changed = _changed_fields(attributes, change)
        return UpdateObjectVersion(serving.now_ms(), *target, attributes, change)

    return mutations.transact(serving, call, call.access_to_object(target), read, prepare, request)


def _changed_fields(attributes: Attributes, change: KeyChange | SecretChange) -> tuple[str, ...]:
    """Return the names of the updated fields for the audit log, which never records their values."""
    key = change if isinstance(change, KeyChange) else KeyChange()
    fields = {
        "enabled": attributes.enabled,
        "not_before_ms": attributes.not_before_ms,
        "expires_ms": attributes.expires_ms,
        "key_operations": key.key_operations,
        "tags": attributes.tags,
        "release_policy": key.release_policy,
        **(change.properties if isinstance(change, SecretChange) else {}),
    }
    return tuple(name for name, value in fields.items() if value is not None)
