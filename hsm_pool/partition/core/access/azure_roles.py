"""The role definitions of Azure RBAC, which apply at Resource Manager scopes and in vaults.

These roles have management actions, and the data actions of vaults. They never have a Managed HSM's data
actions, whatever their patterns match. Source: Azure built-in roles. Actions of resource providers that are
unrelated to vaults, identities and roles are omitted.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Final

from hsm_pool.common import action_patterns
from hsm_pool.partition.core.access.vault_access import VAULT_ROLES, VaultAction, VaultRole
from hsm_pool.partition.core.model import AzurePermissions, RoleDefinitionRecord, role_definition_name
from hsm_pool.partition.core.state import View

_AUTHORIZATION: Final = "Microsoft.Authorization"
_KEY_VAULT: Final = "Microsoft.KeyVault"
_IDENTITIES: Final = "Microsoft.ManagedIdentity/userAssignedIdentities"
_CONTAINERS: Final = "Microsoft.Storage/storageAccounts/blobServices/containers"
_PURGE_VAULT: Final = f"{_KEY_VAULT}/locations/deletedVaults/purge/action"
_BASICS: Final = (
    f"{_AUTHORIZATION}/*/read",
    "Microsoft.Insights/alertRules/*",
    "Microsoft.Resources/deployments/*",
    "Microsoft.Resources/subscriptions/resourceGroups/read",
    "Microsoft.Support/*",
)
_READ_VAULTS: Final = (
    *_BASICS,
    *(
        f"{_KEY_VAULT}/{kind}/read"
        for kind in ("checkNameAvailability", "deletedVaults", "locations/*", "vaults/*", "operations")
    ),
)


def _role(
    guid: str, name: str, description: str, actions: tuple[str, ...], not_actions: tuple[str, ...] = ()
) -> RoleDefinitionRecord:
    return RoleDefinitionRecord(guid, name, description, (), (), AzurePermissions(actions, not_actions))


def _data_role(role: VaultRole) -> RoleDefinitionRecord:
    permissions = AzurePermissions(
        () if role.role_name.endswith(" User") else _READ_VAULTS,
        data_actions=tuple(sorted(action.full_name for action in role.data_actions)),
    )
    return RoleDefinitionRecord(
        role.role_definition_id, role.role_name, role.description, (), (), permissions
    )


def _blob_role(guid: str, level: str, description: str, *verbs: str) -> RoleDefinitionRecord:
    permissions = AzurePermissions(
        tuple(f"{_CONTAINERS}/{verb}" for verb in verbs),
        data_actions=tuple(f"{_CONTAINERS}/blobs/{verb}" for verb in verbs),
    )
    return RoleDefinitionRecord(guid, f"Storage Blob Data {level}", description, (), (), permissions)


DATA_ACCESS_ADMINISTRATOR: Final = _role(
    "8b54135c-b56d-4d72-a534-26097cfdc8d8",
    "Key Vault Data Access Administrator",
    "Manages the assignments of Key Vault data roles, except Certificate User and Release User.",
    (
        *(f"{_AUTHORIZATION}/roleAssignments/{verb}" for verb in ("write", "delete")),
        f"{_AUTHORIZATION}/*/read",
        f"{_KEY_VAULT}/vaults/*/read",
        "Microsoft.Resources/deployments/*",
        "Microsoft.Resources/subscriptions/read",
        "Microsoft.Resources/subscriptions/resourceGroups/read",
        "Microsoft.Support/*",
    ),
)
DELEGATED_ROLES: Final = frozenset(
    guid
    for guid, role in VAULT_ROLES.items()
    if not role.role_name.endswith(("Certificate User", "Release User"))
)
"""The roles whose assignments a Key Vault Data Access Administrator may create and delete."""
MANAGEMENT_ROLES: Final = (
    _role("8e3af657-a8ff-443c-a75c-2fe8c4bcb635", "Owner", "Manages all resources and roles.", ("*",)),
    _role(
        "b24988ac-6180-42a0-ab88-20f7382dd24c",
        "Contributor",
        "Manages all resources, but not roles or locks.",
        ("*",),
        tuple(f"{_AUTHORIZATION}/{action}" for action in ("*/Delete", "*/Write", "elevateAccess/Action")),
    ),
    _role("acdd72a7-3385-48ef-bd42-f606fba81ae7", "Reader", "Reads all resources.", ("*/read",)),
    _role(
        "18d7d88d-d35e-4fb5-a5c3-7773c20a72d9",
        "User Access Administrator",
        "Manages roles and locks, and reads all resources.",
        ("*/read", f"{_AUTHORIZATION}/*", "Microsoft.Support/*"),
    ),
    _role(
        "f58310d9-a9f6-439a-9e8d-f62e7b41a168",
        "Role Based Access Control Administrator",
        "Manages role assignments, and reads all resources.",
        (
            *(f"{_AUTHORIZATION}/roleAssignments/{verb}" for verb in ("write", "delete")),
            "*/read",
            "Microsoft.Support/*",
        ),
    ),
    _role(
        "f25e0fa2-a7c8-4377-a976-54943a77a395",
        "Key Vault Contributor",
        "Manages vaults, but cannot purge them or read their contents.",
        (*_BASICS, f"{_KEY_VAULT}/*"),
        (_PURGE_VAULT, f"{_KEY_VAULT}/hsmPools/*", f"{_KEY_VAULT}/managedHsms/*"),
    ),
    DATA_ACCESS_ADMINISTRATOR,
    _role(
        "18500a29-7fe2-46b2-a342-b16a415e101d",
        "Managed HSM contributor",
        "Manages Managed HSMs, but cannot use their keys.",
        (
            f"{_KEY_VAULT}/managedHSMs/*",
            f"{_KEY_VAULT}/deletedManagedHsms/read",
            f"{_KEY_VAULT}/locations/deletedManagedHsms/read",
            f"{_KEY_VAULT}/locations/deletedManagedHsms/purge/action",
            f"{_KEY_VAULT}/locations/managedHsmOperationResults/read",
        ),
    ),
    _role(
        "e40ec5ca-96e0-45a2-b4ff-59039f2c2b59",
        "Managed Identity Contributor",
        "Manages user-assigned identities and their federated credentials.",
        (
            *_BASICS,
            *(
                f"{_IDENTITIES}{child}/{verb}"
                for child in ("", "/federatedIdentityCredentials")
                for verb in ("read", "write", "delete")
            ),
            f"{_IDENTITIES}/revokeTokens/action",
        ),
    ),
    _role(
        "f1a07417-d97a-45cb-824c-7a7467783830",
        "Managed Identity Operator",
        "Reads user-assigned identities and assigns them to resources.",
        (*_BASICS, f"{_IDENTITIES}/*/read", f"{_IDENTITIES}/*/assign/action"),
    ),
    _blob_role("b7e6dc6d-f1e8-4753-8033-0f276bb0955b", "Owner", "Has full access to blobs.", "*"),
    _blob_role(
        "ba92f5b4-2d11-453d-a403-e96b0029c9fe",
        "Contributor",
        "Reads, writes and deletes containers and blobs.",
        *("read", "write", "delete"),
    ),
    _blob_role("2a2b9908-6ea1-4ae2-8e65-a410df84e7d1", "Reader", "Reads containers and blobs.", "read"),
)
BUILT_IN: Final[Mapping[str, RoleDefinitionRecord]] = {
    role.role_definition_id: role for role in (*map(_data_role, VAULT_ROLES.values()), *MANAGEMENT_ROLES)
}
"""The built-in roles of Azure RBAC by their GUID."""


def find(view: View, role_definition_id: str) -> RoleDefinitionRecord | None:
    """Return a built-in or custom role of Azure RBAC. The Managed HSM's local roles are not found."""
    record = BUILT_IN.get(role_definition_id) or view.get(role_definition_name(role_definition_id))
    return record if isinstance(record, RoleDefinitionRecord) and record.azure else None


def custom(view: View) -> list[RoleDefinitionRecord]:
    """Return the custom roles of Azure RBAC, sorted by ID."""
    records = (record for record in view.access_records() if isinstance(record, RoleDefinitionRecord))
    return sorted(
        (record for record in records if record.azure), key=lambda record: record.role_definition_id
    )


@lru_cache(maxsize=1_024)
def vault_actions(permissions: AzurePermissions) -> frozenset[VaultAction]:
    """Return the data actions of vaults that a role's patterns allow."""
    return frozenset(
        action
        for action in VaultAction
        if action_patterns.allows(permissions.data_actions, permissions.not_data_actions, action.full_name)
    )
