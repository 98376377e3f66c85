"""Routes requests for ``management.azure.com`` to their handlers.

This module itself handles the requests for the subscription and its resource providers.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.cloud.principals import OWNERS
from hsm_pool.cloud.resource_manager.calls import SUBSCRIPTION, Call, Route, page
from hsm_pool.cloud.resource_manager.first_pool import API_VERSION, FirstPool
from hsm_pool.cloud.resource_manager.groups import Groups
from hsm_pool.cloud.resource_manager.managed_hsms import ManagedHsms
from hsm_pool.cloud.resource_manager.state import Store
from hsm_pool.common import azure_subscription
from hsm_pool.common.router import NoSuchMethod, NoSuchPath, Router

_PROVIDERS: Final = {
    "Microsoft.KeyVault": ("vaults", "deletedVaults", "managedHSMs", "deletedManagedHSMs"),
    "Microsoft.Authorization": ("roleAssignments", "roleDefinitions"),
    "Microsoft.Resources": ("resourceGroups",),
}


class ResourceManager:
    """Serves Azure Resource Manager requests.

    Every principal may read resource groups and Managed HSMs, but only the principals listed in ``OWNERS``
    may change them.
    """

    def __init__(self, tenant_id: str, store: Store, hsms: ManagedHsms, first_pool: FirstPool) -> None:
        self._tenant_id = tenant_id
        self._first_pool = first_pool
        self._groups = Groups(store, hsms, first_pool)
        routes = [*self._routes(), *self._groups.routes(), *hsms.routes()]
        has_head = {route.path for route in routes if route.method == "HEAD"}
        reads = [route for route in routes if route.method == "GET" and route.path not in has_head]
        self._router = Router([*routes, *(replace(route, method="HEAD") for route in reads)])

    def handle(self, request: Request, caller: str) -> Response:
        """Handle a request from ``caller``, a principal that has already been authenticated.

        Raises:
            ApiError: The request is rejected or fails.
            InvalidField: The request body is invalid.
        """
        try:
            route, names = self._router.find(request.method, request.parts)
        except NoSuchPath:
            _check_forwarded(request)
            self._require_group_for_put(request)
            return self._first_pool.forward(request)
        except NoSuchMethod as error:
            message = f"The method {request.method} is not supported for this resource."
            raise ApiError(405, "MethodNotAllowed", message, {"Allow": ", ".join(error.allowed)}) from None
        if "api-version" not in request.query:
            raise ApiError(400, "MissingApiVersionParameter", "The query parameter api-version is required.")
        if route.owners_only and caller not in OWNERS:
            message = f"The principal '{caller}' may not change resources. Only {' and '.join(OWNERS)} may."
            raise ApiError(403, "AuthorizationFailed", message)
        self._require_group_for_put(request)
        return route.handle(Call(request, names))

    def _require_group_for_put(self, request: Request) -> None:
        match request.method, [part.lower() for part in request.parts]:
            case "PUT", ["subscriptions", _, "resourcegroups", _, "providers", *_]:
                names = {"subscription": request.parts[1], "group": request.parts[3]}
                self._groups.require(Call(request, names))

    def _routes(self) -> Sequence[Route]:
        provider, tenant_id = f"{SUBSCRIPTION}/providers/<namespace>", self._tenant_id
        return (
            Route("GET", "/tenants", lambda _: page([azure_subscription.tenant(tenant_id)])),
            Route("GET", "/subscriptions", lambda _: page([azure_subscription.subscription(tenant_id)])),
            Route("GET", SUBSCRIPTION, self._get_subscription),
            Route("GET", f"{SUBSCRIPTION}/providers", _list_providers),
            Route("GET", provider, _get_provider),
            Route("POST", f"{provider}/register", _get_provider),
        )

    def _get_subscription(self, call: Call) -> Response:
        requested = {"id": call.subscription, "subscriptionId": call.names["subscription"]}
        return Response(200, azure_subscription.subscription(self._tenant_id) | requested)


def _check_forwarded(request: Request) -> None:
    """Reject a request for an unsupported resource type or role scope, instead of forwarding it to the pool.

    The error says what is supported.
    """
    parts = [part.lower() for part in request.parts]
    if {"microsoft.keyvault", "microsoft.authorization"}.isdisjoint(parts):
        served = "the subscription, resource groups, vaults, Managed HSMs and role assignments"
        raise ApiError(404, "InvalidResourceType", f"This resource is not simulated. Only {served} are.")
    if request.method == "PUT" and "microsoft.keyvault" not in parts:
        message = "Only built-in roles can be assigned, and only at a vault or at an object in a vault."
        raise ApiError(400, "InvalidRoleAssignmentScope", message)


def _list_providers(call: Call) -> Response:
    return page(_provider(call, namespace) for namespace in _PROVIDERS)


def _get_provider(call: Call) -> Response:
    wanted = call.names["namespace"]
    for namespace in _PROVIDERS:
        if namespace.lower() == wanted.lower():
            return Response(200, _provider(call, namespace))
    raise ApiError(404, "InvalidResourceNamespace", f"The resource provider '{wanted}' is not simulated.")


def _provider(call: Call, namespace: str) -> dict[str, Any]:
    return {
        "id": f"{call.subscription}/providers/{namespace}",
        "namespace": namespace,
        "registrationState": "Registered",
        "resourceTypes": [
            {"resourceType": item, "apiVersions": [API_VERSION]} for item in _PROVIDERS[namespace]
        ],
    }
