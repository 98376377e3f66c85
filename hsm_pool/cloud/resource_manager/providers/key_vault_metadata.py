"""The read-only types of ``Microsoft.KeyVault``: private link groups, and the provider's operations."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.resource_manager.provider import Access, ArmCall, ResourceType
from hsm_pool.cloud.resource_manager.providers import hsm_documents, vaults
from hsm_pool.common.azure.private_link import APPROVAL, CONNECTIONS

_LINKS: Final = "privateLinkResources"
_CONNECTIONS: Final = (f"vaults/{CONNECTIONS}", f"managedHSMs/{CONNECTIONS}")
_LINK_GROUPS: Final = {
    vaults.TYPE: ("vault", "privatelink.vaultcore.azure.net"),
    hsm_documents.TYPE: ("managedhsm", "privatelink.managedhsm.azure.net"),
}
"""The group ID and the private DNS zone of each parent type."""
_OPERATIONS: Final = {
    "read": (
        *("vaults", "vaults/secrets", "vaults/keys", "vaults/keys/versions"),
        *("managedHSMs", "managedHSMs/keys", "managedHSMs/keys/versions"),
        *(*_CONNECTIONS, f"vaults/{_LINKS}", f"managedHSMs/{_LINKS}"),
        *("deletedVaults", "locations/deletedVaults", "deletedManagedHsms", "locations/deletedManagedHsms"),
        *("checkNameAvailability", "operations"),
    ),
    "write": (
        *("vaults", "vaults/accessPolicies", "vaults/secrets", "vaults/keys"),
        *("managedHSMs", "managedHSMs/keys", *_CONNECTIONS),
    ),
    "delete": ("vaults", "managedHSMs", *_CONNECTIONS),
    "action": (
        *("register", "vaults/deploy", f"vaults/{APPROVAL}", f"managedHSMs/{APPROVAL}"),
        *("locations/deletedVaults/purge", "locations/deletedManagedHsms/purge"),
    ),
}
"""The simulated management actions, by their last segment."""


class KeyVaultMetadata:
    def types(self) -> Sequence[ResourceType]:
        return [
            ResourceType("Microsoft.KeyVault/operations", list=_operations, access=Access.EVERYONE),
            *(ResourceType(f"{name}/{_LINKS}", list=partial(_link_resources, name)) for name in _LINK_GROUPS),
        ]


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
