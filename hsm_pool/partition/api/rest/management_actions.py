"""Derives the management action that a Resource Manager request needs from its method and path."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from hsm_pool.common.azure.azure_subscription import ID_ONLY_PARAMETER, RESET_HEADER
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.http.messages import HttpRequest
from hsm_pool.partition.core.access import resource_scopes
from hsm_pool.partition.core.access.azure_rbac import CHECK_VAULT_NAME, READ_VAULT, Management

SCOPE_ASSIGNMENTS: Final = "/_mhsm/roleAssignments"
"""The route that deletes the role assignments of a resource that is being deleted."""
ROUTES: Final = (resource_scopes.RESOURCES, SCOPE_ASSIGNMENTS)
"""The prefixes of the routes to which Azure RBAC applies."""
HOSTS: Final = frozenset({"management.azure.com", "management.azure.com:443"})
_VERBS: Final = {"GET": "read", "HEAD": "read", "PUT": "write", "PATCH": "write", "DELETE": "delete"}
_ROLE_TYPES: Final = {
    f"microsoft.authorization/{kind.lower()}": f"Microsoft.Authorization/{kind}"
    for kind in ("roleAssignments", "roleDefinitions")
}
_FOR_ANY_ROLE: Final = {
    "microsoft.keyvault/vaults": READ_VAULT,
    "microsoft.resources/subscriptions/resources": READ_VAULT,
    "microsoft.resources/subscriptions/resourcegroups/resources": READ_VAULT,
    "microsoft.keyvault/managedhsms": "Microsoft.KeyVault/managedHSMs/read",
    "microsoft.keyvault/checknameavailability": CHECK_VAULT_NAME,
}
"""The collections that a role at any scope may request, and the action that a denial names."""


def of(request: HttpRequest, route_path: str) -> Management | None:
    """Return what a request to one of :data:`ROUTES` needs, or None if only a local role can allow it.

    Raises:
        InvalidField: The path or the scope is not a resource id.
    """
    needed = _action_of(request, route_path)
    return needed and replace(needed, reset_id=request.headers.get(RESET_HEADER))


def _action_of(request: HttpRequest, route_path: str) -> Management | None:
    if route_path == SCOPE_ASSIGNMENTS:
        deleted = resource_scopes.parse(request.query.get("scope", ""))
        return Management(f"{deleted.type}/delete", deleted)
    target = ResourceId.from_segments(request.parts, "path")
    kind, verb = target.type.lower(), _VERBS.get(request.method, "action")
    if role_type := _ROLE_TYPES.get(kind):
        anywhere = role_type.endswith("Definitions")
        return Management(f"{role_type}/{verb}", target.parent, anywhere, assigned_role=None)
    if "/Microsoft.Authorization/" in route_path:
        raise InvalidField("the scope must be a subscription, resource group or resource", field="scope")
    if kind.startswith("microsoft.keyvault/managedhsms/"):
        return None
    if not target.is_collection:
        if (kind, verb) == ("microsoft.keyvault/vaults", "read") and ID_ONLY_PARAMETER in request.query:
            return Management(READ_VAULT, target, any_action=True)
        return Management(f"{target.type}/{verb}", target)
    if action := _FOR_ANY_ROLE.get(kind):
        return Management(action, target.parent, anywhere=True)
    return Management(f"{target.type}/{verb}", target.parent)


def routed_parts(request: HttpRequest) -> list[str]:
    """Return the path segments that select the route of a request to Resource Manager's host.

    The paths of the tenant's roles equal those of the Managed HSM's local roles. They get the routes of a
    subscription, whose handlers read the scope from the request.
    """
    parts = list(request.parts)
    is_tenant = [part.lower() for part in parts[:2]] == ["providers", "microsoft.authorization"]
    return ["subscriptions", "tenant", *parts] if is_tenant else parts
