"""The routes with which Resource Manager connects private endpoints to vaults, and disconnects them.

Azure has no public routes for this. Each path is chosen so that the request needs the action that Azure
requires: approval on the vault to connect, but only permission to delete the endpoint to disconnect.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from hsm_pool import limits
from hsm_pool.common.request_schema import Schema
from hsm_pool.common.resource_ids import ResourceId
from hsm_pool.errors import LimitExceeded, VaultNotFound
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.api.rest.resource_documents import GROUP, VAULT
from hsm_pool.partition.core.access import private_endpoints, resource_scopes
from hsm_pool.partition.core.model import VaultRecord
from hsm_pool.partition.services.registry import Services
from hsm_pool.partition.services.vaults.vaults import VaultChange

_UPDATE: Final = "/mhsm.vaults.v1.VaultService/UpdateVault"
_TYPE: Final = "Microsoft.Network/privateEndpoints"
_CONNECTION: Final = Schema("name", "privateEndpointId")
_NAME_LENGTH_MAX: Final = 80


class EndpointRoutes:
    """Changes the private endpoint connections of vaults. Both routes are idempotent."""

    def __init__(self, services: Services) -> None:
        self._vaults = services.vaults

    def routes(self) -> Sequence[Route]:
        return [
            Route("POST", f"{VAULT}/privateEndpointConnectionsApproval", _UPDATE, self._connect),
            Route("DELETE", f"{GROUP}/providers/{_TYPE}/<endpoint>", _UPDATE, self._disconnect),
        ]

    def _connect(self, request: RestCall) -> Response:
        body = request.fields(_CONNECTION)
        endpoint = resource_scopes.parse(body.string("privateEndpointId"), "privateEndpointId")
        if endpoint.type.lower() != _TYPE.lower() or endpoint.root != endpoint:
            raise body.field_error(f"must be the id of a {_TYPE} resource", "privateEndpointId")
        name = body.bounded_string("name", _NAME_LENGTH_MAX) or endpoint.name

        def change(vault: VaultRecord) -> dict[str, str]:
            if not resource_scopes.is_in_group(vault, request.names["group"]):
                raise VaultNotFound(f"vault {vault.name} was not found in this resource group")
            others = _without(vault, endpoint)
            if len(others) >= limits.VAULT_PRIVATE_ENDPOINTS_MAX:
                message = f"vault {vault.name} already has the maximum of {len(others)} private endpoints"
                raise LimitExceeded(message, limit="private_endpoints")
            return {**others, str(endpoint): name}

        self._update(request, request.names["name"], change)
        return Response({})

    def _disconnect(self, request: RestCall) -> Response:
        names = request.names
        group = ResourceId((("subscriptions", names["subscription"]), ("resourceGroups", names["group"])))
        endpoint, vault_name = group.child(_TYPE, names["endpoint"]), request.http.query.get("vault", "")

        def change(vault: VaultRecord) -> dict[str, str]:
            others = _without(vault, endpoint)
            if others == private_endpoints.connections(vault):
                # The caller may have no role in the vault, so it must not learn that the vault exists.
                raise VaultNotFound(f"vault {vault.name} is not connected")
            return others

        with suppress(VaultNotFound):
            self._update(request, vault_name, change)
        return Response(None)

    def _update(self, request: RestCall, name: str, change: Callable[[VaultRecord], dict[str, str]]) -> None:
        def decide(vault: VaultRecord | None) -> VaultChange:
            if vault is None or vault.deleted:
                raise VaultNotFound(f"there is no vault {name.lower()}")
            return VaultChange(resource=private_endpoints.resource_with(vault, change(vault)))

        self._vaults.modify(request.call, name, decide, request.mutation(lambda _: {}))


def _without(vault: VaultRecord, endpoint: ResourceId) -> dict[str, str]:
    connections = private_endpoints.connections(vault).items()
    return {other: name for other, name in connections if resource_scopes.resource_key(other) != endpoint.key}
