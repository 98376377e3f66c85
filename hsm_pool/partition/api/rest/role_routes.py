"""REST routes for role definitions and role assignments. The scope is the first part of the path.

Source: Azure Key Vault REST API, Role Definitions and Role Assignments.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from hsm_pool.common.azure import compat_rules
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField, RoleAssignmentExists, RoleAssignmentNotFound, RoleDefinitionNotFound
from hsm_pool.partition.api.rest import resource_documents, restrictions
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.api.rest.compat.violations import Violation
from hsm_pool.partition.core.access import conditions, role_management
from hsm_pool.partition.core.access import roles as core_roles
from hsm_pool.partition.core.commands import Reply, RoleAssignmentReply, RoleDefinitionReply
from hsm_pool.partition.core.model import RoleAssignment, RoleDefinitionRecord
from hsm_pool.partition.services.admin.roles import NewAssignment, NewDefinition
from hsm_pool.partition.services.pipeline import values
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.services.registry import Services

_SERVICE: Final = "/mhsm.roles.v1.RoleService/"
_DEFINITIONS: Final = f"{resource_documents.AUTHORIZATION}/roleDefinitions"
_ASSIGNMENTS: Final = f"{resource_documents.AUTHORIZATION}/roleAssignments"
_SCOPES: Final = ("", "/keys", "/keys/<name>")
_DEFINITION_ID: Final = f"Microsoft.KeyVault{_DEFINITIONS}/"
_PRINCIPAL_FILTER: Final = re.compile(r"\s*principalId\s+eq\s+'?([^'\s]+)'?\s*", re.IGNORECASE)
_ROLE_PATH: Final = re.compile(
    rf"(?!/subscriptions/|/providers/).+(?:{_DEFINITIONS}|{_ASSIGNMENTS})(?:/[^/]+)?", re.IGNORECASE
)
_AT_SCOPE: Final = "atscope()"

Document = Mapping[str, Any]


class RoleRoutes:
    def __init__(self, services: Services) -> None:
        self._roles = services.roles
        self._compatibility = services.compatibility

    def routes(self) -> Sequence[Route]:
        routes: list[Route] = []

        def at_every_scope(
            method: str, path: str, operation: str, handle: Callable[[RestCall], Response]
        ) -> None:
            routes.extend(Route(method, scope + path, _SERVICE + operation, handle) for scope in _SCOPES)

        at_every_scope("GET", _DEFINITIONS, "ListRoleDefinitions", self._list_definitions)
        at_every_scope("GET", f"{_DEFINITIONS}/<id>", "GetRoleDefinition", self._definition)
        at_every_scope("PUT", f"{_DEFINITIONS}/<id>", "CreateRoleDefinition", self._define)
        at_every_scope("DELETE", f"{_DEFINITIONS}/<id>", "DeleteRoleDefinition", self._delete_definition)
        at_every_scope("GET", _ASSIGNMENTS, "ListRoleAssignments", self._list_assignments)
        at_every_scope("GET", f"{_ASSIGNMENTS}/<id>", "GetRoleAssignment", self._assignment)
        at_every_scope("PUT", f"{_ASSIGNMENTS}/<id>", "CreateRoleAssignment", self._assign)
        at_every_scope("DELETE", f"{_ASSIGNMENTS}/<id>", "DeleteRoleAssignment", self._delete_assignment)
        return routes

    # -- definitions ---------------------------------------------------------------------

    def _list_definitions(self, request: RestCall) -> Response:
        page = self._roles.definitions(request.call, request.page_size(), request.position())
        return request.page(
            _path(request, _DEFINITIONS), [_definition(entry) for entry in page.items], page.last
        )

    def _definition(self, request: RestCall) -> Response:
        return Response(_definition(self._roles.definition(request.call, definition_id(request))))

    def _define(self, request: RestCall) -> Response:
        properties = request.fields(restrictions.ROLE_DEFINITION).nested("properties")
        scopes = properties.strings("assignableScopes")
        if scopes and scopes != [core_roles.WHOLE_POOL]:
            raise InvalidField(
                "properties.assignableScopes must contain only the root scope /",
                field="properties.assignableScopes",
            )
        permissions = properties.objects("permissions")
        if any(entry.strings(name) for entry in permissions for name in ("actions", "notActions")):
            raise InvalidField(
                "properties.permissions must not contain actions or notActions: only data actions are "
                "supported",
                field="properties.permissions",
            )
        new = NewDefinition(
            request.names["id"],
            properties.string("roleName"),
            properties.string("description"),
            _actions(permissions, "dataActions"),
            _actions(permissions, "notDataActions"),
        )
        return Response(self._roles.define(request.call, new, _mutation()), 201)

    def _delete_definition(self, request: RestCall) -> Response:
        return Response(self._roles.delete_definition(request.call, definition_id(request), _mutation()))

    # -- assignments ---------------------------------------------------------------------

    def _list_assignments(self, request: RestCall) -> Response:
        scope = _scope(request)
        page = self._roles.assignments(
            request.call, scope, _principal(request), request.page_size(), request.position()
        )
        assignments = page.items
        if not core_roles.is_whole_pool(scope):
            # Key names ignore case, but az deletes only the assignments whose scope equals its argument.
            assignments = [replace(entry, scope=scope) for entry in assignments]
        return request.page(_path(request, _ASSIGNMENTS), list(map(_assignment, assignments)), page.last)

    def _assignment(self, request: RestCall) -> Response:
        return Response(
            _assignment(self._roles.assignment(request.call, _scope(request), assignment_name(request)))
        )

    def _assign(self, request: RestCall) -> Response:
        new = new_assignment(request, _scope(request), _scope(request))
        with suppress(RoleAssignmentExists):
            return Response(self._roles.assign(request.call, replace(new, upsert=False), _mutation()), 201)
        rule = compat_rules.ASSIGNMENT_EXISTS
        message = "created a role assignment that already exists"
        user_agent = request.http.headers.get("user-agent", "")
        if self._compatibility.enforces(rule):
            self._compatibility.record(rule, "", message, user_agent)
            raise Violation(rule, message, code="RoleAssignmentExists").error()
        document = self._roles.assign(request.call, new, _mutation())
        self._compatibility.record(rule, "", message, user_agent)
        return Response(document, 201)

    def _delete_assignment(self, request: RestCall) -> Response:
        deleted = self._roles.delete_assignment(
            request.call, _scope(request), assignment_name(request), _mutation(), reject_other_scope=True
        )
        return Response(deleted)


def scope_error(parts: Sequence[str]) -> tuple[str, str] | None:
    """Return the error code and message for a path that has no route only because of its scope."""
    if not _ROLE_PATH.fullmatch("/" + "/".join(parts)):
        return None
    rule = "the scope must be /, /keys or /keys/NAME"
    if parts[0].lower() == "keys":
        return "Invalidkeyidentifier", f"{rule}, without a version; the Managed HSM's URL must have no path"
    return "BadParameter", rule


def definition_id(request: RestCall) -> str:
    """Return the ID of the role definition that a request reads or deletes.

    Raises:
        RoleDefinitionNotFound: The ID is not a GUID. Terraform's azurerm provider relies on this 404.
    """
    if not values.is_guid(request.names["id"]):
        raise RoleDefinitionNotFound("role definition not found: its ID must be a GUID")
    return request.names["id"]


def assignment_name(request: RestCall) -> str:
    """Return the name of the role assignment that a request reads or deletes.

    Raises:
        RoleAssignmentNotFound: The name is not a GUID.
    """
    if not values.is_guid(request.names["id"]):
        raise RoleAssignmentNotFound("role assignment not found: its name must be a GUID")
    return request.names["id"]


def new_assignment(request: RestCall, scope: str, url_scope: str) -> NewAssignment:
    """Return the role assignment that a request creates. ``scope`` is the stored form of ``url_scope``."""
    properties = request.fields(restrictions.ROLE_ASSIGNMENT).nested("properties")
    given = properties.string("scope")
    if given and given.strip("/").lower() != url_scope.strip("/").lower():
        raise properties.field_error("must match the scope in the request's URL", "scope")
    role = properties.string("roleDefinitionId").rpartition("/")[2]
    condition, version = properties.find("condition", str), properties.string("conditionVersion")
    if condition and version not in {"", conditions.VERSION}:
        raise properties.field_error(f"must be {conditions.VERSION}", "conditionVersion")
    principal = properties.string("principalId")
    return NewAssignment(request.names["id"], scope, principal, role, upsert=True, condition=condition)


def condition_fields(assignment: RoleAssignment) -> Document:
    if not assignment.condition:
        return {}
    return {"condition": assignment.condition, "conditionVersion": conditions.VERSION}


def _scope(request: RestCall) -> str:
    """Return the RBAC scope at the start of the URL path, in the format that role assignments store."""
    return request.path.partition(resource_documents.AUTHORIZATION)[0] or core_roles.WHOLE_POOL


def _path(request: RestCall, path: str) -> str:
    scope = _scope(request)
    return path if scope == core_roles.WHOLE_POOL else scope + path


def _principal(request: RestCall) -> str:
    """Return the principal ID that ``$filter`` selects, or "" for all principals."""
    query = request.parameter("$filter")
    if not query or query.strip().lower() == _AT_SCOPE:
        return ""
    match = _PRINCIPAL_FILTER.fullmatch(query)
    if match is None:
        raise InvalidField("$filter must be atScope() or principalId eq 'ID'", field="$filter")
    return match[1]


def _actions(permissions: Sequence[JsonFields], name: str) -> list[str]:
    return [action for entry in permissions for action in entry.strings(name) or ()]


def _mutation() -> Request[Document]:
    return Request(lambda: None, b"", _render, lambda document: json.dumps(document).encode(), json.loads)


def _render(reply: Reply) -> Document:
    match reply:
        case RoleDefinitionReply():
            return _definition(reply.definition)
        case RoleAssignmentReply():
            return _assignment(reply.assignment)
    return {}


def _definition(record: RoleDefinitionRecord) -> Document:
    role = record.role_definition_id
    return {
        "id": _DEFINITION_ID + role,
        "name": role,
        "properties": {
            "assignableScopes": [core_roles.WHOLE_POOL],
            "description": record.description,
            "permissions": [
                {
                    "actions": [],
                    "dataActions": role_management.full_action_names(role, record.data_actions),
                    "notActions": [],
                    "notDataActions": role_management.full_action_names(role, record.not_data_actions),
                }
            ],
            "roleName": record.role_name,
            "type": "AKVBuiltInRole" if role_management.is_built_in(role) else "CustomRole",
        },
        "type": "Microsoft.Authorization/roleDefinitions",
    }


def _assignment(assignment: RoleAssignment) -> Document:
    # Azure omits "/keys" from the id, as it does "/".
    prefix = "" if core_roles.is_whole_pool(assignment.scope) else assignment.scope
    return {
        "id": f"{prefix}{_ASSIGNMENTS}/{assignment.name}",
        "name": assignment.name,
        "properties": {
            "principalId": assignment.principal_id,
            "roleDefinitionId": _DEFINITION_ID + assignment.role_definition_id,
            "scope": assignment.scope,
            **condition_fields(assignment),
        },
        "type": "Microsoft.Authorization/roleAssignments",
    }
