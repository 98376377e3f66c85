"""Implements the ``identity`` field, which gives managed identities to a resource of any type.

A system-assigned identity is stored as an extension resource, so it is deleted together with its resource.

Source: Azure Resource Manager's common types, ManagedServiceIdentity.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager.provider import ArmCall, Handler, Provider, ResourceType
from hsm_pool.cloud.resource_manager.providers import identities
from hsm_pool.common.azure import request_schema
from hsm_pool.common.azure.request_schema import Schema
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.json_fields import JsonFields

SYSTEM_TYPE: Final = "Microsoft.ManagedIdentity/identities"
ATTACHED: Final = "attachedClientIds"
"""The field of a stored system-assigned identity that lists its resource's user-assigned identities."""
_ASSIGN: Final = f"{identities.TYPE}/assign/action"
_SYSTEM, _USER, _USERS = "SystemAssigned", "UserAssigned", "userAssignedIdentities"
_KINDS: Final = {
    "none": (),
    "systemassigned": (_SYSTEM,),
    "userassigned": (_USER,),
    "systemassigned,userassigned": (_SYSTEM, _USER),
    "userassigned,systemassigned": (_SYSTEM, _USER),
}
_SCHEMA: Final = Schema(identity=Schema("type", _USERS))


def system_identity_id(resource: ResourceId) -> ResourceId:
    """Return the id under which the system-assigned identity of a resource is stored."""
    return resource.child(SYSTEM_TYPE, "default")


class IdentityBlocks:
    """Adds the ``identity`` field to resource types, and serves the system-assigned identities."""

    def __init__(self, tenant_id: str, documents: DocumentStore) -> None:
        self._tenant_id = tenant_id
        self._documents = documents

    def types(self) -> Sequence[ResourceType]:
        return [ResourceType(SYSTEM_TYPE, self._find_system)]

    def add_to(self, kind: ResourceType, *, allow_missing: bool = False) -> ResourceType:
        """Return ``kind`` with handlers that validate and complete the ``identity`` field.

        The type must store the field as it receives it. Its ``find``, ``put`` and ``patch`` run in a
        transaction, so they must not send requests.

        With ``allow_missing``, a user-assigned identity that does not exist is stored, with no effect.
        """
        find, list_all, get = kind.find, kind.list, kind.get
        assert find and list_all
        return replace(
            kind.wrap_writes(partial(self._write, kind, allow_missing)),
            find=lambda call: (resource := find(call)) and self._current(resource),
            list=lambda call: map(self._current, list_all(call)),
            get=(lambda call: self._current_response(get(call))) if get else None,
        )

    def _find_system(self, call: ArmCall) -> Document | None:
        stored = self._documents.get(call.id.key)
        return stored and {name: value for name, value in stored.items() if name != ATTACHED}

    def _write(self, kind: ResourceType, allow_missing: bool, handle: Handler, call: ArmCall) -> Response:
        body = call.request.json()
        given = {name: body.pop(name) for name in list(body) if name.lower() == "identity"}
        fields = JsonFields(request_schema.checked(given, _SCHEMA))
        requested = fields.nested("identity")
        for text in requested.nested(_USERS).value:
            identity = _identity_id(text, requested)
            if text in requested.nested(_USERS):
                call.permissions.require(_ASSIGN, identity, "LinkedAuthorizationFailed")
        is_patch = call.request.method == "PATCH"
        with self._documents.transaction():
            assert kind.find
            stored = kind.find(call)
            if stored is None:  # an interrupted deletion may have left an identity behind
                self._documents.delete(system_identity_id(call.id).key)
            if "identity" in fields:
                before = JsonFields(stored if stored and is_patch else {}).nested("identity")
                body["identity"] = self._apply(call, requested, before, allow_missing)
            elif not is_patch:
                self._documents.delete(system_identity_id(call.id).key)
            request = replace(call.request, body=json.dumps(body).encode())
            return self._current_response(handle(replace(call, request=request)))

    def _apply(
        self, call: ArmCall, requested: JsonFields, before: JsonFields, allow_missing: bool
    ) -> Document:
        """Create or delete the system-assigned identity, and return the complete ``identity`` field."""
        name = requested.string("type") or before.string("type") or "None"
        kinds = _KINDS.get(name.replace(" ", "").lower())
        if kinds is None:
            raise requested.field_error(f"must be None, {_SYSTEM}, {_USER} or '{_SYSTEM}, {_USER}'", "type")
        changes = {
            _identity_id(text, requested): item for text, item in requested.nested(_USERS).value.items()
        }
        changed_keys = {identity.key for identity in changes}
        retained = before.nested(_USERS) if _USER in kinds else JsonFields({})
        users = {
            text: retained.nested(text).value
            for text in retained.value
            if ResourceId.parse(text).key not in changed_keys
        }
        users |= {
            str(user): self._ids_of(call, user, allow_missing)
            for user in changes
            if changes[user] is not None
        }
        if bool(users) != (_USER in kinds):
            raise requested.field_error(f"must have entries if and only if the type includes {_USER}", _USERS)
        block: Document = {"type": ", ".join(kinds) or "None", **({_USERS: users} if users else {})}
        if _SYSTEM in kinds:
            return block | self._save_system(call.id, [ids.get("clientId") for ids in users.values()])
        self._documents.delete(system_identity_id(call.id).key)
        return block

    def _ids_of(self, call: ArmCall, identity: ResourceId, allow_missing: bool) -> Document:
        if stored := self._documents.get(identity.key):
            return {name: stored["properties"][name] for name in ("principalId", "clientId")}
        if call.assume_exists(identity) or allow_missing:
            return {}
        message = f"The user-assigned identity '{identity}' was not found."
        raise ApiError(400, "FailedIdentityOperation", message)

    def _save_system(self, resource: ResourceId, attached: list[str | None]) -> Document:
        target = system_identity_id(resource)
        stored = self._documents.get(target.key)
        properties = stored["properties"] if stored else identities.new_principal(self._tenant_id)
        document = {"id": str(target), "name": resource.name, "type": SYSTEM_TYPE, "properties": properties}
        document[ATTACHED] = list(filter(None, attached))
        self._documents.put(target.key, SYSTEM_TYPE, document, identities.aliases(document))
        return {name: properties[name] for name in ("principalId", "tenantId")}

    def _current(self, resource: Document) -> Document:
        """Hide deleted identities. A Managed HSM outlives its identities in a reset or soft deletion."""
        stored = resource.get("identity", {})
        block = dict(stored)
        if self._is_deleted(block):
            block = {name: block[name] for name in ("type", _USERS) if name in block}
        users = block.get(_USERS) or {}
        if any(map(self._is_deleted, users.values())):
            block[_USERS] = {text: ids for text, ids in users.items() if not self._is_deleted(ids)}
            if not block[_USERS]:
                del block[_USERS]
                block["type"] = _SYSTEM if _SYSTEM in block["type"] else "None"
        return resource if block == stored else resource | {"identity": block}

    def _is_deleted(self, ids: object) -> bool:
        principal_id = ids.get("principalId") if isinstance(ids, dict) else None
        return bool(principal_id) and not self._documents.find(f"principal:{principal_id}")

    def _current_response(self, response: Response) -> Response:
        if response.status == 202:  # has no body
            return response
        return replace(response, value=self._current(response.result()))


class WithIdentity:
    """A provider, with the ``identity`` field added to one of its types. See ``IdentityBlocks.add_to``."""

    def __init__(self, blocks: IdentityBlocks, provider: Provider, name: str, *, allow_missing: bool) -> None:
        self._types = [
            blocks.add_to(kind, allow_missing=allow_missing) if kind.name == name else kind
            for kind in provider.types()
        ]

    def types(self) -> Sequence[ResourceType]:
        return self._types


def _identity_id(text: str, block: JsonFields) -> ResourceId:
    identity = ResourceId.parse(text, block.field(_USERS))
    if identity.type.lower() != identities.TYPE.lower():
        raise block.field_error("each key must be the resource id of a user-assigned identity", _USERS)
    return identity
