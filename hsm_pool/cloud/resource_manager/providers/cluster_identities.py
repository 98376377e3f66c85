"""Creates the kubelet and add-on identities of a recorded AKS cluster.

As in Azure, they are user-assigned identities in the node resource group, and are deleted with the cluster.
"""

from __future__ import annotations

import copy
from dataclasses import dataclass, replace
from typing import Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager.encrypted import PRIVATE
from hsm_pool.cloud.resource_manager.fields import DEFAULT_LOCATION, location_name
from hsm_pool.cloud.resource_manager.provider import ArmCall, Handler, ResourceType
from hsm_pool.cloud.resource_manager.providers import identities
from hsm_pool.common.azure.arm_json import field_at, spelling
from hsm_pool.common.azure.resource_ids import ResourceId

CLUSTER_TYPE: Final = "microsoft.containerservice/managedclusters"
_KUBELET: Final = ("properties", "identityProfile", "kubeletidentity", "resourceId")
_NODE_GROUP: Final = ("properties", "nodeResourceGroup")
_ADD_ONS: Final = (
    ("addonProfiles", "aciconnectorlinux"),
    ("addonProfiles", "azurekeyvaultsecretsprovider"),
    ("addonProfiles", "azurepolicy"),
    ("addonProfiles", "httpapplicationrouting"),
    ("addonProfiles", "ingressapplicationgateway"),
    ("addonProfiles", "omsagent"),
    ("ingressProfile", "webapprouting"),
)


def created_ids(cluster: Document | None) -> list[ResourceId]:
    """Return the identities that were created for a stored cluster."""
    return list(map(ResourceId.parse, field_at((cluster or {}).get(PRIVATE), "identities") or ()))


@dataclass(frozen=True, slots=True)
class ClusterIdentities:
    tenant_id: str
    documents: DocumentStore

    def add_to(self, kind: ResourceType) -> ResourceType:
        """Return the cluster type with the checks and the cleanup that :meth:`assign` depends on."""
        return replace(kind.wrap_writes(self._write), release=self._release)

    def assign(self, call: ArmCall, cluster: Document, stored: Document | None) -> Document:
        """Create and delete identities to match a cluster, and return it with them. Needs a transaction."""
        target, properties = call.id, copy.deepcopy(cluster["properties"])
        location = location_name(str((stored or cluster).get("location", DEFAULT_LOCATION)))
        name = field_at(stored, *_NODE_GROUP) or field_at(cluster, *_NODE_GROUP)
        group = _group_id(target, name or f"MC_{target.group}_{target.name}_{location}")
        properties[spelling(properties, "nodeResourceGroup")] = group.name
        before, created = {identity.key for identity in created_ids(stored)}, []

        def create(name: str) -> Document:
            identity = ResourceId.parse(str(group.child(identities.TYPE, name)))
            if not self.documents.get(identity.key):
                self._create(identity, location)
            elif identity.key not in before:
                raise ApiError(409, "Conflict", f"The identity '{identity}' already exists.")
            created.append(identity)
            return self._profile(call, identity)

        # A cluster with a service principal uses that for its nodes.
        if field_at(cluster, "identity", "type") not in (None, "None"):
            chosen = _kubelet_id(cluster) or _kubelet_id(stored)
            is_custom = chosen and chosen.key not in before
            kubelet = (
                self._profile(call, chosen) if chosen and is_custom else create(f"{target.name}-agentpool")
            )
            properties[spelling(properties, "identityProfile")] = {"kubeletidentity": kubelet}
        for section, name in _ADD_ONS:
            if isinstance(add_on := field_at(properties, section, name), dict):
                add_on.pop(spelling(add_on, "identity"), None)
                if str(field_at(add_on, "enabled")).lower() == "true":
                    add_on["identity"] = create(f"{name}-{target.name}")
        for key in before - {identity.key for identity in created}:
            self.documents.delete(key)
        return cluster | {"properties": properties, PRIVATE: {"identities": list(map(str, created))}}

    def _write(self, handle: Handler, call: ArmCall) -> Response:
        """Keep a caller from using another identity, or creating one in another group, through a cluster."""
        body, stored = call.request.json(), self.documents.get(call.id.key)
        kubelet = _kubelet_id(body)
        if kubelet and kubelet != _kubelet_id(stored):
            call.permissions.require(f"{identities.TYPE}/assign/action", kubelet, "LinkedAuthorizationFailed")
        name = None if field_at(stored, *_NODE_GROUP) else field_at(body, *_NODE_GROUP)
        if name and call.engine.find(call.to(_group_id(call.id, name))):
            raise ApiError(400, "InvalidParameter", f"The node resource group '{name}' must not exist yet.")
        return handle(call)

    def _release(self, call: ArmCall) -> None:
        with self.documents.transaction():
            for identity in created_ids(self.documents.get(call.id.key)):
                self.documents.delete(identity.key)

    def _create(self, target: ResourceId, location: str) -> None:
        identity = {
            "id": str(target),
            "name": target.name,
            "type": identities.TYPE,
            "location": location,
            "tags": {},
            "properties": identities.new_principal(self.tenant_id),
        }
        self.documents.put(target.key, identities.TYPE, identity, identities.aliases(identity))

    def _profile(self, call: ArmCall, target: ResourceId) -> Document:
        identity, is_identity = self.documents.get(target.key), target.type.lower() == identities.TYPE.lower()
        if identity is None and is_identity and call.assume_exists(target):
            return {"resourceId": str(target)}
        if identity is None or not is_identity:
            raise ApiError(400, "InvalidParameter", f"The user-assigned identity '{target}' was not found.")
        ids = identity["properties"]
        return {"resourceId": str(target), "clientId": ids["clientId"], "objectId": ids["principalId"]}


def _kubelet_id(cluster: Document | None) -> ResourceId | None:
    text = field_at(cluster, *_KUBELET)
    return ResourceId.parse(str(text), ".".join(_KUBELET)) if text else None


def _group_id(cluster: ResourceId, name: object) -> ResourceId:
    segments = ["subscriptions", cluster.subscription, "resourceGroups", str(name)]
    return ResourceId.from_segments(segments, ".".join(_NODE_GROUP))
