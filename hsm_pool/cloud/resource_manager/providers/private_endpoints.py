"""The resource type ``Microsoft.Network/privateEndpoints``.

An endpoint with an automatic connection to a vault admits programs under ``mhsm run --network private``. The
first pool stores and enforces that connection. Every other endpoint is only recorded.

The endpoint is stored before the vault is connected, and deleted after the vault is disconnected. A crash
between the two writes therefore leaves an endpoint that admits nobody, and a retry completes the change.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final
from urllib.parse import urlencode

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager.fields import location_of
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.resource_manager.provider import ArmCall, Handler, ResourceType
from hsm_pool.cloud.resource_manager.providers import vaults
from hsm_pool.cloud.resource_manager.stored import StoredResources
from hsm_pool.common import placeholder_text
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.common.resource_ids import ResourceId

TYPE: Final = "Microsoft.Network/privateEndpoints"
INTERFACE_TYPE: Final = "Microsoft.Network/networkInterfaces"
_INTERFACE_SUFFIX: Final = f".nic.{placeholder_text.KEY.lower()}"
_AUTOMATIC, _MANUAL = "privateLinkServiceConnections", "manualPrivateLinkServiceConnections"
_APPROVAL: Final = "privateEndpointConnectionsApproval"
_TARGET: Final = "privateLinkServiceId"


class PrivateEndpoints:
    """Handles private endpoint requests. Thread-safe."""

    def __init__(self, documents: DocumentStore, first_pool: FirstPool) -> None:
        self._documents = documents
        self._first_pool = first_pool
        self._stored = StoredResources(documents, _endpoint, None).type(TYPE)
        self._changing = threading.Lock()
        """Keeps another update from running between the two writes of a creation."""

    def types(self) -> Sequence[ResourceType]:
        """Return the endpoint type. Its children, such as DNS zone groups, are recorded types."""
        assert self._stored.put
        put = partial(self._put, self._stored.put)
        return [replace(self._stored, put=put, patch=None, release=self._disconnect)]

    def _put(self, store: Handler, call: ArmCall) -> Response:
        if call.id.root != call.id:
            raise ApiError(400, "InvalidResourceScope", "A private endpoint must be in a resource group.")
        vault = _vault_of(call.request.json())
        if vault:
            self._check_vault(call, vault)
        with self._changing:
            response = store(call)
            if vault is None:
                return response
            endpoint = response.result()
            (connection,) = endpoint["properties"][_AUTOMATIC]
            body = {"name": connection["name"], "privateEndpointId": endpoint["id"]}
            self._first_pool.forward(call.to(vault.child(_APPROVAL), "POST", body).request).result()
            _set_state(endpoint["properties"], "Succeeded")
            self._documents.put(call.id.key, TYPE, endpoint)
        return Response(response.status, endpoint)

    def _check_vault(self, call: ArmCall, vault: ResourceId) -> None:
        """Reject the usual mistakes before anything is stored. The pool checks again when it connects."""
        read = self._first_pool.forward(call.to(vault).request)
        if read.error_code == "ResourceNotFound":
            raise ApiError(400, "InvalidPrivateLinkServiceId", f"The vault '{vault}' was not found.")
        stored_id = ResourceId.parse(read.result()["id"]) if read.is_success else vault
        call.permissions.require(f"{vaults.TYPE}/{_APPROVAL}/action", stored_id, "LinkedAuthorizationFailed")

    def _disconnect(self, call: ArmCall) -> None:
        endpoint = self._documents.get(call.id.key)
        if endpoint and (vault := _vault_of(endpoint)):
            request = call.to(call.id, "DELETE").request
            target = f"{request.target}&{urlencode({'vault': vault.name})}"
            self._first_pool.forward(replace(request, target=target)).result()


def find_interface(documents: DocumentStore, target: ResourceId) -> Document | None:
    """Return an endpoint's network interface, from which clients read its address. It is not stored."""
    name = target.name.lower().removesuffix(_INTERFACE_SUFFIX)
    if name in {"", target.name.lower()} or not documents.get(target.parent.child(TYPE, name).key):
        return None
    address = {"privateIPAddress": placeholder_text.address(target.key)}
    properties = {"ipConfigurations": [{"name": "default", "properties": address}]}
    return {"id": str(target), "name": target.name, "type": INTERFACE_TYPE, "properties": properties}


def _connection_of(body: JsonFields) -> tuple[str, JsonFields]:
    """Return an endpoint's only connection, and the name of the list that holds it."""
    properties = body.nested("properties")
    connections = [(kind, entry) for kind in (_AUTOMATIC, _MANUAL) for entry in properties.objects(kind)]
    if len(connections) != 1:
        raise properties.field_error(f"and {_MANUAL} must have exactly one connection in total", _AUTOMATIC)
    return connections[0]


def _vault_of(endpoint: Document) -> ResourceId | None:
    """Return the vault to which an endpoint connects automatically, if there is one."""
    kind, connection = _connection_of(JsonFields(endpoint))
    link = connection.nested("properties")
    if kind == _MANUAL:  # its target may be an alias instead of an id
        return None
    target = ResourceId.parse(link.string(_TARGET), link.field(_TARGET))
    if target.type.lower() != vaults.TYPE.lower() or target.root != target:
        return None
    if [group.lower() for group in link.strings("groupIds") or ()] != ["vault"]:
        raise link.field_error('must be ["vault"] for a key vault', "groupIds")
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
    _set_state(properties, "Failed" if _vault_of(dict(body.value)) else "Succeeded")
    return {**body.value, "location": location_of(body), "properties": properties}


def _set_state(properties: Document, state: str) -> None:
    """Set the provisioning state of an endpoint, and the status of its connection."""
    properties["provisioningState"] = state
    for kind in (_AUTOMATIC, _MANUAL):
        status = "Approved" if kind == _AUTOMATIC and state == "Succeeded" else "Pending"
        for connection in properties[kind]:
            link = connection["properties"]
            link["provisioningState"] = state
            link["privateLinkServiceConnectionState"] = {
                "status": status,
                "description": link.get("requestMessage", ""),
                "actionsRequired": "None",
            }
