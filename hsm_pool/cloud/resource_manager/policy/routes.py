"""The resource types of Azure Policy: definitions, initiatives (policy set definitions) and assignments."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Final

from hsm_pool import limits
from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager.policy import assignments, definitions, mistakes
from hsm_pool.cloud.resource_manager.policy.definitions import INITIATIVE_TYPE
from hsm_pool.cloud.resource_manager.policy_catalog import DEFINITIONS
from hsm_pool.cloud.resource_manager.provider import Access, ArmCall, Handler, ResourceType
from hsm_pool.cloud.resource_manager.providers.identity_blocks import IdentityBlocks
from hsm_pool.cloud.resource_manager.stored import StoredResources
from hsm_pool.common.azure import compat_rules
from hsm_pool.common.azure.azure_policy.model import ParameterError
from hsm_pool.common.azure.resource_ids import SUBSCRIPTION_KEY, SUBSCRIPTION_TYPE, ResourceId, contains
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField

_NAME_LENGTH_MAX: Final = 64
_NOT_IN_NAME: Final = "<>*%&:\\?+"


class Policies:
    """Handles requests for the three types. Thread-safe.

    ``sync`` sends the stored assignments to the pools, or raises ApiError.
    """

    def __init__(
        self, documents: DocumentStore, identities: IdentityBlocks, sync: Callable[[], None]
    ) -> None:
        self._documents = documents
        self._identities = identities
        self._sync = sync
        self._lock = threading.Lock()

    def types(self) -> Sequence[ResourceType]:
        stored = StoredResources(self._documents, self._build_assignment, assignments.SCHEMA, render=_public)
        assignment = self._identities.add_to(replace(stored.type(assignments.TYPE), list=self._list))
        stored = StoredResources(self._documents, _build_initiative, definitions.INITIATIVE_SCHEMA)
        initiative = stored.type(INITIATIVE_TYPE)
        assert assignment.put and assignment.patch and initiative.put
        return [
            ResourceType(
                definitions.TYPE,
                list=_list_definitions,
                get=_get_definition,
                put=_reject_definition,
                access=Access.EVERYONE,
                filter_fields=None,
            ),
            replace(
                initiative,
                list=self._list_initiatives,
                get=self._get_initiative,
                put=partial(self._write, initiative.put),
                patch=None,
                delete=self._delete,
                filter_fields=None,
            ),
            replace(
                assignment,
                get=_get_assignment,
                put=partial(self._put_assignment, assignment.put),
                patch=partial(self._write, assignment.patch),
                delete=self._delete,
                filter_fields=None,
            ),
        ]

    def _put_assignment(self, put: Handler, call: ArmCall) -> Response:
        return replace(self._write(put, call), status=201)  # clients accept only 201, also for an update

    def _build_assignment(self, call: ArmCall, body: JsonFields, stored: Document | None) -> Document:
        count = len(self._documents.keys_by_age(SUBSCRIPTION_KEY, assignments.TYPE))
        if stored is None and count >= limits.POLICY_ASSIGNMENTS_MAX:
            raise ApiError(409, "QuotaExceeded", f"At most {count} policy assignments can be stored.")
        room = assignments.room_bytes(self._documents, [stored] if stored else [])
        document = assignments.build(self._documents, call.id, body, room)
        self._report_mistakes(call, body, stored)
        return document

    def _report_mistakes(self, call: ArmCall, body: JsonFields, stored: Document | None) -> None:
        inherited: set[str] = set()
        if stored and call.request.method == "PATCH":
            inherited.update(mistakes.find(self._documents, call.id.name, JsonFields(stored)))
        for mistake in mistakes.find(self._documents, call.id.name, body):
            if mistake not in inherited:
                error = ApiError(400, "InvalidCreatePolicyAssignmentRequest", "The assignment is invalid.")
                message = f"wrote the policy assignment {call.id.name}, but {mistake}"
                call.report(compat_rules.POLICY_ASSIGNMENT, message, error)

    def _write(self, handle: Handler, call: ArmCall) -> Response:
        """Store an assignment or initiative, and roll it back unless the pools accept the new rules."""
        if len(call.id.name) > _NAME_LENGTH_MAX or not set(call.id.name).isdisjoint(_NOT_IN_NAME):
            message = f"The name must have at most {_NAME_LENGTH_MAX} characters, and none of {_NOT_IN_NAME}"
            raise ApiError(400, "InvalidResourceName", message)
        with self._exclusive():
            previous, dependents = self._documents.get(call.id.key), self._assignments_of(call.id)
            try:
                with self._documents.transaction():
                    response = handle(call)
                    self._rebuild(dependents)
            except ParameterError as error:
                raise ApiError(400, error.code, str(error)) from None
            try:
                self._sync()
            except ApiError:
                if previous:
                    self._replace([previous, *dependents])
                else:
                    self._documents.delete(call.id.key)
                with suppress(ApiError):
                    self._sync()
                raise
        return response

    def _rebuild(self, dependents: list[Document]) -> None:
        """Expand a changed initiative again for each of its assignments."""
        if not dependents:
            return
        room = assignments.room_bytes(self._documents, dependents)
        for assignment in dependents:
            target = ResourceId.parse(assignment["id"])
            try:
                fields = assignments.build(self._documents, target, JsonFields(assignment), room)
            except (ParameterError, InvalidField) as error:
                message = f"The update would invalidate the policy assignment '{target}'. {error}"
                raise ApiError(400, "InvalidPolicySetParameterUpdate", message) from None
            room -= assignments.rules_bytes([fields])
            self._replace([assignment | fields])

    def _replace(self, documents: list[Document]) -> None:
        """Overwrite documents, except those that were deleted with their scope in the meantime."""
        with self._documents.transaction():
            for document in documents:
                if self._documents.get(key := ResourceId.parse(document["id"]).key):
                    self._documents.put(key, document["type"], document)

    def _delete(self, call: ArmCall) -> Response:
        with self._exclusive():
            if dependents := self._assignments_of(call.id):
                message = f"The initiative is used by the policy assignment '{dependents[0]['id']}'."
                raise ApiError(400, "InvalidDeletePolicySetDefinitionRequest", message)
            stored = self._documents.get(call.id.key)
            self._documents.delete(call.id.key)
            self._sync()
        return Response(200, _public(stored)) if stored else Response(204)

    @contextmanager
    def _exclusive(self) -> Iterator[None]:
        """Serialize changes, so that a rollback cannot undo another request."""
        if not self._lock.acquire(timeout=limits.RESOURCE_MANAGER_SECONDS / 2):
            message = "Another policy change is still in progress. Try again."
            raise ApiError(429, "TooManyRequests", message, {"Retry-After": "1"})
        try:
            yield
        finally:
            self._lock.release()

    def _assignments_of(self, initiative: ResourceId) -> list[Document]:
        if initiative.type.lower() != INITIATIVE_TYPE.lower():
            return []
        return [
            assignment
            for assignment in self._documents.below(SUBSCRIPTION_KEY, assignments.TYPE)
            if assignments.definition_id(JsonFields(assignment["properties"])).key == initiative.key
        ]

    def _list(self, call: ArmCall) -> Iterator[Document]:
        """Yield the assignments above, at and below a scope, or those that the filter selects."""
        name, value = _filter(call, "atScope()", "atExactScope()", "atScopeAndBelow()", "policyDefinitionId")
        for assignment in self._documents.below(call.subscription.key, assignments.TYPE):
            scope = ResourceId.parse(assignment["id"]).parent.key
            above, below = contains(scope, call.id.parent.key), contains(call.id.parent.key, scope)
            matches = {
                "atScope()": above,
                "atExactScope()": above and below,
                "policyDefinitionId": assignment["properties"]["policyDefinitionId"].lower() == value,
            }
            if (above or below) and matches.get(name, True):
                yield assignment if assignments.RULES_PARAMETER in call.request.query else _public(assignment)

    def _list_initiatives(self, call: ArmCall) -> list[Document]:
        return _filter_definitions(call, self._documents.below(call.id.key, INITIATIVE_TYPE))

    def _get_initiative(self, call: ArmCall) -> Response:
        if found := call.engine.find(call):
            return Response(200, found)
        raise assignments.initiative_not_found(call.id, 404)


def _public(document: Document) -> Document:
    return {name: value for name, value in document.items() if name != assignments.RULES}


def _get_assignment(call: ArmCall) -> Response:
    if found := call.engine.find(call):
        return Response(200, found)
    raise ApiError(404, "PolicyAssignmentNotFound", f"The policy assignment '{call.id.name}' is not found.")


def _build_initiative(call: ArmCall, body: JsonFields, _: Document | None) -> Document:
    if call.id.parent.type != SUBSCRIPTION_TYPE:
        message = f"The scope of an initiative must be the subscription, got '{call.id.parent}'."
        raise ApiError(400, "InvalidPolicySetDefinitionScope", message)
    return definitions.initiative_document(body)


def _get_definition(call: ArmCall) -> Response:
    return Response(200, definitions.built_in_document(definitions.built_in(str(call.id), 404)))


def _list_definitions(call: ArmCall) -> list[Document]:
    return _filter_definitions(call, list(map(definitions.built_in_document, DEFINITIONS.values())))


def _reject_definition(call: ArmCall) -> Response:
    message = f"The custom policy definition '{call.id.name}' is not supported. {definitions.SUPPORTED}"
    raise ApiError(400, "InvalidResourceType", message)


def _filter_definitions(call: ArmCall, items: list[Document]) -> list[Document]:
    name, value = _filter(call, "atExactScope()", "policyType", "category")

    def matches(item: Document) -> bool:
        properties = item["properties"]
        if name == "atExactScope()":
            return properties["policyType"] == "Custom" or not call.id.parent.pairs
        owner = properties.get("metadata", {}) if name == "category" else properties
        return not name or str(owner.get(name)).lower() == value

    return list(filter(matches, items))


def _filter(call: ArmCall, *supported: str) -> tuple[str, str]:
    """Parse ``FUNCTION()`` or ``FIELD eq 'VALUE'``. Return the name and the lowercase value, or ""."""
    text = call.request.query.get("$filter", "").strip().lower()
    if not text:
        return "", ""
    head, *quoted = text.split("'")
    for name in supported:
        if name.endswith("()"):
            if text == name.lower():
                return name, ""
        elif head.split() == [name.lower(), "eq"] and quoted[1:] == [""]:
            return name, quoted[0]
    forms = ", ".join(name if name.endswith("()") else f"{name} eq 'VALUE'" for name in supported)
    raise InvalidField(f"$filter must be one of {forms}", field="$filter")
