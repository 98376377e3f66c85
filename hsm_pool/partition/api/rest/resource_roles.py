"""Resource Manager's routes for role assignments and role definitions (Microsoft.Authorization).

A vault role that is assigned at the pool-wide scope "/" appears as inherited from Azure's root scope.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final
from urllib.parse import quote

from hsm_pool import limits
from hsm_pool.common.azure import resource_filters
from hsm_pool.common.azure.resource_ids import ResourceId, contains
from hsm_pool.errors import InvalidField, RoleAssignmentNotFound, RoleDefinitionNotFound, VaultNotFound
from hsm_pool.partition.api.rest import resource_documents as documents
from hsm_pool.partition.api.rest import resource_role_definitions as definitions
from hsm_pool.partition.api.rest import restrictions
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.api.rest.management_actions import SCOPE_ASSIGNMENTS
from hsm_pool.partition.api.rest.resource_documents import AUTHORIZATION
from hsm_pool.partition.api.rest.role_routes import (
    assignment_name,
    condition_fields,
    definition_id,
    new_assignment,
)
from hsm_pool.partition.core.access import azure_roles, resource_scopes, roles
from hsm_pool.partition.core.commands import Reply, RoleAssignmentReply, RoleDefinitionReply
from hsm_pool.partition.core.model import RoleAssignment, RoleDefinitionRecord
from hsm_pool.partition.services.admin.azure_roles import Placed
from hsm_pool.partition.services.admin.roles import Roles
from hsm_pool.partition.services.pipeline.mutations import Request

_SERVICE: Final = "/mhsm.roles.v1.RoleService/"
_PERMISSIONS: Final = "/mhsm.resources.v1.ResourceManager/ListPermissions"
_DEFINITIONS: Final = f"/subscriptions/<scope+>{AUTHORIZATION}/roleDefinitions"
_ASSIGNMENTS: Final = f"/subscriptions/<scope+>{AUTHORIZATION}/roleAssignments"
_FILTER_FIELDS: Final = ("atScope", "principalId", "assignedTo")
_PRINCIPAL_TYPES: Final = {
    name: name for name in ("User", "Group", "ServicePrincipal", "ForeignGroup", "Device")
}


class ResourceRoleRoutes:
    def __init__(self, service: Roles) -> None:
        self._roles = service

    def routes(self) -> Sequence[Route]:
        table: list[tuple[str, str, str, Callable[[RestCall], Response]]] = [
            ("GET", _DEFINITIONS, "ListRoleDefinitions", self._list_definitions),
            ("GET", f"{_DEFINITIONS}/<id>", "GetRoleDefinition", self._definition),
            ("PUT", f"{_DEFINITIONS}/<id>", "CreateRoleDefinition", self._define),
            ("DELETE", f"{_DEFINITIONS}/<id>", "DeleteRoleDefinition", self._delete_definition),
            ("GET", _ASSIGNMENTS, "ListRoleAssignments", self._list),
            ("GET", f"{_ASSIGNMENTS}/<id>", "GetRoleAssignment", self._get),
            ("PUT", f"{_ASSIGNMENTS}/<id>", "CreateRoleAssignment", self._put),
            ("DELETE", f"{_ASSIGNMENTS}/<id>", "DeleteRoleAssignment", self._delete),
            ("DELETE", SCOPE_ASSIGNMENTS, "DeleteRoleAssignment", self._delete_scope),
        ]
        return [
            *(Route(method, path, _SERVICE + name, handle) for method, path, name, handle in table),
            Route("GET", "/_mhsm/permissions", _PERMISSIONS, self._permissions),
        ]

    def _permissions(self, request: RestCall) -> Response:
        grants = []
        for key, role in self._roles.azure.permissions(request.call):
            grant = {"scope": key, **definitions.permission_fields(role)}
            if withdrawn := azure_roles.withdrawn_actions(role):
                grant |= {"actions": [*role.actions, *withdrawn], "withdrawnActions": withdrawn}
            grants.append(grant)
        return Response({"value": grants})

    # -- definitions ---------------------------------------------------------------------

    def _list_definitions(self, request: RestCall) -> Response:
        """List the roles that can be assigned at or below the request's scope."""
        wanted = resource_filters.parse(request.parameter("$filter"), ("roleName", "type", "atScopeAndBelow"))
        scope = _url_scope(request)

        def matches(role: RoleDefinitionRecord) -> bool:
            assert role.azure
            kind = definitions.role_type(role.azure)
            return wanted({"rolename": role.role_name, "type": kind, "atscopeandbelow": "true"}) and (
                resource_scopes.is_assignable(role.azure, scope.key)
                or any(
                    contains(scope.key, resource_scopes.resource_key(assignable))
                    for assignable in role.azure.assignable_scopes
                )
            )

        found = filter(matches, self._roles.azure.definitions(request.call))
        return request.page("", [definitions.document(scope, role) for role in found], "")

    def _definition(self, request: RestCall) -> Response:
        definition = self._roles.azure.definition(request.call, definition_id(request))
        return Response(definitions.document(_url_scope(request), definition))

    def _define(self, request: RestCall) -> Response:
        properties = request.fields(restrictions.ROLE_DEFINITION).nested("properties")
        new = definitions.parse(request.names["id"], properties)
        return Response(self._roles.azure.define(request.call, new, _mutation(request)), 201)

    def _delete_definition(self, request: RestCall) -> Response:
        try:
            guid = definition_id(request)
            return Response(self._roles.azure.delete_definition(request.call, guid, _mutation(request)))
        except RoleDefinitionNotFound:
            return Response(None, 204)

    # -- assignments ---------------------------------------------------------------------

    def _list(self, request: RestCall) -> Response:
        """List the role assignments at the request's scope, at its parent scopes and at its child scopes.

        The filter ``atScope()`` omits the assignments at child scopes.
        """
        wanted = resource_filters.parse(request.parameter("$filter"), _FILTER_FIELDS)
        listed = _url_scope(request)
        named_vault = resource_scopes.vault_in(listed)
        listed_scope = resource_scopes.stored_form(listed)

        def resource_scope(found: Placed) -> str:
            assignment, vault = found
            if vault is None:
                return assignment.scope.removesuffix("/")
            if vault.name == named_vault:  # some vaults are found in any group
                prefix = str(ResourceId(listed.pairs[: resource_scopes.VAULT_DEPTH]))
            else:
                prefix = documents.vault_id(vault, listed.subscription)
            return prefix + assignment.scope.removeprefix(roles.vault_scope(vault.name))

        def matches(found: Placed, listed_key: str) -> bool:
            (assignment, vault), key = found, ""
            if vault:
                key = resource_scopes.key_in(vault, assignment.scope)
            elif assignment.scope != roles.WHOLE_POOL:
                key = resource_scopes.resource_key(assignment.scope)
            applies, principal = contains(key, listed_key), assignment.principal_id
            fields = {"atscope": "true" if applies else "", "principalid": principal, "assignedto": principal}
            return (applies or contains(listed_key, key)) and wanted(fields)

        page = self._roles.azure.assignments(request.call, listed_scope, matches, request.position())
        items = [_document(listed, found[0], resource_scope(found)) for found in page.items]
        return request.page(quote("/" + "/".join(request.http.parts)), items, page.last)

    def _get(self, request: RestCall) -> Response:
        assignment = self._roles.assignment(request.call, _scope(request), assignment_name(request))
        return Response(_document_at(request, assignment))

    def _put(self, request: RestCall) -> Response:
        properties = request.fields(restrictions.ROLE_ASSIGNMENT).nested("properties")
        description = properties.string("description")
        if len(description) > limits.ROLE_ASSIGNMENT_DESCRIPTION_LENGTH_MAX:
            maximum = limits.ROLE_ASSIGNMENT_DESCRIPTION_LENGTH_MAX
            raise properties.field_error(f"must have at most {maximum} characters", "description")
        has_type = bool(properties.string("principalType"))
        new = replace(
            new_assignment(request, _scope(request), str(_url_scope(request))),
            description=description,
            principal_type=properties.choice("principalType", _PRINCIPAL_TYPES, "") if has_type else "",
        )
        return Response(self._roles.assign(request.call, new, _mutation(request)), 201)

    def _delete(self, request: RestCall) -> Response:
        try:
            scope, name = _scope(request), assignment_name(request)
            return Response(self._roles.delete_assignment(request.call, scope, name, _mutation(request)))
        except (RoleAssignmentNotFound, VaultNotFound):
            return Response(None, 204)

    def _delete_scope(self, request: RestCall) -> Response:
        scope = resource_scopes.parse(request.parameter("scope"))
        unless = request.parameter("unless")
        if unless not in {"", "vaults"}:
            raise InvalidField("unless must be vaults, or be omitted", field="unless")
        self._roles.azure.delete_scope(request.call, scope, unless_vaults=bool(unless))
        return Response({})


def _url_scope(request: RestCall) -> ResourceId:
    """Return the scope at the start of the URL path, with the fixed words of a vault's id as in Azure."""
    scope = ResourceId.from_segments(request.http.parts, "path").parent
    if not resource_scopes.vault_in(scope):
        return scope
    subscription, group, _, (_, name), *children = scope.pairs
    return ResourceId((subscription, group, ("providers", "Microsoft.KeyVault"), ("vaults", name), *children))


def _scope(request: RestCall) -> str:
    """Return the request's scope in the stored format, such as ``/vaults/kv1/secrets/password``."""
    scope = _url_scope(request)
    if not scope.subscription:
        raise InvalidField("the scope must be a subscription, resource group or resource", field="scope")
    return resource_scopes.stored_form(scope)


def _mutation(request: RestCall) -> Request[Mapping[str, Any]]:
    def render(reply: Reply) -> Mapping[str, Any]:
        if isinstance(reply, RoleDefinitionReply):
            return definitions.document(_url_scope(request), reply.definition)
        assert isinstance(reply, RoleAssignmentReply)
        return _document_at(request, reply.assignment)

    return request.mutation(render)


def _document_at(request: RestCall, found: RoleAssignment) -> dict[str, Any]:
    scope = _url_scope(request)
    return _document(scope, found, str(scope))


def _document(requested: ResourceId, found: RoleAssignment, scope: str) -> dict[str, Any]:
    """Build the Resource Manager JSON for a role assignment. An empty ``scope`` is the root scope."""
    return {
        "id": f"{scope}{AUTHORIZATION}/roleAssignments/{found.name}",
        "name": found.name,
        "type": "Microsoft.Authorization/roleAssignments",
        "properties": {
            "principalId": found.principal_id,
            "principalType": found.principal_type or "ServicePrincipal",
            "roleDefinitionId": definitions.definition_id(requested, found.role_definition_id),
            "scope": scope or roles.WHOLE_POOL,
            **({"description": found.description} if found.description else {}),
            **condition_fields(found),
        },
    }
