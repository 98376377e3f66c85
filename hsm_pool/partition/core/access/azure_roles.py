"""The role definitions of Azure RBAC, which apply at Resource Manager scopes and in vaults.

These roles have management actions, and the data actions of vaults. They never have a Managed HSM's data
actions, whatever their patterns match. Source: Azure built-in roles. Actions of resource providers that are
not simulated are omitted.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Final

from hsm_pool.common.azure import action_patterns
from hsm_pool.partition.core.access.vault_access import VAULT_ROLES, VaultAction, VaultRole
from hsm_pool.partition.core.model import AzurePermissions, RoleDefinitionRecord, role_definition_name
from hsm_pool.partition.core.state import View

_AUTHORIZATION: Final = "Microsoft.Authorization"
_KEY_VAULT: Final = "Microsoft.KeyVault"
_IDENTITIES: Final = "Microsoft.ManagedIdentity/userAssignedIdentities"
_CONTAINERS: Final = "Microsoft.Storage/storageAccounts/blobServices/containers"
_PURGE_VAULT: Final = f"{_KEY_VAULT}/locations/deletedVaults/purge/action"
_ACCOUNTS: Final = "Microsoft.Storage/storageAccounts"
_EVENT_SUBSCRIPTIONS: Final = "Microsoft.EventGrid/eventSubscriptions"
_LIST_EVENT_SUBSCRIPTIONS: Final = tuple(
    f"Microsoft.EventGrid/{parent}/eventSubscriptions/read"
    for parent in ("topicTypes", "locations", "locations/topicTypes")
)
_DEPLOYMENTS: Final = "Microsoft.Resources/deployments/*"
_VAULT_READER: Final = "21090545-7ca7-4776-b22c-e363652d74d2"
_BASICS: Final = (
    f"{_AUTHORIZATION}/*/read",
    "Microsoft.Insights/alertRules/*",
    _DEPLOYMENTS,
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
_DATA_ROLE_ACTIONS: Final[Mapping[str, tuple[str, ...]]] = {
    "Key Vault Administrator": _READ_VAULTS,
    "Key Vault Certificates Officer": _READ_VAULTS,
    "Key Vault Crypto Officer": _READ_VAULTS,
    "Key Vault Secrets Officer": _READ_VAULTS,
    "Key Vault Reader": tuple(action for action in _READ_VAULTS if action != _DEPLOYMENTS),
    "Key Vault Crypto Service Encryption User": tuple(
        f"{_EVENT_SUBSCRIPTIONS}/{verb}" for verb in ("write", "read", "delete")
    ),
}
"""The management actions of the Key Vault data roles that have any."""


def _role(
    guid: str, name: str, description: str, actions: tuple[str, ...], not_actions: tuple[str, ...] = ()
) -> RoleDefinitionRecord:
    return RoleDefinitionRecord(guid, name, description, (), (), AzurePermissions(actions, not_actions))


def _data_role(role: VaultRole) -> RoleDefinitionRecord:
    permissions = AzurePermissions(
        _DATA_ROLE_ACTIONS.get(role.role_name, ()),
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
        _DEPLOYMENTS,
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
        "36243c78-bf99-498c-9df9-86d9f8d28608",
        "Resource Policy Contributor",
        "Manages Azure Policy, and reads all resources.",
        (
            "*/read",
            *(
                f"{_AUTHORIZATION}/policy{kind}/*"
                for kind in ("assignments", "definitions", "exemptions", "setdefinitions")
            ),
            _DEPLOYMENTS,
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
        "a68e7c17-0ab2-4c09-9a58-125dae29748c",
        "Key Vault Purge Operator",
        "Reads and purges soft-deleted vaults.",
        # Azure's documentation describes this role, but does not list its actions.
        (_PURGE_VAULT, f"{_KEY_VAULT}/deletedVaults/read", f"{_KEY_VAULT}/locations/deletedVaults/read"),
    ),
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
    _role(
        "17d1049b-9a84-46fb-8f53-869881c3d3ab",
        "Storage Account Contributor",
        "Manages storage accounts and their keys.",
        (*_BASICS, f"{_ACCOUNTS}/*", "Microsoft.Insights/diagnosticSettings/*"),
    ),
    _role(
        "81a9662b-bebf-436f-a333-f67b29880f12",
        "Storage Account Key Operator Service Role",
        "Lists and regenerates the keys of storage accounts.",
        (f"{_ACCOUNTS}/listkeys/action", f"{_ACCOUNTS}/regeneratekey/action"),
    ),
    _role(
        "c12c1c16-33a1-487b-954d-41c89c60f349",
        "Reader and Data Access",
        "Reads storage accounts and their keys.",
        tuple(f"{_ACCOUNTS}/{action}" for action in ("listKeys/action", "ListAccountSas/action", "read")),
    ),
    _role(
        "1e241071-0855-49ea-94dc-649edcd759de",
        "EventGrid Contributor",
        "Manages topics and event subscriptions.",
        (*_BASICS, "Microsoft.EventGrid/*"),
    ),
    _role(
        "428e0ff0-5e57-4d9c-a221-2c70d0e0a443",
        "EventGrid EventSubscription Contributor",
        "Manages event subscriptions.",
        (*_BASICS, f"{_EVENT_SUBSCRIPTIONS}/*", *_LIST_EVENT_SUBSCRIPTIONS),
    ),
    _role(
        "2414bbcf-6497-4faf-8c65-045460748405",
        "EventGrid EventSubscription Reader",
        "Reads event subscriptions.",
        (
            f"{_AUTHORIZATION}/*/read",
            f"{_EVENT_SUBSCRIPTIONS}/read",
            *_LIST_EVENT_SUBSCRIPTIONS,
            "Microsoft.Resources/subscriptions/resourceGroups/read",
        ),
    ),
)
BUILT_IN: Final[Mapping[str, RoleDefinitionRecord]] = {
    role.role_definition_id: role for role in (*map(_data_role, VAULT_ROLES.values()), *MANAGEMENT_ROLES)
}
"""The built-in roles of Azure RBAC by their GUID."""


def find(view: View, role_definition_id: str) -> RoleDefinitionRecord | None:
    """Return a built-in or custom role of Azure RBAC. The Managed HSM's local roles are not found.

    A custom role keeps a GUID that a later release gave to a built-in role.
    """
    record = view.get(role_definition_name(role_definition_id))
    if isinstance(record, RoleDefinitionRecord) and record.azure:
        return record
    return BUILT_IN.get(role_definition_id)


def withdrawn_actions(permissions: AzurePermissions) -> tuple[str, ...]:
    """Return the actions that Azure has removed from a built-in role. A rule denies them."""
    return (_DEPLOYMENTS,) if permissions is BUILT_IN[_VAULT_READER].azure else ()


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
