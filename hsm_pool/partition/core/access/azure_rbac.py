"""Evaluates the role assignments at Resource Manager scopes and in vaults."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from hsm_pool.common.azure import action_patterns
from hsm_pool.common.azure.resource_ids import ResourceId, contains
from hsm_pool.errors import KeyChanged, PermissionDenied, VaultNotFound
from hsm_pool.partition.core.access import azure_roles, resource_scopes, role_delay
from hsm_pool.partition.core.access.vault_access import VAULT_ROLES, VaultAction
from hsm_pool.partition.core.model import (
    FAULTS,
    AzurePermissions,
    FaultsRecord,
    PrincipalRecord,
    RoleAssignment,
    VaultRecord,
    principal_name,
    vault_name,
)
from hsm_pool.partition.core.state import View

READ_VAULT: Final = "Microsoft.KeyVault/vaults/read"
CHECK_VAULT_NAME: Final = "Microsoft.KeyVault/checkNameAvailability/read"
ASSIGNMENTS: Final = "Microsoft.Authorization/roleAssignments"
OTHER_GROUP: Final = "other_group"
"""The ``cause`` of an error about a vault that is not in the resource group that the request names."""

Grant = tuple[str, AzurePermissions]
"""The key of a scope, and what a caller may do at and below it."""


@dataclass(frozen=True, slots=True)
class Management:
    """A management action, such as ``Microsoft.KeyVault/vaults/write``, on a resource as it was addressed."""

    action: str
    resource: ResourceId
    anywhere: bool = False
    """Whether any role at any scope suffices. The operation then filters or checks each item itself."""
    assigned_role: str | None = ""
    """The role of the assignment that is created or deleted, or "" if the caller must be able to assign every
    role. None if it is not known yet; the operation must check again once it is.
    """
    reset_id: str | None = None
    """If given, the request is rejected after any later reset of a testing pool."""
    any_action: bool = False
    """Whether a role with any management action at the resource suffices."""


class ManagementDenied(PermissionDenied):
    """No role allows a management action. Resource Manager's code for this is AuthorizationFailed."""


class OvertakenByReset(KeyChanged):
    """A testing pool was reset after Resource Manager began the request."""


def check_not_reset(view: View, wanted: Management) -> None:
    """Raise OvertakenByReset unless the latest reset is the one that the request expects."""
    record = None if wanted.reset_id is None else view.get(FAULTS)
    if isinstance(record, FaultsRecord) and record.reset_id not in {"", wanted.reset_id}:
        raise OvertakenByReset("the pool was reset during the request")


def grants(
    view: View, principals: tuple[str, ...], time_ms: int, vault: str | None = None
) -> Iterator[Grant]:
    """Yield the roles of the principals that are in effect at the real time ``time_ms``.

    If ``vault`` is given, assignments in other vaults are skipped, which keeps them out of the read set.
    """
    for principal in principals:
        record = view.get(principal_name(principal))
        if not isinstance(record, PrincipalRecord):
            continue
        for assignment in record.assignments:
            scope = assignment.scope
            if (
                vault is not None
                and scope.startswith(resource_scopes.VAULTS)
                and scope.split("/")[2] != vault
            ):
                continue
            if (grant := _grant(view, assignment)) and role_delay.is_over(view, assignment, time_ms):
                yield grant


def permits(grant: Grant, action: str, key: str) -> bool:
    """Return whether a grant allows a management action at the scope with this key."""
    scope, permissions = grant
    return contains(scope, key) and action_patterns.allows(
        permissions.actions, permissions.not_actions, action
    )


def data_actions(view: View, assignment: RoleAssignment) -> frozenset[VaultAction]:
    """Return the data actions of an assignment at a Resource Manager scope or in a vault."""
    if role := VAULT_ROLES.get(assignment.role_definition_id):
        return role.data_actions
    grant = _grant(view, assignment)
    return azure_roles.vault_actions(grant[1]) if grant else frozenset()


def check(view: View, principals: tuple[str, ...], time_ms: int, wanted: Management) -> None:
    """Check that a role allows a management action. The stored group of a vault decides, not the request's.

    Raises:
        ManagementDenied: No role allows it.
        VaultNotFound: A role would allow it in the request's group, but the vault is in another.
    """
    name = resource_scopes.vault_in(wanted.resource)
    held = list(grants(view, principals, time_ms, None if wanted.anywhere else name))
    if _changes_undelegated_role(wanted):
        held = [grant for grant in held if grant[1] is not azure_roles.DATA_ACCESS_ADMINISTRATOR.azure]
    key = wanted.resource.key
    if name and isinstance(vault := view.get(vault_name(name)), VaultRecord):
        key = resource_scopes.key_in(vault, resource_scopes.stored_form(wanted.resource))
    if any(wanted.anywhere or permits(grant, wanted.action, key) for grant in held):
        return
    if wanted.any_action and any(role.actions and contains(scope, key) for scope, role in held):
        return
    if any(permits(grant, wanted.action, wanted.resource.key) for grant in held):
        raise VaultNotFound(f"vault {name} was not found in this resource group", cause=OTHER_GROUP)
    scope = str(wanted.resource) or "/"
    raise ManagementDenied(
        f"The client '{principals[0]}' does not have authorization to perform action '{wanted.action}' "
        f"over scope '{scope}'.",
        action=wanted.action,
        scope=scope,
    )


def _changes_undelegated_role(wanted: Management) -> bool:
    """Return whether the built-in condition of Key Vault Data Access Administrator excludes a request."""
    is_change = wanted.action.lower() in {f"{ASSIGNMENTS.lower()}/{verb}" for verb in ("write", "delete")}
    role = wanted.assigned_role
    return is_change and role is not None and role not in azure_roles.DELEGATED_ROLES


def _grant(view: View, assignment: RoleAssignment) -> Grant | None:
    """Return None if the role is unknown, or does not apply at the assignment's scope.

    The assignable scopes are checked on every use. Otherwise a caller who may define roles in one group could
    define the GUID of an unknown or deleted role that is assigned elsewhere.
    """
    key = resource_scopes.key_of(view, assignment.scope)
    role = azure_roles.find(view, assignment.role_definition_id) if key else None
    return (
        (key, role.azure) if role and role.azure and resource_scopes.is_assignable(role.azure, key) else None
    )
