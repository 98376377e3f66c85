"""Reads Resource Manager and Graph through the pool's gateway, as Azure's clients do."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, cached_property
from http import HTTPStatus
from itertools import islice
from typing import Final

from hsm_pool.client import tokens
from hsm_pool.client.cloud_errors import CloudError
from hsm_pool.client.connection import GatewayConnection
from hsm_pool.cloud.client import CloudClient, Document, sign_in
from hsm_pool.common.azure import azure_hosts
from hsm_pool.console.clients import ADMINISTRATOR, Clients, token_caller
from hsm_pool.errors import PermissionDenied

ITEMS_MAX: Final = 2_000
"""The number of items that the console reads from one list."""
_TIMEOUT_SECONDS: Final = 10.0
_AUDITED_READS: Final = ("ListVaults", "ListRoleDefinitions")
"""The pool's operations that the console's requests to Resource Manager cause."""


class Cloud:
    """A read-only client for one page. It signs in when it is first used.

    Each method raises CloudError, or PermissionDenied if the console runs with ``--as`` or ``--token-file``:
    these APIs accept neither a client certificate nor a token for Key Vault.
    """

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._token = cache(self._sign_in)

    @property
    def exists(self) -> bool:
        """Whether the pool has a gateway."""
        return self._clients.connection().gateway is not None

    def resources(self, path: str, api_version: str) -> list[Document]:
        """Return a collection below the subscription."""
        target = f"/subscriptions/{self._gateway.subscription_id}/{path}?api-version={api_version}"
        token = self._token(azure_hosts.RESOURCE_MANAGER)
        with ExitStack() as stack:
            for operation in _AUDITED_READS:
                stack.enter_context(self._clients.own_reads.in_progress(token_caller(token), operation))
            return self._list(azure_hosts.RESOURCE_MANAGER, target, "nextLink")

    def directory(self, path: str) -> list[Document]:
        """Return a collection of Graph."""
        return self._list(azure_hosts.GRAPH, f"/v1.0/{path}", "@odata.nextLink")

    def groups_of(self, object_id: str) -> list[str]:
        """Return the ids of a principal's groups, including those that it is in through other groups."""
        target = f"/v1.0/directoryObjects/{object_id}/getMemberGroups"
        with _denials():
            body = {"securityEnabledOnly": False}
            return list(self._client.call("POST", target, body, azure_hosts.GRAPH)["value"])

    @cached_property
    def _gateway(self) -> GatewayConnection:
        gateway = self._clients.connection().gateway
        if gateway is None:
            raise CloudError("this pool has no gateway")
        return gateway

    @cached_property
    def _client(self) -> CloudClient:
        return CloudClient(self._gateway, self._token, _TIMEOUT_SECONDS, is_observer=True)

    def _sign_in(self, resource: str) -> str:
        gateway = self._gateway
        self._clients.require_administrator()
        try:
            credentials = tokens.principal_credentials(self._clients.connection(), ADMINISTRATOR)
        except tokens.NoIssuer as error:
            raise CloudError(str(error)) from None
        return sign_in(gateway, credentials, resource, _TIMEOUT_SECONDS)

    def _list(self, host: str, target: str, link_field: str) -> list[Document]:
        with _denials():
            return list(islice(self._client.items(target, host, link_field), ITEMS_MAX))


@contextmanager
def _denials() -> Iterator[None]:
    try:
        yield
    except CloudError as error:
        if error.status in {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN}:
            raise PermissionDenied(str(error)) from None
        raise
