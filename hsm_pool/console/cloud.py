"""Reads Resource Manager and Graph through the pool's gateway, as Azure's clients do."""

from __future__ import annotations

import http.client
import json
import ssl
from contextlib import ExitStack, closing
from functools import cached_property
from typing import Any, Final
from urllib.parse import urlencode, urlsplit

from hsm_pool.cli.common.input_files import read_token
from hsm_pool.client import tokens
from hsm_pool.client.connection import GatewayConnection
from hsm_pool.common import azure_hosts
from hsm_pool.console.clients import ADMINISTRATOR, Clients, token_caller
from hsm_pool.errors import PermissionDenied
from hsm_pool.limits import TOKEN_BYTES_MAX

ITEMS_MAX: Final = 2_000
"""The number of items that the console reads from one list."""
_SECONDS: Final = 10.0
_RESPONSE_BYTES_MAX: Final = 16 * 1024 * 1024
_AUDITED_READS: Final = ("ListVaults", "ListRoleDefinitions")
"""The pool's operations that the console's requests to Resource Manager cause."""

Document = dict[str, Any]


class CloudError(OSError):
    """Resource Manager or Graph is not available, or rejected a request."""


class Cloud:
    """A read-only client for one page. It signs in when it is first used.

    Each method raises CloudError, or PermissionDenied if the console runs with ``--as``: a client certificate
    cannot sign in to these APIs.
    """

    def __init__(self, clients: Clients) -> None:
        self._clients = clients

    @property
    def exists(self) -> bool:
        """Whether the pool has a gateway."""
        return self._clients.connection().gateway is not None

    def resources(self, path: str, api_version: str) -> list[Document]:
        """Return a collection below the subscription."""
        target = f"/subscriptions/{self._gateway.subscription_id}/{path}?api-version={api_version}"
        token = self._token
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
        return list(self._call(azure_hosts.GRAPH, target, '{"securityEnabledOnly": false}')["value"])

    @cached_property
    def _gateway(self) -> GatewayConnection:
        gateway = self._clients.connection().gateway
        if gateway is None:
            raise CloudError("this pool has no gateway")
        return gateway

    @cached_property
    def _context(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self._gateway.ca_file)

    @cached_property
    def _token(self) -> str:
        tenant_id = self._gateway.tenant_id
        if self._clients.token_file:
            return read_token(self._clients.token_file, TOKEN_BYTES_MAX)
        self._clients.require_administrator()
        try:
            credentials = tokens.principal_credentials(self._clients.connection(), ADMINISTRATOR)
        except tokens.NoIssuer as error:
            raise CloudError(str(error)) from None
        form = {name: credentials[name] for name in ("client_id", "client_secret")}
        form |= {
            "grant_type": "client_credentials",
            "scope": f"https://{azure_hosts.RESOURCE_MANAGER}/.default",
        }
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        response = self._send(azure_hosts.LOGIN, f"/{tenant_id}/oauth2/v2.0/token", urlencode(form), headers)
        return str(response["access_token"])

    def _list(self, host: str, target: str, link_field: str) -> list[Document]:
        items: list[Document] = []
        for _ in range(ITEMS_MAX):
            page = self._call(host, target)
            items += page["value"]
            if not page.get(link_field) or len(items) >= ITEMS_MAX:
                break
            link = urlsplit(page[link_field])
            target = f"{link.path}?{link.query}"
        return items[:ITEMS_MAX]

    def _call(self, host: str, target: str, body: str | None = None) -> Document:
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        return self._send(host, target, body, headers)

    def _send(self, host: str, target: str, body: str | None, headers: dict[str, str]) -> Document:
        proxy = urlsplit(self._gateway.proxy_url).netloc
        with closing(
            http.client.HTTPSConnection(proxy, timeout=_SECONDS, context=self._context)
        ) as connection:
            connection.set_tunnel(host, 443)
            try:
                connection.request("GET" if body is None else "POST", target, body, headers)
                response = connection.getresponse()
                value: Document = json.loads(response.read(_RESPONSE_BYTES_MAX))
            except (OSError, ValueError, http.client.HTTPException):
                raise CloudError(f"{host} did not respond through the pool's gateway") from None
        if response.status == http.client.OK:
            return value
        error = value.get("error")
        message = error["message"] if isinstance(error, dict) else f"{host} returned HTTP {response.status}"
        if response.status in {http.client.UNAUTHORIZED, http.client.FORBIDDEN}:
            raise PermissionDenied(message)
        raise CloudError(message)
