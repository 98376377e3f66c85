"""Asks the cloud process whether a host is an endpoint of a simulated storage account.

Real accounts share the domain, and an account must be reachable as soon as it is created, so the routing
table cannot answer this.
"""

from __future__ import annotations

import re
import socket
from typing import Final

from hsm_pool import limits
from hsm_pool.cloud.routing import routes
from hsm_pool.data_directory.cloud_settings import BLOB_DOMAIN, LOOPBACK, PROBE_DOMAINS

PATH: Final = "/blob-endpoints/"
"""Followed by an account's name. The response to GET is ``{"port": PORT}``, or a 404."""
_NAME: Final = re.compile(r"[a-z0-9]{3,24}")
_PORT: Final = re.compile(rb'\r\n\r\n\{"port": ([0-9]{1,5})\}')
_RESPONSE_BYTES_MAX: Final = 4096
_HTTPS_PORT: Final = 443


def account_name(host: str) -> str:
    """Return the storage account that a normalized host name could belong to, or ""."""
    name, _, domain = host.partition(".")
    is_storage = domain == BLOB_DOMAIN or domain in PROBE_DOMAINS
    return name if is_storage and _NAME.fullmatch(name) and host != routes.AZ_UPDATE_HOST else ""


def target(table: routes.Routes, host: str, port: int = _HTTPS_PORT) -> tuple[str, int] | None:
    """Return the address that serves a normalized host name, or None if it is not a simulated account's.

    Raises:
        routes.Rejected: The account is simulated, but the port is not served.
        OSError: The cloud process does not respond.
    """
    if not (name := account_name(host)):
        return None
    with socket.create_connection((LOOPBACK, table.api_port), limits.BLOB_LOOKUP_SECONDS) as cloud:
        cloud.sendall(f"GET {PATH}{name} HTTP/1.1\r\nHost: {LOOPBACK}\r\nConnection: close\r\n\r\n".encode())
        with cloud.makefile("rb") as stream:
            response = stream.read(_RESPONSE_BYTES_MAX)
    if match := _PORT.search(response):
        if port != _HTTPS_PORT:
            raise routes.Rejected(f"Azure's host names are served on port {_HTTPS_PORT} only")
        return LOOPBACK, int(match[1])
    if not response.startswith(b"HTTP/1.1 4"):  # a failure must not send a simulated account's data to Azure
        raise ConnectionError(0, "the pool cannot look up storage accounts")
    return None
