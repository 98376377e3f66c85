"""A plain HTTPS client for a real pool's REST API, and the request bodies that Azure's clients send."""

from __future__ import annotations

import atexit
import base64
import contextlib
import copy
import hashlib
import http
import http.client
import json
import select
import ssl
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from hsm_pool.client import tokens
from tests.support.ceremony_scripts import restore_blob
from tests.support.openapi_validation import check_response
from tests.support.retries import report_retry
from tests.support.role_tables import GUIDS
from tests.support.running_pool import RunningPool, TestOfficer, until

DOWNLOAD = "/securitydomain/download"
UPLOAD = "/securitydomain/upload"
IN_PROGRESS = "InProgress"
SUCCESS = "Success"
_SECONDS = 60.0
_REUSE_SECONDS = 30.0
"""Well below the server's idle timeout, so that it does not close a connection that is about to be used."""
_idle: dict[tuple[int, str], tuple[float, http.client.HTTPSConnection]] = {}
"""At most one idle connection per port and CA file, with the time of its last use."""


@dataclass(frozen=True, slots=True)
class Reply:
    """A response; ``value`` is its JSON body."""

    status: int
    headers: dict[str, str]
    value: Any

    @property
    def code(self) -> str:
        """The error code, or "" if the response is not an error."""
        return str(self.value.get("error", {}).get("code", ""))

    @property
    def after_empty_page(self) -> str:
        """The path and query of the next page if this one is empty, as a vault's first page is; else ""."""
        if not isinstance(self.value, dict) or self.value.get("value") != []:
            return ""
        return "".join(f"/{rest}" for rest in (self.value.get("nextLink") or "").split("/", 3)[3:])


def read_reply(response: http.client.HTTPResponse) -> Reply:
    content = response.read()
    headers = {name.lower(): value for name, value in response.getheaders()}
    return Reply(response.status, headers, json.loads(content) if content else None)


def send(
    port: int,
    ca_file: str,
    method: str,
    path: str,
    body: bytes | None = None,
    headers: dict[str, str] | None = None,
    *,
    reuse: bool = False,
) -> Reply:
    """Send one request to localhost; the response's header names are in lower case.

    With ``reuse``, requests share a connection, because a TLS handshake takes ten times as long as a request.
    """
    connection = _take_idle(port, ca_file) if reuse else None
    if connection is None:
        context = ssl.create_default_context(cafile=ca_file)
        connection = http.client.HTTPSConnection("localhost", port, timeout=_SECONDS, context=context)
    pooled = False
    try:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        reply = read_reply(response)
        if reuse and not response.will_close:
            entry = time.monotonic(), connection
            pooled = _idle.setdefault((port, ca_file), entry) is entry
        return reply
    finally:
        if not pooled:
            connection.close()


def _take_idle(port: int, ca_file: str) -> http.client.HTTPSConnection | None:
    """Return the idle connection to a port, unless its server has closed it. Thread-safe."""
    _close_idle(_REUSE_SECONDS)
    _, connection = _idle.pop((port, ca_file), (0.0, None))
    if connection is None:
        return None
    closed = select.poll()
    closed.register(connection.sock, select.POLLIN)
    if closed.poll(0):
        connection.close()
        return None
    return connection


@atexit.register
def _close_idle(seconds: float = 0.0) -> None:
    for key, (used_at, _) in _idle.copy().items():
        if time.monotonic() - used_at >= seconds and (entry := _idle.pop(key, None)):
            entry[1].close()


def token_of(pool: RunningPool, name: str) -> dict[str, Any]:
    """Return a token from the development issuer once it responds; "mhsm up" does not wait for it."""

    def token() -> dict[str, Any] | None:
        with contextlib.suppress(tokens.NoIssuer):
            return tokens.development_token(pool.connection, name)
        return None

    return until(token, _SECONDS, "a token of the development issuer")


class RestClient:
    """Calls one partition with a token from the development issuer."""

    def __init__(self, pool: RunningPool, partition: int = 0, name: str = "administrator") -> None:
        self._pool, self._ca_file = pool, pool.connection.client_ca_file
        issued = token_of(pool, name)
        self._token, self.principal = issued["access_token"], issued["oid"]
        self.partition = partition

    @property
    def port(self) -> int:
        """Port of the partition's REST endpoint."""
        endpoint = self._pool.connection.partitions[self.partition].rest_endpoint
        assert endpoint
        return int(endpoint.rpartition(":")[2])

    @property
    def authorization(self) -> dict[str, str]:
        """The Authorization header."""
        return {"Authorization": f"Bearer {self._token}"}

    def at(self, partition: int) -> RestClient:
        """Return the same caller at another partition."""
        other = copy.copy(self)
        other.partition = partition
        return other

    def call(
        self, method: str, path: str, body: Any = None, *, version: str = "7.5", **headers: str
    ) -> Reply:
        """Send a request with the token; retry it after a 503, and report that. Skip an empty page."""

        def attempt() -> Reply | None:
            reply = self.call_once(method, path, body, version=version, **headers)
            if reply.status != http.HTTPStatus.SERVICE_UNAVAILABLE:
                return reply
            report_retry(f"REST {method} after 503")
            return None

        reply = until(attempt, _SECONDS, f"a response to {method} {path}")
        link = reply.after_empty_page
        return self.call("GET", link, version="", **headers) if link else reply

    def call_once(
        self, method: str, path: str, body: Any = None, *, version: str = "7.5", **headers: str
    ) -> Reply:
        """Send one request with the token; a body that is not bytes is sent as JSON.

        The response is validated against the OpenAPI document.
        """
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        query = f"{'&' if '?' in path else '?'}api-version={version}" if version else ""
        given = {**self.authorization, **({"Content-Type": "application/json"} if data else {}), **headers}
        reply = send(self.port, self._ca_file, method, path + query, data, given, reuse=True)
        if "Host" not in headers:  # the document describes only some of a vault's routes
            check_response(method, path, reply.status, reply.value)
        return reply

    def follow(self, reply: Reply) -> Reply:
        """Poll a response's azure-asyncoperation URL at this partition."""
        url = reply.headers["azure-asyncoperation"]
        path = "/" + url.split("/", 3)[3]
        return self.call("GET", path, version="")


def read_error_response(connection: ssl.SSLSocket) -> bytes:
    """Return the headers and body of an error response; b"" if the server closed before it was read.

    The server keeps reading for a while, for clients that are still sending.
    """
    response = b""
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        while not response.endswith(b"}}") and (chunk := connection.recv(65536)):
            response += chunk
    return response


def download_body(officers: Sequence[TestOfficer], required: int) -> dict[str, Any]:
    """Return the body of a download request as az builds it, with only the fields that matter here."""
    entries = []
    for officer in officers:
        der = officer.certificate_der
        thumbprint = base64.urlsafe_b64encode(hashlib.sha256(der).digest()).rstrip(b"=").decode()
        entries.append(
            {
                "kty": "RSA",
                "x5c": [base64.b64encode(der).decode()],
                "x5t#S256": thumbprint,
                "alg": "RSA-OAEP-256",
            }
        )
    return {"certificates": entries, "required": required}


def upload_body(key: Reply, azure_file: str, officers: Sequence[TestOfficer]) -> dict[str, str]:
    """Return the body of an upload for the transfer key of a reply."""
    return {"value": restore_blob(azure_file.encode(), officers, key.value["transfer_key"]).decode()}


def allow_ekm(pool: RunningPool, name: str = "development") -> None:
    """Give a principal the role that external key managers need."""
    with pool.client("administrator") as administrator:
        administrator.create_role_assignment(token_of(pool, name)["oid"], GUIDS["EKM Administrator"], "/")
