"""The routes with which Resource Manager changes the private endpoint connections of vaults.

Azure has no public routes that connect and disconnect an endpoint. Each path is chosen so that the request
needs the action that Azure requires: approval on the vault to connect at once, but only the endpoint's own
write and delete actions to request a connection and to disconnect.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from hsm_pool.common.azure import private_link
from hsm_pool.common.azure.private_link import Connection
from hsm_pool.common.azure.request_schema import Schema
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.errors import VaultNotFound
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.api.rest.resource_documents import GROUP, VAULT
from hsm_pool.partition.core.access import resource_scopes, vault_networks
from hsm_pool.partition.core.model import VaultRecord
from hsm_pool.partition.services.registry import Services
from hsm_pool.partition.services.vaults.vaults import VaultChange

_UPDATE: Final = "/mhsm.vaults.v1.VaultService/UpdateVault"
_ENDPOINT: Final = f"{GROUP}/providers/{private_link.ENDPOINT_TYPE}/<endpoint>"
_CONNECTION: Final = f"{VAULT}/{private_link.CONNECTIONS}/<connection>"
_REQUEST: Final = Schema("name", "privateEndpointId", "description")

_Change = Callable[[list[Connection]], list[Connection]]


class EndpointRoutes:
    """All routes are idempotent. Those that add a connection return its state."""

    def __init__(self, services: Services) -> None:
        self._vaults = services.vaults

    def routes(self) -> Sequence[Route]:
        return [
            Route("POST", f"{VAULT}/{private_link.APPROVAL}", _UPDATE, self._connect),
            Route("PUT", _ENDPOINT, _UPDATE, self._request_connection),
            Route("DELETE", _ENDPOINT, _UPDATE, self._disconnect),
            Route("PUT", _CONNECTION, _UPDATE, self._decide),
            Route("DELETE", _CONNECTION, _UPDATE, self._remove),
        ]

    def _connect(self, request: RestCall) -> Response:
        body = request.fields(_REQUEST)
        endpoint = resource_scopes.parse(body.string("privateEndpointId"), "privateEndpointId")
        if endpoint.type.lower() != private_link.ENDPOINT_TYPE.lower() or endpoint.root != endpoint:
            message = f"must be the id of a {private_link.ENDPOINT_TYPE} resource"
            raise body.field_error(message, "privateEndpointId")
        return self._add(request, request.names["name"], request.names["group"], endpoint, "Approved")

    def _request_connection(self, request: RestCall) -> Response:
        vault = request.parameter("vault")
        group = request.parameter("group")
        return self._add(request, vault, group, _endpoint_of(request), "Pending")

    def _add(self, request: RestCall, vault: str, group: str, endpoint: ResourceId, status: str) -> Response:
        new = private_link.requested(request.fields(_REQUEST), endpoint, status)
        after = self._update(request, vault, group, lambda before: private_link.with_request(before, new))
        return Response(next(item.state() for item in after if item.is_for(endpoint)))

    def _disconnect(self, request: RestCall) -> Response:
        vault = request.parameter("vault")

        def change(before: list[Connection]) -> list[Connection]:
            others = private_link.without_endpoint(before, _endpoint_of(request))
            if others == before:
                # The caller may have no role in the vault, so it must not learn that the vault exists.
                raise VaultNotFound(f"vault {vault} is not connected")
            return others

        with suppress(VaultNotFound):
            self._update(request, vault, None, change)
        return Response(None)

    def _decide(self, request: RestCall) -> Response:
        names = request.names
        body = request.fields(private_link.DECISION)
        change = partial(private_link.with_decision, name=names["connection"], body=body)
        self._update(request, names["name"], names["group"], change)
        return Response({})

    def _remove(self, request: RestCall) -> Response:
        names = request.names
        change = partial(private_link.without_name, name=names["connection"])
        self._update(request, names["name"], names["group"], change)
        return Response({})

    def _update(self, request: RestCall, name: str, group: str | None, change: _Change) -> list[Connection]:
        """Change a vault's connections, and return the result. A ``group`` of None matches every group."""
        after: list[Connection] = []

        def decide(vault: VaultRecord | None) -> VaultChange:
            if vault is None or vault.deleted:
                raise VaultNotFound(f"there is no vault {name.lower()}")
            if group is not None and not resource_scopes.is_in_group(vault, group):
                raise VaultNotFound(f"vault {vault.name} was not found in this resource group")
            after[:] = change(vault_networks.connections(vault))
            return VaultChange(resource=vault_networks.resource_with(vault, after))

        self._vaults.modify(request.call, name, decide, request.mutation(lambda _: {}))
        return after


def _endpoint_of(request: RestCall) -> ResourceId:
    names = request.names
    group = ResourceId((("subscriptions", names["subscription"]), ("resourceGroups", names["group"])))
    return group.child(private_link.ENDPOINT_TYPE, names["endpoint"])
