"""The read-only types of ``Microsoft.KeyVault``: private link details, and the provider's operations."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.resource_manager.provider import Access, ArmCall, ResourceType
from hsm_pool.cloud.resource_manager.providers import hsm_documents, vaults

_CONNECTIONS, _LINKS = "privateEndpointConnections", "privateLinkResources"
_LINK_GROUPS: Final = {
    vaults.TYPE: ("vault", "privatelink.vaultcore.azure.net"),
    hsm_documents.TYPE: ("managedhsm", "privatelink.managedhsm.azure.net"),
}
"""The group ID and the private DNS zone of each parent type."""
_OPERATIONS: Final = {
    "read": (
        *("vaults", "vaults/secrets", "vaults/keys", "vaults/keys/versions"),
        *("managedHSMs", "managedHSMs/keys", "managedHSMs/keys/versions"),
        *(f"{parent}/{child}" for parent in ("vaults", "managedHSMs") for child in (_CONNECTIONS, _LINKS)),
        *("deletedVaults", "locations/deletedVaults", "deletedManagedHsms", "locations/deletedManagedHsms"),
        *("checkNameAvailability", "operations"),
    ),
    "write": (
        *("vaults", "vaults/accessPolicies", "vaults/secrets", "vaults/keys"),
        *("managedHSMs", "managedHSMs/keys"),
    ),
    "delete": ("vaults", "managedHSMs"),
    "action": (
        *("register", "vaults/deploy", "vaults/privateEndpointConnectionsApproval"),
        *("locations/deletedVaults/purge", "locations/deletedManagedHsms/purge"),
    ),
}
"""The simulated management actions, by their last segment."""


class KeyVaultMetadata:
    def types(self) -> Sequence[ResourceType]:
        types = [ResourceType("Microsoft.KeyVault/operations", list=_operations, access=Access.EVERYONE)]
        for parent in _LINK_GROUPS:
            types += [
                ResourceType(f"{parent}/{_CONNECTIONS}", _find_connection, _connections),
                ResourceType(f"{parent}/{_LINKS}", list=partial(_link_resources, parent)),
            ]
        return types


def _connections(call: ArmCall) -> list[Document]:
    """Return the connections in the parent's document, which the caller must be allowed to read."""
    parent = call.engine.dispatch(call.to(call.id.parent)).result()
    return [
        {**item, "name": item["id"].rpartition("/")[2], "type": f"{parent['type']}/{_CONNECTIONS}"}
        for item in parent["properties"].get(_CONNECTIONS, [])
    ]


def _find_connection(call: ArmCall) -> Document | None:
    return next((item for item in _connections(call) if item["name"].lower() == call.id.name.lower()), None)


def _link_resources(parent_type: str, call: ArmCall) -> list[Document]:
    group, zone = _LINK_GROUPS[parent_type]
    return [
        {
            "id": str(call.id.parent.child(_LINKS, group)),
            "name": group,
            "type": f"{parent_type}/{_LINKS}",
            "properties": {"groupId": group, "requiredMembers": ["default"], "requiredZoneNames": [zone]},
        }
    ]


def _operations(_: ArmCall) -> list[Document]:
    return [
        {
            "name": f"Microsoft.KeyVault/{resource}/{verb}",
            "isDataAction": False,
            "display": {"provider": "Microsoft Key Vault", "resource": resource, "operation": verb},
        }
        for verb, resources in _OPERATIONS.items()
        for resource in resources
    ]
