"""Management locks (``Microsoft.Authorization/locks``), which apply to every caller, including owners.

Source: Azure Resource Manager, "Lock your Azure resources to protect your infrastructure".
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager.provider import ArmCall, ResourceType
from hsm_pool.cloud.resource_manager.stored import StoredResources
from hsm_pool.common.azure.request_schema import Schema
from hsm_pool.common.azure.resource_ids import SUBSCRIPTION_KEY, ResourceId
from hsm_pool.common.json_fields import JsonFields

TYPE: Final = "Microsoft.Authorization/locks"
_SCHEMA: Final = Schema("id", "name", "type", properties=Schema("level", "notes", "owners"))
_LEVELS: Final = {level: level for level in ("CanNotDelete", "ReadOnly")}
_NOTES_LENGTH_MAX: Final = 512


class Locks:
    def __init__(self, documents: DocumentStore) -> None:
        self._documents = documents

    def types(self) -> Sequence[ResourceType]:
        stored = StoredResources(self._documents, _lock, _SCHEMA).type(TYPE)
        return [replace(stored, list=self._list, patch=None)]

    def exist(self) -> bool:
        return self._documents.has_below(SUBSCRIPTION_KEY, TYPE)

    def check(self, method: str, target: ResourceId) -> None:
        """Raise ApiError if a lock forbids a write, action or deletion. Locks can always be changed."""
        if target.type.lower() == TYPE.lower():
            return
        if method == "DELETE":
            locks = self._locks_affecting(target)
        else:
            locks = [
                lock for lock in self._inherited_locks(target) if lock["properties"]["level"] == "ReadOnly"
            ]
        if locks:
            scopes = ",".join(sorted({str(ResourceId.parse(lock["id"]).parent) for lock in locks}))
            operation = "delete" if method == "DELETE" else "write"
            message = (
                f"The scope '{target}' cannot perform {operation} operation "
                f"because following scope(s) are locked: '{scopes}'. Remove the lock and try again."
            )
            raise ApiError(409, "ScopeLocked", message)

    def _list(self, call: ArmCall) -> list[Document]:
        return self._locks_affecting(call.id.parent)

    def _locks_affecting(self, scope: ResourceId) -> list[Document]:
        return [*self._inherited_locks(scope.parent), *self._documents.below(scope.key, TYPE)]

    def _inherited_locks(self, scope: ResourceId) -> list[Document]:
        return [
            lock for level in scope.lineage() for lock in self._documents.below(level.child(TYPE).key, TYPE)
        ]


def _lock(_: ArmCall, body: JsonFields, __: Document | None) -> Document:
    properties = body.nested("properties")
    level = properties.choice("level", _LEVELS, "")
    if not level:
        raise properties.field_error("must be CanNotDelete or ReadOnly", "level")
    properties.bounded_string("notes", _NOTES_LENGTH_MAX)
    return {"properties": {**properties.value, "level": level}}
