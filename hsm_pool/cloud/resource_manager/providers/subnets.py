"""Serves the subnets of a recorded virtual network, which clients address both inline and as child resources.

They are stored only in the network's ``properties.subnets``, so the two forms always agree.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import Response
from hsm_pool.cloud.resource_manager.provider import ArmCall, ResourceType, not_found
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.json_fields import JsonFields

NETWORK_TYPE: Final = "Microsoft.Network/virtualNetworks"
TYPE: Final = f"{NETWORK_TYPE}/subnets"


def for_network(network: ResourceId, properties: JsonFields, stored: Document | None) -> list[Document]:
    """Return the subnets of a network that is being written. A request without the field keeps them."""
    if properties.value.get("subnets") is None:
        return _subnets(stored)
    return [
        _subnet(network.child("subnets", subnet.string("name")), subnet)
        for subnet in properties.objects("subnets")
    ]


@dataclass(frozen=True, slots=True)
class Subnets:
    documents: DocumentStore
    render: Callable[[Document], Document]
    """Removes the fields that a response must not contain."""

    def type(self) -> ResourceType:
        return ResourceType(TYPE, self._find, self._list, self._put, delete=self._delete)

    def _list(self, call: ArmCall) -> list[Document]:
        return [self.render(subnet) for subnet in _subnets(self.documents.get(call.id.parent.key))]

    def _find(self, call: ArmCall) -> Document | None:
        return next(
            (subnet for subnet in self._list(call) if subnet["name"].lower() == call.id.name.lower()), None
        )

    def _put(self, call: ArmCall) -> Response:
        subnet = _subnet(call.id, JsonFields(call.request.json()))
        with self.documents.transaction():
            if self.documents.get(call.id.parent.key) is None:
                raise not_found(call.id.parent, "ParentResourceNotFound")
            self._replace(call.id, subnet)
        return Response(200, self.render(subnet))

    def _delete(self, call: ArmCall) -> Response:
        with self.documents.transaction():
            if self._find(call) is None:
                return Response(204)
            self._replace(call.id, None)
        return Response(200)

    def _replace(self, target: ResourceId, subnet: Document | None) -> None:
        network = self.documents.get(target.parent.key)
        assert network
        by_name = {other["name"].lower(): other for other in _subnets(network)} | {
            target.name.lower(): subnet
        }
        network["properties"]["subnets"] = list(filter(None, by_name.values()))
        self.documents.put(target.parent.key, NETWORK_TYPE, network)


def _subnets(network: Document | None) -> list[Document]:
    return list(network["properties"].get("subnets", ())) if network else []


def _subnet(target: ResourceId, body: JsonFields) -> Document:
    properties = {**body.nested("properties").value, "provisioningState": "Succeeded"}
    return {**body.value, "id": str(target), "name": target.name, "type": TYPE, "properties": properties}
