"""The resource type ``Microsoft.Network/privateEndpoints``, and the connections of vaults and Managed HSMs.

An approved connection admits programs under ``mhsm run --network private``. The vault or Managed HSM stores
and enforces it, and the endpoint has a copy of its state. An endpoint for any other type is only recorded.

The endpoint is stored before it is connected, and deleted after it is disconnected. A crash between the two
writes therefore leaves an endpoint that admits nobody, and a retry completes the change.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager.fields import location_of
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.resource_manager.provider import (
    POLL_SOON,
    ArmCall,
    Handler,
    ResourceType,
    find_by_name,
    not_found,
)
from hsm_pool.cloud.resource_manager.providers import hsm_documents, vaults
from hsm_pool.cloud.resource_manager.providers.link_targets import HsmTarget, LinkTarget, VaultTarget
from hsm_pool.cloud.resource_manager.providers.managed_hsms import ManagedHsms
from hsm_pool.cloud.resource_manager.stored import StoredResources
from hsm_pool.common.azure import compat_rules, placeholder_text, private_link
from hsm_pool.common.azure.private_link import CONNECTIONS, STATE, Connection
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.json_fields import JsonFields

TYPE: Final = private_link.ENDPOINT_TYPE
INTERFACE_TYPE: Final = "Microsoft.Network/networkInterfaces"
_INTERFACE_SUFFIX: Final = f".nic.{placeholder_text.KEY.lower()}"
_AUTOMATIC, _MANUAL = "privateLinkServiceConnections", "manualPrivateLinkServiceConnections"
_TARGET: Final = "privateLinkServiceId"
_PARENT_TYPES: Final = (vaults.TYPE, hsm_documents.TYPE)
_OPERATION: Final = "kv-operation"
"""The query parameter with which a connection's URL gives the status of a change to it."""
_UPDATING_SECONDS: Final = 20.0
"""How long an approval or rejection is in progress. az waits for about ten seconds."""


class PrivateEndpoints:
    """Thread-safe."""

    def __init__(self, documents: DocumentStore, first_pool: FirstPool, hsms: ManagedHsms) -> None:
        self._documents = documents
        self._targets: dict[str, LinkTarget] = {
            vaults.TYPE.lower(): VaultTarget(first_pool),
            hsm_documents.TYPE.lower(): HsmTarget(hsms),
        }
        self._stored = StoredResources(documents, _endpoint, None).type(TYPE)
        self._changing = threading.Lock()
        """Keeps another change from running between the writes to an endpoint and to its target."""
        self._decided_at: dict[str, float] = {}
        """The monotonic time of each recent approval or rejection, by the connection's key."""

    def types(self) -> Sequence[ResourceType]:
        """Return the types. An endpoint's children, such as DNS zone groups, are recorded types."""
        assert self._stored.put
        put = partial(self._put, self._stored.put)
        types = [replace(self._stored, put=put, patch=None, release=self._disconnect)]
        for parent in _PARENT_TYPES:
            name = f"{parent}/{CONNECTIONS}"
            types.append(
                ResourceType(name, _find, _connections, put=self._decide, delete=self._remove, get=self._get)
            )
        return types

    def _put(self, store: Handler, call: ArmCall) -> Response:
        if call.id.root != call.id:
            raise ApiError(400, "InvalidResourceScope", "A private endpoint must be in a resource group.")
        body = JsonFields(call.request.json())
        target = _target_of(body)
        if target is None:
            return store(call)
        kind, connection = _connection_of(body)
        link = connection.nested("properties")
        fields = {"name": connection.string("name"), "description": link.string("requestMessage")}
        status = "Approved" if kind == _AUTOMATIC else "Pending"
        requested = private_link.requested(JsonFields(fields, connection.path), call.id, status)
        links = self._targets[target.type.lower()]
        is_valid = links.check(call, target, link, requested)
        with self._changing:
            response = store(call)
            endpoint = response.result()
            state = replace(requested, status="Pending").state()
            if is_valid:
                state = links.connect(call, target, replace(requested, endpoint=endpoint["id"]))
            self._store_state(endpoint, state)
        return Response(response.status, endpoint)

    def _disconnect(self, call: ArmCall) -> None:
        endpoint = self._documents.get(call.id.key)
        if endpoint and (target := _target_of(JsonFields(endpoint))):
            self._targets[target.type.lower()].disconnect(call, target)

    def _get(self, call: ArmCall) -> Response:
        connection = _find(call)
        operation = call.request.query.get(_OPERATION)
        if connection is None:
            if operation == "delete":
                return Response(204)
            raise not_found(call.id)
        status = "Succeeded"
        if call.id.key in self._in_progress():
            status = "InProgress"
            connection["properties"]["provisioningState"] = "Updating"
        if operation == "update":
            return Response(200, {"status": status}, POLL_SOON)
        return Response(200, connection)

    def _in_progress(self) -> dict[str, float]:
        oldest = time.monotonic() - _UPDATING_SECONDS
        return {key: decided for key, decided in self._decided_at.items() if decided > oldest}

    def _decide(self, call: ArmCall) -> Response:
        """Approve or reject a connection. Only its endpoint can create one."""
        with self._changing:
            if _find(call) is None:
                raise not_found(call.id)
            self._targets[call.id.parent.type.lower()].decide(call)
            connection = _find(call)
            if connection is None:
                raise not_found(call.id)
            self._tell_endpoint(call, connection, connection["properties"][STATE])
            if call.engine.compat.enforces(compat_rules.HSM_POLLING):
                self._decided_at = {**self._in_progress(), call.id.key: time.monotonic()}
        # The change already applies, but Azure's clients expect it to be in progress.
        connection["properties"]["provisioningState"] = "Updating"
        return Response(200, connection, {"Azure-AsyncOperation": _status_url(call, "update"), **POLL_SOON})

    def _remove(self, call: ArmCall) -> Response:
        with self._changing:
            connection = _find(call) if call.engine.find(call.to(call.id.parent)) else None
            if connection is None:
                return Response(204)
            self._targets[call.id.parent.type.lower()].remove(call)
            state = {**connection["properties"][STATE], "status": "Disconnected"}
            self._tell_endpoint(call, connection, state)
        is_hsm = call.id.parent.type.lower() == hsm_documents.TYPE.lower()
        if is_hsm and call.engine.compat.enforces(compat_rules.HSM_POLLING):
            return Response(202, None, {"Location": _status_url(call, "delete"), **POLL_SOON})
        return Response(200, connection)

    def _tell_endpoint(self, call: ArmCall, connection: Document, state: Document) -> None:
        endpoint_id = ResourceId.parse(connection["properties"]["privateEndpoint"]["id"])
        with self._documents.transaction():
            endpoint = self._documents.get(endpoint_id.key)
            target = endpoint and _target_of(JsonFields(endpoint))
            if endpoint and target and target.name.lower() == call.id.parent.name.lower():
                self._store_state(endpoint, state)

    def _store_state(self, endpoint: Document, state: Document) -> None:
        _set_state(endpoint["properties"], "Succeeded", state)
        self._documents.put(ResourceId.parse(endpoint["id"]).key, TYPE, endpoint)


def recorded_connections(documents: DocumentStore) -> Iterator[tuple[ResourceId, Connection]]:
    """Yield each endpoint's vault or Managed HSM, and the endpoint's copy of the connection."""
    for endpoint in documents.below("", TYPE):
        fields = JsonFields(endpoint)
        if target := _target_of(fields):
            _, connection = _connection_of(fields)
            state = connection.nested("properties").nested(STATE)
            name = connection.string("name")
            yield (
                target,
                Connection(endpoint["id"], name, state.string("status"), state.string("description")),
            )


def find_interface(documents: DocumentStore, target: ResourceId) -> Document | None:
    """Return an endpoint's network interface, from which clients read its address. It is not stored."""
    name = target.name.lower().removesuffix(_INTERFACE_SUFFIX)
    if name in {"", target.name.lower()} or not documents.get(target.parent.child(TYPE, name).key):
        return None
    address = {"privateIPAddress": placeholder_text.address(target.key)}
    properties = {"ipConfigurations": [{"name": "default", "properties": address}]}
    return {"id": str(target), "name": target.name, "type": INTERFACE_TYPE, "properties": properties}


def _connections(call: ArmCall) -> list[Document]:
    """Return the connections in the parent's document, which the caller must be allowed to read."""
    parent = call.engine.dispatch(call.to(call.id.parent)).result()
    return [
        {
            **item,
            "name": item["id"].rpartition("/")[2],
            "type": f"{parent['type']}/{CONNECTIONS}",
            "location": parent["location"],
        }
        for item in parent["properties"].get(CONNECTIONS, [])
    ]


def _find(call: ArmCall) -> Document | None:
    return find_by_name(_connections(call), call.id.name)


def _status_url(call: ArmCall, operation: str) -> str:
    return f"{call.url(call.id)}&{_OPERATION}={operation}"


def _connection_of(body: JsonFields) -> tuple[str, JsonFields]:
    """Return an endpoint's only connection, and the name of the list that holds it."""
    properties = body.nested("properties")
    connections = [(kind, entry) for kind in (_AUTOMATIC, _MANUAL) for entry in properties.objects(kind)]
    if len(connections) != 1:
        raise properties.field_error(f"and {_MANUAL} must have exactly one connection in total", _AUTOMATIC)
    return connections[0]


def _target_of(endpoint: JsonFields) -> ResourceId | None:
    """Return the vault or Managed HSM that an endpoint is for, if there is one."""
    kind, connection = _connection_of(endpoint)
    link = connection.nested("properties")
    if kind == _MANUAL and not link.string(_TARGET).startswith("/"):  # the alias of a private link service
        return None
    target = ResourceId.parse(link.string(_TARGET), link.field(_TARGET))
    if target.root != target or target.type.lower() not in map(str.lower, _PARENT_TYPES):
        return None
    return target


def _link_of(body: JsonFields) -> tuple[str, str]:
    kind, connection = _connection_of(body)
    target = connection.nested("properties").string(_TARGET)
    return kind, ResourceId.parse(target, _TARGET).key if target.startswith("/") else target


def _endpoint(call: ArmCall, body: JsonFields, stored: Document | None) -> Document:
    given = body.nested("properties")
    subnet = given.nested("subnet")
    ResourceId.parse(subnet.string("id"), subnet.field("id"))
    kind, connection = _connection_of(body)
    if stored and _link_of(JsonFields(stored)) != _link_of(body):
        message = "The connection of a private endpoint cannot be changed. Delete the endpoint first."
        raise ApiError(400, "CannotChangePrivateLinkConnectionOnPrivateEndpoint", message)
    name = connection.string("name") or call.id.name
    link = dict(connection.nested("properties").value)
    interface = call.id.parent.child(INTERFACE_TYPE, call.id.name + _INTERFACE_SUFFIX)
    computed: Document = {"networkInterfaces": [{"id": str(interface)}], "customDnsConfigs": []}
    properties = {**computed, **given.value, _AUTOMATIC: [], _MANUAL: []}
    properties[kind] = [{"id": f"{call.id}/{kind}/{name}", "name": name, "properties": link}]
    initial = Connection(str(call.id), name, "Pending", link.get("requestMessage", ""))
    if _target_of(body):
        _set_state(properties, "Failed", initial.state())  # until the target has stored the connection
    elif kind == _AUTOMATIC:
        _set_state(properties, "Succeeded", replace(initial, status="Approved").state())
    else:
        _set_state(properties, "Succeeded", initial.state())
    return {**body.value, "location": location_of(body), "properties": properties}


def _set_state(properties: Document, provisioning_state: str, connection_state: Document) -> None:
    properties["provisioningState"] = provisioning_state
    for connection in (*properties[_AUTOMATIC], *properties[_MANUAL]):
        connection["properties"] |= {"provisioningState": provisioning_state, STATE: connection_state}
