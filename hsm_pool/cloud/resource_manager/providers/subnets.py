"""Serves the subnets of a recorded virtual network, which clients address both inline and as child resources.

They are stored only in the network's ``properties.subnets``, so the two forms always agree.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import Response
from hsm_pool.cloud.resource_manager.provider import ArmCall, ResourceType, find_by_name
from hsm_pool.cloud.resource_manager.stored import require_stored, returned_fields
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

    def type(self) -> ResourceType:
        return ResourceType(TYPE, self._find, self._list, self._put, delete=self._delete)

    def _list(self, call: ArmCall) -> list[Document]:
        return [returned_fields(subnet) for subnet in _subnets(self.documents.get(call.id.parent.key))]

    def _find(self, call: ArmCall) -> Document | None:
        return find_by_name(self._list(call), call.id.name)

    def _put(self, call: ArmCall) -> Response:
        subnet = _subnet(call.id, JsonFields(call.request.json()))
        with self.documents.transaction():
            self._replace(call.id, subnet)
        return Response(200, returned_fields(subnet))

    def _delete(self, call: ArmCall) -> Response:
        with self.documents.transaction():
            if self._find(call) is None:
                return Response(204)
            self._replace(call.id, None)
        return Response(200)

    def _replace(self, target: ResourceId, subnet: Document | None) -> None:
        network = require_stored(self.documents, target.parent, "ParentResourceNotFound")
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
