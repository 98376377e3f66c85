"""Forwards Resource Manager requests to the first pool, the one that ``mhsm up`` started.

That pool stores the vaults and role assignments, and authorizes the caller.
"""

from __future__ import annotations

import http.client
import json
import ssl
from dataclasses import replace
from typing import Any, Final
from urllib.parse import urlsplit

from hsm_pool import limits
from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.common import azure_hosts

_REQUEST_HEADERS: Final = ("authorization", "content-type", "x-ms-client-request-id")
_RESPONSE_HEADERS: Final = ("Allow", "Location", "Retry-After", "WWW-Authenticate", "x-ms-request-id")
_RESPONSE_BYTES_MAX: Final = 64 * 1024 * 1024
API_VERSION: Final = "2023-07-01"
"""The api-version of the requests that Resource Manager itself sends."""


class FirstPool:
    """A REST client for the pool that ``mhsm up`` started, which stores all vaults. Thread-safe."""

    def __init__(self, url: str, ca_file: str) -> None:
        self._authority = urlsplit(url).netloc
        self._context = ssl.create_default_context(cafile=ca_file)

    def forward(self, request: Request) -> Response:
        """Send a request once, with the caller's token, and return the response.

        Raises:
            ApiError: The pool does not respond.
        """
        headers = {name: request.headers[name] for name in _REQUEST_HEADERS if name in request.headers}
        headers["host"] = azure_hosts.RESOURCE_MANAGER
        method = "GET" if request.method == "HEAD" else request.method
        connection = http.client.HTTPSConnection(
            self._authority, timeout=limits.RESOURCE_MANAGER_SECONDS, context=self._context
        )
        try:
            connection.request(method, request.target, request.body, headers)
            response = connection.getresponse()
            body = response.read(_RESPONSE_BYTES_MAX)
            forwarded = {name: value for name in _RESPONSE_HEADERS if (value := response.getheader(name))}
            return Response(response.status, json.loads(body) if body else None, forwarded)
        except (http.client.InvalidURL, UnicodeError):
            raise ApiError(400, "InvalidRequestUri", "The URL has characters that must be encoded.") from None
        except (OSError, ValueError, http.client.HTTPException):
            message = "The pool that stores vaults did not respond. The request may have been applied."
            raise ApiError(503, "ServiceUnavailable", message, {"Retry-After": "1"}) from None
        finally:
            connection.close()

    def call(self, caller: Request, method: str, path: str) -> Response:
        """Send a request without a body to the pool, using the token of the incoming request ``caller``.

        Raises:
            ApiError: The pool returns an error.
        """
        target = f"{path}?api-version={API_VERSION}"
        response = self.forward(replace(caller, method=method, target=target, body=b""))
        if response.status >= http.client.BAD_REQUEST:
            error = (response.value or {}).get("error", {})
            raise ApiError(response.status, error.get("code", ""), error.get("message", ""), response.headers)
        return response

    def vaults(self, caller: Request, scope: str) -> list[dict[str, Any]]:
        """Return the vaults in a subscription or resource group that the caller may see.

        Raises:
            ApiError: The pool cannot list its vaults, for example because it is locked.
        """
        try:
            response = self.call(caller, "GET", f"{scope}/providers/Microsoft.KeyVault/vaults")
        except ApiError as error:
            if error.code in {"NotActivated", "AccessDenied"}:
                return []
            raise
        return list((response.value or {})["value"])
