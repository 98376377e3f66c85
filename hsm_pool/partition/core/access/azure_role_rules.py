"""The rules for changing Azure RBAC's custom roles and role assignments."""

from __future__ import annotations

from collections.abc import Iterable

from hsm_pool import limits
from hsm_pool.common.azure.resource_ids import GROUP_TYPE, ResourceId
from hsm_pool.errors import InvalidField, LimitExceeded
from hsm_pool.partition.core.access import azure_roles, conditions, resource_scopes
from hsm_pool.partition.core.model import AzurePermissions, RoleAssignment, RoleDefinitionRecord
from hsm_pool.partition.core.state import View


class ChangeRejected(InvalidField):
    """An invalid change, for which Resource Manager has an error code of its own."""

    def __init__(self, message: str, *, field: str, azure_code: str) -> None:
        super().__init__(message, field=field)
        self.azure_code = azure_code


def check_definition(view: View, new: RoleDefinitionRecord, existing: Iterable[RoleAssignment]) -> None:
    """Check that a custom role can be created or replaced, given the pool's ``existing`` assignments.

    Raises:
        InvalidField: Its name is in use, or it would no longer be assignable where it is assigned.
        LimitExceeded: The pool has too many custom roles.
    """
    guid = new.role_definition_id
    others = [other for other in azure_roles.custom(view) if other.role_definition_id != guid]
    names = {other.role_name.casefold() for other in (*azure_roles.BUILT_IN.values(), *others)}
    stored = azure_roles.find(view, guid)  # it keeps a name that a later release gave to a built-in role
    if new.role_name.casefold() in names and not (stored and stored.role_name == new.role_name):
        raise ChangeRejected(
            "another role already has this name",
            field="role_name",
            azure_code="RoleDefinitionWithSameNameExists",
        )
    if len(others) >= limits.AZURE_ROLE_DEFINITIONS_MAX:
        raise LimitExceeded(f"the subscription already has the maximum of {len(others)} custom roles")
    assert new.azure
    if not all(resource_scopes.is_assignable(new.azure, key) for key in _assigned_at(view, guid, existing)):
        raise ChangeRejected(
            "assignableScopes must include every scope at which the role is assigned",
            field="assignableScopes",
            azure_code="RoleScopeBeingRemovedContainsAssignments",
        )


def check_deletion(view: View, role_definition_id: str, existing: Iterable[RoleAssignment]) -> None:
    if _assigned_at(view, role_definition_id, existing):
        raise ChangeRejected(
            "the role has assignments: delete them first",
            field="role_definition_id",
            azure_code="RoleDefinitionHasAssignments",
        )


def check_assignment(view: View, new: RoleAssignment, permissions: AzurePermissions) -> None:
    """Check that a role with these permissions can be assigned at a Resource Manager scope or in a vault."""
    if not resource_scopes.is_assignable(permissions, resource_scopes.key_of(view, new.scope)):
        raise InvalidField("the scope must be within the role's assignableScopes", field="scope")
    if new.condition:
        actions, scope = azure_roles.vault_actions(permissions), new.scope
        if scope.startswith(resource_scopes.RESOURCES):
            has_vaults = GROUP_TYPE.startswith(ResourceId.parse(scope).type)
            actions, scope = actions if has_vaults else frozenset(), "/"
        conditions.check_applies(actions, scope)


def update_not_permitted(name: str) -> InvalidField:
    """Return the error for a PUT that would change who has which role where."""
    return ChangeRejected(
        f"the principal, role and scope of role assignment {name} cannot be changed",
        field="name",
        azure_code="RoleAssignmentUpdateNotPermitted",
    )


def _assigned_at(view: View, role_definition_id: str, existing: Iterable[RoleAssignment]) -> set[str]:
    """Return the keys of the scopes at which a role is assigned, except in soft-deleted vaults."""
    scopes = (
        assignment.scope for assignment in existing if assignment.role_definition_id == role_definition_id
    )
    return {resource_scopes.key_of(view, scope) for scope in scopes} - {""}
