"""Implements resource types that are recorded, except for their identity and their customer-managed key."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, Protocol

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager.provider import ArmCall, Handler, ResourceType, not_found
from hsm_pool.cloud.resource_manager.recorded_types import with_computed
from hsm_pool.cloud.resource_manager.root_keys import KeyChoice, RootKey, RootKeys, Service
from hsm_pool.cloud.resource_manager.stored import NO_EFFECT_HEADER, StoredResources, returned_fields
from hsm_pool.common.azure.arm_json import field_at, folded
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.json_fields import JsonFields

PRIVATE: Final = "_private"
"""The field of a stored resource that no response contains."""

Restrictions = Mapping[str, Collection[str]]
"""The properties that restrict access but are not enforced, each with its harmless values in lowercase."""


@dataclass(frozen=True, slots=True)
class Encryption:
    """How the resources of a type select and show their key."""

    service: Service
    choose: Callable[[Document], KeyChoice | None]
    """Returns the key of a resource, or None for the service's own key."""
    show: Callable[[Document, RootKey], None]
    """Adds the key's state to the ``properties`` of a response."""
    waits_for_access: bool = False
    """Whether a resource can be created together with the identity that is given access afterwards."""


class _Identities(Protocol):
    def add_to(self, kind: ResourceType) -> ResourceType:
        """Return a type that has the ``identity`` field."""


class _Written(Protocol):
    def add(self, name: str) -> None:
        """Note that something without effect was written."""


@dataclass(frozen=True, slots=True)
class EncryptedResources:
    """Creates the handlers of such types. Thread-safe."""

    documents: DocumentStore
    root_keys: RootKeys
    identities: _Identities
    written: _Written

    def recorded(
        self,
        name: str,
        build: Callable[[ArmCall, JsonFields, Document | None], Document],
        restrictions: Restrictions,
        aliases: Callable[[Document], Iterable[str]] = lambda _: (),
    ) -> ResourceType:
        """Return a type that stores any body, and reports the restrictions that have no effect."""
        stored = StoredResources(self.documents, build, None, aliases, public_fields)
        kind = self.identities.add_to(stored.type(name))
        return kind.wrap_writes(partial(self._report, restrictions))

    def with_key(self, kind: ResourceType, encryption: Encryption) -> ResourceType:
        """Return a type whose writes set up the key, and whose responses show its state."""

        def show(_: ArmCall, resource: Document) -> Document:
            if state := self.state(ResourceId.parse(resource["id"]), encryption):
                encryption.show(resource["properties"], state)
            return resource

        return with_view(kind.wrap_writes(partial(self._write, encryption)), show)

    def state(self, resource: ResourceId, encryption: Encryption) -> RootKey | None:
        """Check a resource's customer-managed key. Return None if it has none."""
        choice = self._choice(resource, encryption)
        return self.root_keys.check(resource, encryption.service, choice) if choice else None

    def revalidate(self, resource: ResourceId, encryption: Encryption) -> None:
        """Set up a resource's key again, or raise ApiError."""
        if choice := self._choice(resource, encryption):
            root_key = self.root_keys.prepare(resource, encryption.service, choice)
            with self.documents.transaction():
                self._require_choice(resource, encryption, choice)
                self.root_keys.save(resource, root_key)

    def _choice(self, resource: ResourceId, encryption: Encryption) -> KeyChoice | None:
        stored = self.documents.get(resource.key)
        # A resource that an earlier release recorded has no private field, and its key was never validated.
        return encryption.choose(stored) if stored and PRIVATE in stored else None

    def _require_choice(self, resource: ResourceId, encryption: Encryption, choice: KeyChoice | None) -> None:
        if self._choice(resource, encryption) != choice:
            raise ApiError(409, "Conflict", "Another request changed the resource's key or identity.")

    def _write(self, encryption: Encryption, handle: Handler, call: ArmCall) -> Response:
        """Write a resource. If its key changes, store the resource and its wrapped root key atomically.

        The key is known only after ``handle`` has merged the body and resolved the identity, but the vault
        must not be called in a transaction. Such a write is therefore rolled back, and repeated on the
        current documents after the vault has responded.
        """
        with self.documents.transaction():
            before = self._choice(call.id, encryption)
            response = handle(call)
            choice = self._choice(call.id, encryption)
            system_id = response.result().get("identity", {}).get("principalId")
            is_new = before is None and choice is not None and choice.principal_id == system_id
            if choice == before or (is_new and encryption.waits_for_access):
                return response
            self.documents.roll_back()
        root_key = self.root_keys.prepare(call.id, encryption.service, choice)
        with self.documents.transaction():
            self._require_choice(call.id, encryption, before)
            response = handle(call)
            self._require_choice(call.id, encryption, choice)
            self.root_keys.save(call.id, root_key)
        return response

    def _report(self, restrictions: Restrictions, handle: Handler, call: ArmCall) -> Response:
        response = handle(call)
        given = folded(JsonFields(call.request.json()), "properties")
        ignored = [name for name, harmless in restrictions.items() if _restricts(given, name, harmless)]
        for name in ignored:
            self.written.add(f"{call.id.type} (its field {name})")
        # Storage's clients reject 201.
        return replace(
            response, status=200, headers={NO_EFFECT_HEADER: ", ".join(ignored)} if ignored else {}
        )


def with_view(kind: ResourceType, view: Callable[[ArmCall, Document], Document]) -> ResourceType:
    """Return a type whose responses pass through ``view``, which may send requests."""
    find, list_all = kind.find, kind.list
    assert find and list_all

    def get(call: ArmCall) -> Response:
        if resource := find(call):
            return Response(200, view(call, resource))
        call.require_group()
        raise not_found(call.id)

    def write(handle: Handler, call: ArmCall) -> Response:
        response = handle(call)
        return replace(response, value=view(call, response.result()))

    return replace(
        kind.wrap_writes(write),
        get=get,
        list=lambda call: [view(call, resource) for resource in list_all(call)],
    )


def record(body: JsonFields, private: Document | None = None, **properties: object) -> Document:
    """Return the document for a body. ``properties`` replace its own in any case; None removes one."""
    properties["provisioningState"] = "Succeeded"
    replaced = set(map(str.lower, properties))
    given = {
        key: value for key, value in body.nested("properties").value.items() if key.lower() not in replaced
    }
    own = {key: value for key, value in properties.items() if value is not None}
    return {**body.value, "properties": given | own, PRIVATE: private or {}}


def principal_of(resource: Document, user_assigned_id: str = "") -> str:
    """Return the principal id of a resource's system-assigned or named identity, or "" if it lacks that."""
    block = resource.get("identity", {})
    if not user_assigned_id:
        return str(block.get("principalId", ""))
    attached = block.get("userAssignedIdentities", {})
    found = (ids for text, ids in attached.items() if text.lower() == user_assigned_id.lower())
    return str(field_at(next(found, None), "principalId") or "")  # an assumed identity has no ids


def _restricts(properties: JsonFields, name: str, harmless: Collection[str]) -> bool:
    value = field_at(properties.value, *name.split("."))
    return value not in (None, "", [], {}) and str(value).lower() not in harmless


def public_fields(resource: Document) -> Document:
    """Return a recorded resource as a response shows it."""
    return with_computed(
        returned_fields({name: value for name, value in resource.items() if name != PRIVATE})
    )
