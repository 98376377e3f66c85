"""Stores resources of the types that are not simulated, so that a whole template can be deployed.

A recorded resource has no effect. A type whose purpose is to restrict access is therefore rejected.
This module has the general rules. ``recorded_types.yaml`` has what differs by type.
"""

from __future__ import annotations

import re
import threading
import time
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Final

from hsm_pool import limits
from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager import app_rules, recorded_types
from hsm_pool.cloud.resource_manager.encrypted import public_fields
from hsm_pool.cloud.resource_manager.provider import (
    POLL_SOON,
    Access,
    ArmCall,
    Handler,
    ResourceType,
    not_found,
)
from hsm_pool.cloud.resource_manager.providers import private_endpoints, subnets, web_apps
from hsm_pool.cloud.resource_manager.providers.cluster_identities import (
    CLUSTER_TYPE,
    ClusterIdentities,
    created_ids,
)
from hsm_pool.cloud.resource_manager.providers.identity_blocks import IdentityBlocks
from hsm_pool.cloud.resource_manager.providers.subscription import register_action
from hsm_pool.cloud.resource_manager.stored import StoredResources, returned_fields
from hsm_pool.common.azure import development_authority
from hsm_pool.common.azure.arm_json import field_at, spelling
from hsm_pool.common.azure.resource_ids import SUBSCRIPTION_KEY, SUBSCRIPTION_TYPE, ResourceId
from hsm_pool.common.json_fields import JsonFields

_NAMESPACE: Final = re.compile(r"[A-Za-z0-9]{1,64}(\.[A-Za-z0-9]{1,64}){1,3}")
_SIMULATED_NAMESPACES: Final = (
    "microsoft.keyvault/",
    "microsoft.managedidentity/",
    "microsoft.resources/",
    "microsoft.authorization/",
)
"""Callers expect an effect from every type in these namespaces."""
SCRIPT_TYPE: Final = "microsoft.resources/deploymentscripts"
"""The exception: a script is recorded, and its deployment reports that it was not run."""
_RESTRICTING_TYPES: Final = (
    "microsoft.authorization/policy",
    "microsoft.authorization/denyassignments",
    "microsoft.blueprint/",
    "microsoft.resources/deploymentstacks",
)
PARTLY_RECORDED_TYPES: Final = (
    "microsoft.storage/storageaccounts",
    "microsoft.storage/storageaccounts/blobservices/containers",
    "microsoft.sql/servers",
    "microsoft.sql/servers/databases",
    "microsoft.compute/diskencryptionsets",
)
"""The types whose provider simulates only existence and encryption, and records the other fields."""
_ASSOCIATION_TYPE: Final = "microsoft.network/networksecurityperimeters/resourceassociations"
_DEFAULT_ATTESTATION_TYPE: Final = "microsoft.attestation/locations/defaultprovider"
_CONTAINER_APPS: Final = "microsoft.app/"


class WrittenTypes:
    """Tracks in memory when each recorded type was last written, for ``mhsm run``. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._latest: dict[str, tuple[str, int]] = {}
        """The spelling and Unix milliseconds of each lowercase type, oldest first."""

    def add(self, name: str) -> None:
        with self._lock:
            self._latest.pop(name.lower(), None)
            self._latest[name.lower()] = name, time.time_ns() // 1_000_000
            if len(self._latest) > limits.RECORDED_TYPES_REPORTED_MAX:
                del self._latest[next(iter(self._latest))]

    def since(self, time_ms: int) -> list[str]:
        """Return the types that were written at or after a time, sorted."""
        with self._lock:
            return sorted(name for name, written_ms in self._latest.values() if written_ms >= time_ms)


class RecordedTypes:
    """The handlers for every type that has no provider."""

    def __init__(
        self, tenant_id: str, documents: DocumentStore, identities: IdentityBlocks, written: WrittenTypes
    ) -> None:
        self._documents = documents
        self._resources = StoredResources(documents, self._build, None, render=self._render)
        self._clusters = ClusterIdentities(tenant_id, documents)
        self._web_apps = web_apps.WebApps(documents)
        special = [subnets.Subnets(documents).type(), *self._web_apps.types()]
        self._special = {kind.name.lower(): kind for kind in special}
        self._register = register_action(documents)
        self._identities = identities
        self._written = written

    def type_of(self, target: ResourceId) -> ResourceType:
        """Return the handlers for the type of ``target``, or raise ApiError if it cannot be recorded."""
        name = target.type.lower()
        if target.parent.type == SUBSCRIPTION_TYPE and name.partition("/")[2] == self._register.name:
            return self._register
        if name.startswith(_RESTRICTING_TYPES):
            message = f"{target.type} is not simulated. It restricts access, so it cannot just be recorded."
            raise ApiError(400, "InvalidResourceType", message)
        if name.startswith("microsoft.policyinsights/policy"):  # states, events and tracked resources
            message = f"{target.type} is not simulated. To list policy violations, run mhsm policy report."
            raise ApiError(400, "InvalidResourceType", message)
        has_scope = target.subscription or name == web_apps.STACKS_TYPE
        is_valid = has_scope and _NAMESPACE.fullmatch(name.partition("/")[0])
        if not is_valid or (name.startswith(_SIMULATED_NAMESPACES) and name != SCRIPT_TYPE):
            raise ApiError(404, "InvalidResourceType", f"The resource type '{target.type}' is not simulated.")
        kind = self._special.get(name) or self._general_type(target)
        return replace(
            kind,
            put=kind.put and partial(self._write, kind.put),
            patch=kind.patch and partial(self._write, kind.patch),
            delete=kind.delete and partial(_with_status, kind.delete),
        )

    def _general_type(self, target: ResourceId) -> ResourceType:
        name, row = target.type, recorded_types.row(target)
        if name.lower().endswith("/checknameavailability"):
            return ResourceType(name, post=self._check_name, access=Access.EVERYONE)
        if name.lower() == _DEFAULT_ATTESTATION_TYPE:
            return ResourceType(
                name, _default_attestation_provider, is_singleton=True, access=Access.EVERYONE
            )
        if row.singleton:
            return ResourceType(name, self._find_singleton, put=self._put_singleton, is_singleton=True)
        kind = self._identities.add_to(self._resources.type(name))
        if name.lower() == CLUSTER_TYPE:
            return self._clusters.add_to(kind)
        if name.lower() == private_endpoints.INTERFACE_TYPE.lower():
            kind = replace(kind, find=partial(self._find_interface, kind))
        if row.deleted_as:
            return replace(kind, release=partial(self._list_as_deleted, row.deleted_as))
        if row.instances:
            find, patch = partial(_find_or_default, kind), partial(_patch_or_create, kind)
            return replace(kind, find=find, list=partial(_list_with_defaults, kind), patch=patch)
        action = name.rpartition("/")[2]
        if target.is_collection and recorded_types.action_result(target.parent, action) is not None:
            return replace(kind, post=partial(_with_status, partial(self._act, action)))
        return kind

    def _write(self, handle: Handler, call: ArmCall) -> Response:
        response = _with_status(handle, call)
        self._written.add(call.id.type)
        return response

    def _build(self, call: ArmCall, body: JsonFields, stored: Document | None) -> Document:
        name = call.id.type.lower()
        properties = {**body.nested("properties").value, "provisioningState": "Succeeded"}
        if name == subnets.NETWORK_TYPE.lower():
            properties["subnets"] = subnets.for_network(call.id, body.nested("properties"), stored)
        elif name in web_apps.SITE_TYPES:
            properties = self._web_apps.extract_config(call, {**body.value, "properties": properties})
        elif name in app_rules.CONTAINER_TYPES:
            problems = [*app_rules.container_secrets(properties), *app_rules.secret_references(properties)]
            app_rules.report(call, problems)
        elif name == _ASSOCIATION_TYPE:
            _require_learning_mode(call.request.json())
        resource = {**body.value, "properties": properties}
        return self._clusters.assign(call, resource, stored) if name == CLUSTER_TYPE else resource

    def _render(self, stored: Document) -> Document:
        name = stored["type"].lower()
        resource = public_fields(
            self._web_apps.with_config(stored) if name in web_apps.SITE_TYPES else stored
        )
        if name == web_apps.PLAN_TYPE:
            resource.setdefault("kind", "linux" if field_at(resource, "properties", "reserved") else "app")
        elif name.startswith(_CONTAINER_APPS):
            for secret in _container_secrets(resource):
                secret.pop(spelling(secret, "value"), None)
        elif name.startswith("microsoft.network/"):
            _add_inline_ids(resource)
        return resource

    def _act(self, action: str, call: ArmCall) -> Response:
        target, name = call.id.parent, call.id.type.lower()
        is_purge = name.endswith("/purge") and not target.group  # deleted resources are not retained
        resource = None
        if not is_purge:
            resource = call.engine.find(call.to(target))
            if not resource:
                raise not_found(target)
        result = recorded_types.action_result(target, action, str(field_at(resource, "kind")))
        if name.startswith(_CONTAINER_APPS) and name.endswith("/listsecrets"):
            # azurerm sends an empty keyVaultUrl, but ignores the value of a secret that returns one.
            secrets = _container_secrets(self._documents.get(target.key))
            result = {"value": [{key: item for key, item in secret.items() if item} for secret in secrets]}
        return Response(200, result)

    def _check_name(self, call: ArmCall) -> Response:
        name = JsonFields(call.request.json()).string("name")
        namespace = call.id.type.lower().partition("/")[0]
        is_taken = any(
            stored["name"].lower() == name.lower()
            for kind, row in recorded_types.table().types.items()
            if row.unique and kind.startswith(f"{namespace}/")
            for stored in self._documents.below(SUBSCRIPTION_KEY, kind)
        )
        cause = {"reason": "AlreadyExists", "message": f"The name {name} is taken."} if is_taken else {}
        return Response(200, {"nameAvailable": not is_taken, "available": not is_taken, **cause})

    def _list_as_deleted(self, kind: str, call: ArmCall) -> None:
        if location := field_at(self._documents.get(call.id.key), "location"):
            namespace = call.id.type.partition("/")[0]
            target = call.subscription.child(f"{namespace}/locations", location).child(kind, call.id.name)
            deleted = {"id": str(target), "name": target.name, "type": target.type, "properties": {}}
            self._documents.put(target.key, target.type, deleted)

    def _find_interface(self, kind: ResourceType, call: ArmCall) -> Document | None:
        assert kind.find
        return kind.find(call) or private_endpoints.find_interface(self._documents, call.id)

    def _find_singleton(self, call: ArmCall) -> Document | None:
        stored = self._documents.get(call.id.key)
        return stored["body"] if stored else recorded_types.row(call.id).singleton

    def _put_singleton(self, call: ArmCall) -> Response:
        body = returned_fields(call.request.json())
        self._documents.put(call.id.key, call.id.type, {"id": str(call.id), "body": body})
        return Response(200, body)


def companion_ids(documents: DocumentStore, target: ResourceId) -> list[ResourceId]:
    """Return the other documents that a write to a recorded resource stores."""
    if target.type.lower() == CLUSTER_TYPE:
        return created_ids(documents.get(target.key))
    return web_apps.config_ids(target)


def _default_attestation_provider(call: ArmCall) -> Document:
    """Return a region's shared provider. az makes its URI the authority of a default release policy."""
    return {
        "id": str(call.id),
        "name": "shared",
        "type": "Microsoft.Attestation/attestationProviders",
        "location": call.id.parent.name,
        "properties": {"attestUri": development_authority.NAME, "trustModel": "AAD", "status": "Ready"},
    }


def _with_status(handle: Handler, call: ArmCall) -> Response:
    """Run a handler, and use the status that the type's clients expect. A 202 is already complete."""
    response = handle(call)
    if response.status not in {HTTPStatus.OK, HTTPStatus.CREATED}:
        return response
    status = recorded_types.status(call.request.method, call.id)
    if status == HTTPStatus.ACCEPTED:
        resource = call.id.parent if call.id.is_collection else call.id
        return Response(status, response.value, {"Location": call.url(resource), **POLL_SOON})
    return replace(response, status=status)


def _default(call: ArmCall) -> Document | None:
    parent = call.engine.find(call.to(call.id.parent))
    return parent and recorded_types.default_child(call.id, parent)


def _find_or_default(kind: ResourceType, call: ArmCall) -> Document | None:
    assert kind.find
    return kind.find(call) or _default(call)


def _list_with_defaults(kind: ResourceType, call: ArmCall) -> list[Document]:
    assert kind.list
    names = recorded_types.default_names(call.id)
    defaults = [_default(call.to(ResourceId.parse(f"{call.id}/{name}"))) for name in names]
    return list({child["name"].lower(): child for child in (*defaults, *kind.list(call)) if child}.values())


def _patch_or_create(kind: ResourceType, call: ArmCall) -> Response:
    assert kind.find and kind.put and kind.patch
    if not kind.find(call) and (default := _default(call)):
        kind.put(call.to(call.id, "PUT", default))
    return kind.patch(call)


def _require_learning_mode(association: Document) -> None:
    """In this mode, the default, also named Transition, the resource's own firewall applies."""
    mode = field_at(association, "properties", "accessMode")
    if mode is not None and str(mode).lower() not in {"learning", "transition"}:
        message = (
            "properties.accessMode must be Learning, because network security perimeters are not enforced."
        )
        raise ApiError(400, "InvalidResourceType", message)


def _objects(value: object) -> list[Document]:
    return [item for item in value if isinstance(item, dict)] if isinstance(value, list) else []


def _container_secrets(resource: Document | None) -> list[Document]:
    """Return the secrets of a container app, job or Dapr component."""
    properties = field_at(resource, "properties")
    return _objects(field_at(properties, "configuration", "secrets") or field_at(properties, "secrets"))


def _add_inline_ids(resource: Document) -> None:
    """Give an id to each inline child, such as a gateway's backend pool, so that others can refer to it."""
    for kind, value in resource["properties"].items():
        for child in _objects(value):
            if "name" in child:
                child.setdefault("id", f"{resource['id']}/{kind}/{child['name']}")
