"""The client of ``common.azure.diagnostic_feed``. Each partition has its own log, so each is asked."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final
from urllib.parse import urlencode

from hsm_pool.cloud.diagnostics.records import Resource
from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError, Request
from hsm_pool.cloud.resource_manager import first_pool
from hsm_pool.cloud.routing.routes import Routes
from hsm_pool.common.azure import azure_hosts, diagnostic_feed

_TIMEOUT_SECONDS: Final = 5.0
_TOKEN_REUSE_SECONDS: Final = 60.0


class Feed:
    """Connects only to the partitions' ports on the loopback address. Not thread-safe.

    Args:
        read_routes: Returns the routing table.
        ca_file: The certificate of the CA that signs the pools' certificates for Azure's host names.
        token: Issues an access token of ``diagnostic_feed.READER``.
    """

    def __init__(self, read_routes: Callable[[], Routes], ca_file: str, token: Callable[[], str]) -> None:
        self._read_routes, self._ca_file, self._issue_token = read_routes, ca_file, token
        self._token, self._renew_at = "", 0.0
        self._connections = first_pool.Connections()

    def partitions(self, resource: Resource) -> Sequence[tuple[str, int]]:
        """Return the host name and port of each partition that serves a resource, primary first.

        Raises:
            ApiError: Its pool is not running.
        """
        routes = self._read_routes()
        name = (routes.first_pool.name if resource.vault else resource.name).lower()
        route = routes.hsms.get(name)
        if route is None or not route.partitions:
            raise ApiError(503, "ServiceUnavailable", f"The Managed HSM {name} is not running.")
        partitions = route.partitions
        for extension in route.regions[1:]:
            if not resource.vault and extension.provisioning_state in {"Succeeded", "Deleting"}:
                partitions += extension.partitions
        return [(f"{name}.{azure_hosts.HSM_DOMAIN}", ports.rest) for ports in partitions]

    def read(self, partition: tuple[str, int], vault: str, since: str, cursor: str) -> Document:
        """Return the next page, or raise ApiError."""
        if time.time() >= self._renew_at:
            self._token, self._renew_at = self._issue_token(), time.time() + _TOKEN_REUSE_SECONDS
        query = urlencode({"vault": vault, "since": since, "cursor": cursor})
        request = Request(
            "GET", f"{diagnostic_feed.PATH}?{query}", {"authorization": f"Bearer {self._token}"}
        )
        connect = partial(first_pool.LoopbackConnection, *partition, self._ca_file, _TIMEOUT_SECONDS)
        return first_pool.send(request, self._connections.get(partition, connect), keep_open=True).result()

    def disconnect(self) -> None:
        """Close the connections, which :meth:`read` keeps open for the next setting."""
        self._connections.close()
