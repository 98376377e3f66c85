"""Implements resource types whose whole state is one document."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager.fields import location_of, tags_of
from hsm_pool.cloud.resource_manager.provider import ArmCall, ResourceType, not_found
from hsm_pool.common.azure import arm_json
from hsm_pool.common.azure.request_schema import Schema
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.json_fields import JsonFields

NO_EFFECT_HEADER: Final = "x-mhsm-no-effect"
"""Lists the fields of a resource that would restrict access or deliver events, but are only recorded.

For a recorded type, even an empty list means that the rest of this resource has an effect.
"""
_SECRET_FIELDS: Final = ("password", "secret", "connectionstring", "accesskey", "accountkey")


@dataclass(frozen=True, slots=True)
class StoredResources:
    """Serves reads and writes from the document store.

    This class sets ``id``, ``name`` and ``type``, and handles ``location`` and ``tags``.
    """

    documents: DocumentStore
    build: Callable[[ArmCall, JsonFields, Document | None], Document]
    """Validates a body and returns the other fields of the resource, given the stored one. For a PATCH, the
    body is already merged with the stored resource. It runs in a transaction, so it must not send requests.
    """
    schema: Schema | None
    """None stores any body, which is safe only for a type that has no effect."""
    aliases: Callable[[Document], Iterable[str]] = lambda _: ()
    """Returns the names by which ``DocumentStore.find`` finds a resource."""
    render: Callable[[Document], Document] = lambda document: document
    """Removes the fields that a response must not contain."""

    def type(self, name: str) -> ResourceType:
        return ResourceType(name, self._find, self._list, self._put, self._patch, self._delete)

    def _find(self, call: ArmCall) -> Document | None:
        stored = self.documents.get(call.id.key)
        return stored and self.render(stored)

    def _list(self, call: ArmCall) -> list[Document]:
        parent = call.id.parent
        scope = parent if parent == call.subscription else call.id
        return [self.render(stored) for stored in self.documents.below(scope.key, call.id.type)]

    def _put(self, call: ArmCall) -> Response:
        body = self._body(call)
        with self.documents.transaction():
            stored = self.documents.get(call.id.key)
            return Response(200 if stored else 201, self._save(call, body, stored))

    def _patch(self, call: ArmCall) -> Response:
        body = self._body(call).value
        with self.documents.transaction():
            stored = require_stored(self.documents, call.id)
            replaced = {name: body[name] for name in ("tags", "identity") if name in body}
            patched = arm_json.merged(stored, body) | replaced
            return Response(200, self._save(call, JsonFields(_without_nulls(patched)), stored))

    def _delete(self, call: ArmCall) -> Response:
        with self.documents.transaction():
            existed = self.documents.get(call.id.key) is not None
            self.documents.delete(call.id.key)
        return Response(200 if existed else 204)

    def _body(self, call: ArmCall) -> JsonFields:
        return call.body(self.schema) if self.schema else JsonFields(_without_nulls(call.request.json()))

    def _save(self, call: ArmCall, body: JsonFields, stored: Document | None) -> Document:
        target = ResourceId.parse(stored["id"]) if stored else call.id
        document = self.build(call, body, stored) | {
            "id": str(target),
            "name": target.name,
            "type": target.type,
        }
        location = stored.get("location") if stored else None
        if body.string("location") and location not in (None, location_of(body)):
            message = f"The resource '{target.name}' already exists in location '{location}'."
            raise ApiError(409, "InvalidResourceLocation", message)
        if location or body.string("location"):
            document |= {"location": location or location_of(body), "tags": tags_of(body, {})}
        self.documents.put(target.key, target.type, document, self.aliases(document))
        return self.render(document)


def require_stored(documents: DocumentStore, target: ResourceId, code: str = "ResourceNotFound") -> Document:
    """Return a resource's document, or raise ApiError with the status 404 and ``code``."""
    stored = documents.get(target.key)
    if stored is None:
        raise not_found(target, code)
    return stored


def returned_fields(value: Any) -> Any:
    """Remove the fields that Azure accepts but does not return: nulls, and strings such as passwords."""
    if isinstance(value, list):
        return [returned_fields(item) for item in value]
    if not isinstance(value, dict):
        return value
    return {
        name: item if name == "tags" else returned_fields(item)
        for name, item in value.items()
        if item is not None and not (isinstance(item, str) and name.lower().endswith(_SECRET_FIELDS))
    }


def _without_nulls(fields: Mapping[str, Any]) -> Document:
    return {name: value for name, value in fields.items() if value is not None}
