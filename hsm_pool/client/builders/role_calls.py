"""Builds RoleService calls."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from hsm_pool.client import stubs
from hsm_pool.client.calls import Call, Kind
from hsm_pool.client.declarations import client_method, paged_method
from hsm_pool.client.messages import message, named_fields, request_id_or_new
from mhsm.roles.v1 import roles_pb2

T = TypeVar("T")

ARGUMENTS = {
    "name": "The assignment's GUID.",
    "role_definition_id": "The role's GUID.",
    "scope": 'The assignment\'s scope, such as "/", "/keys", "/keys/NAME" or "/vaults/VAULT".',
}
"""Descriptions of the arguments that several methods share."""


def _role(method: str, request: Any, kind: Kind, parse: Callable[[Any], T]) -> Call[T]:
    return Call(stubs.role_service, method, request, kind, parse)


def _definition(method: str, request: Any, kind: Kind) -> Call[roles_pb2.RoleDefinition]:
    return _role(method, request, kind, lambda response: response.role_definition)


def _assignment(method: str, request: Any, kind: Kind) -> Call[roles_pb2.RoleAssignment]:
    return _role(method, request, kind, lambda response: response.role_assignment)


@client_method
@named_fields
def create_role_definition(
    role_name: str,
    data_actions: Sequence[str],
    *,
    not_data_actions: Sequence[str] = (),
    description: str = "",
    role_definition_id: str = "",
    request_id: str | None = None,
) -> Call[roles_pb2.RoleDefinition]:
    """Create a custom role.

    Args:
        role_name: A unique display name.
        data_actions: The actions that the role allows, such as "keys/sign/action".
        not_data_actions: The actions to exclude from ``data_actions``.
        description: A description of the role.
        role_definition_id: The new role's GUID. By default, the pool generates one.
    """
    request = message(
        roles_pb2.CreateRoleDefinitionRequest,
        role_definition_id=role_definition_id,
        role_name=role_name,
        description=description,
        data_actions=data_actions,
        not_data_actions=not_data_actions,
        request_id=request_id_or_new(request_id),
    )
    return _definition("CreateRoleDefinition", request, "mutation")


@client_method
def get_role_definition(role_definition_id: str) -> Call[roles_pb2.RoleDefinition]:
    """Get a role definition."""
    request = message(roles_pb2.GetRoleDefinitionRequest, role_definition_id=role_definition_id)
    return _definition("GetRoleDefinition", request, "read")


@paged_method("role_definitions", roles_pb2.RoleDefinition)
def list_role_definitions(
    page_size: int = 0, page_token: str = ""
) -> Call[roles_pb2.ListRoleDefinitionsResponse]:
    """Yield all roles, the built-in ones first."""
    request = message(roles_pb2.ListRoleDefinitionsRequest, page_size=page_size, page_token=page_token)
    return _role("ListRoleDefinitions", request, "read", lambda response: response)


@client_method
def delete_role_definition(
    role_definition_id: str, request_id: str | None = None
) -> Call[roles_pb2.RoleDefinition]:
    """Delete a custom role. Its assignments remain but grant no permissions."""
    request = message(
        roles_pb2.DeleteRoleDefinitionRequest,
        role_definition_id=role_definition_id,
        request_id=request_id_or_new(request_id),
    )
    return _definition("DeleteRoleDefinition", request, "mutation")


@client_method
@named_fields
def create_role_assignment(
    principal_id: str,
    role_definition_id: str,
    scope: str = "/",
    *,
    name: str = "",
    condition: str | None = None,
    request_id: str | None = None,
) -> Call[roles_pb2.RoleAssignment]:
    """Assign a role to a principal at a scope.

    Args:
        principal_id: The GUID of a user, application or group, or ``client/NAME`` for a client certificate.
        name: The new assignment's GUID. By default, the pool generates one.
        condition: An Azure ABAC condition, or None for an unconditional assignment. The pool rejects an empty
            string.
    """
    role: dict[str, Any] = {"role_definition_id": role_definition_id}
    if condition is not None:
        role = {"conditional_role": message(roles_pb2.ConditionalRole, condition=condition, **role)}
    request = message(
        roles_pb2.CreateRoleAssignmentRequest,
        name=name,
        scope=scope,
        principal_id=principal_id,
        request_id=request_id_or_new(request_id),
        **role,
    )
    return _assignment("CreateRoleAssignment", request, "mutation")


@client_method
def get_role_assignment(name: str, scope: str = "/") -> Call[roles_pb2.RoleAssignment]:
    """Read a role assignment."""
    request = message(roles_pb2.GetRoleAssignmentRequest, name=name, scope=scope)
    return _assignment("GetRoleAssignment", request, "read")


@paged_method("role_assignments", roles_pb2.RoleAssignment)
def list_role_assignments(
    scope: str = "/", principal_id: str = "", page_size: int = 0, page_token: str = ""
) -> Call[roles_pb2.ListRoleAssignmentsResponse]:
    """Yield the role assignments at a scope.

    Args:
        scope: The scope, or "" for all scopes.
        principal_id: If given, only this principal's assignments are included.
    """
    request = message(
        roles_pb2.ListRoleAssignmentsRequest,
        scope=scope,
        principal_id=principal_id,
        page_size=page_size,
        page_token=page_token,
    )
    return _role("ListRoleAssignments", request, "read", lambda response: response)


@client_method
def delete_role_assignment(
    name: str, scope: str = "/", request_id: str | None = None
) -> Call[roles_pb2.RoleAssignment]:
    """Delete a role assignment. After this returns, it grants no access on any partition."""
    request = message(
        roles_pb2.DeleteRoleAssignmentRequest,
        name=name,
        scope=scope,
        request_id=request_id_or_new(request_id),
    )
    return _assignment("DeleteRoleAssignment", request, "mutation")
