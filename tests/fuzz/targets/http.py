"""HTTP/1.1 from bytes to a route: the connection's parser, request targets, Host and the router."""

from __future__ import annotations

import contextlib
from collections import deque
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock

from hsm_pool.common.network.router import NoSuchMethod, NoSuchPath, Router
from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.http.connection import Connection
from hsm_pool.partition.api.http.messages import HttpRequest, HttpResponse
from hsm_pool.partition.api.rest.call import RestCall
from hsm_pool.partition.api.rest.challenge import Challenge
from hsm_pool.partition.api.rest.server import all_routes, all_vault_routes
from hsm_pool.partition.api.rest.vault_hosts import vault_of
from tests.fuzz.target import Parser, Target

# No route is called, so the routes need no services.
_ROUTER, _VAULT_ROUTER = Router(all_routes(MagicMock())), Router(all_vault_routes(MagicMock()))
_CHALLENGE = Challenge("https://localhost/adfs", "audience", any_resource=True)
_GET = (
    b"GET /keys/k%2D1//versions/?api-version=7.5&maxresults=5&$skiptoken=YQ HTTP/1.1\r\n"
    b"Host: kv1.vault.localhost:8443\r\nAuthorization: Bearer token\r\n\r\n"
)
_POST = b"POST /keys/k/create?api-version=7.5 HTTP/1.1\r\nHost: localhost\r\n"
_REQUESTS = [
    _GET,
    _GET + _POST + b"Expect: 100-continue\r\nContent-Length: 2\r\n\r\n{}",
    _POST + b"Transfer-Encoding: chunked\r\n\r\n1;a=b\r\n{\r\n1\r\n}\r\n0\r\nTrailer: c\r\n\r\n",
    _POST + b"Connection: Upgrade\r\nUpgrade: h2c\r\nContent-Length: 2\r\n\r\n{}",
    b"HEAD /keys HTTP/1.0\r\n\r\n",
]


class _Wire:
    """The transport and the listener of one connection."""

    def __init__(self) -> None:
        self.connections: dict[Connection, None] = {}
        self.body_bytes = 0
        self.requests: deque[HttpRequest] = deque()

    def get_extra_info(self, _: str) -> tuple[str, int]:
        return "127.0.0.1", 1

    def dispatch(self, _: Connection, request: HttpRequest) -> None:
        self.requests.append(request)

    def write(self, _: bytes) -> None:
        pass

    def _ignore(self) -> None:
        pass

    pause_reading = resume_reading = close = abort = _ignore


def _respond(request: HttpRequest) -> HttpResponse:
    """Do with a request what precedes its route, and put what derives from it into response headers."""
    host = request.headers.get("host", "")
    headers = {"WWW-Authenticate": _CHALLENGE(host)}
    with contextlib.suppress(InvalidField, NoSuchPath, NoSuchMethod):
        _, names = (_VAULT_ROUTER if vault_of(host) else _ROUTER).find(request.method, request.parts)
        call = RestCall(request, SimpleNamespace(vault=vault_of(host)), names)  # type: ignore[arg-type]
        headers["Location"] = call.url("/keys", maxresults=call.page_size())
        call.position()
        call.page("/keys", [], "last")
        call.body()
    return HttpResponse(200, headers)


def _serve(data: bytes, read_bytes: int) -> None:
    wire: Any = _Wire()
    connection = Connection(wire)
    connection.connection_made(wire)
    for start in range(0, len(data), read_bytes):
        connection.data_received(data[start : start + read_bytes])
        while wire.requests:
            connection.respond(_respond(wire.requests.popleft()))
    connection.connection_lost(None)
    assert (wire.body_bytes, wire.connections) == (0, {}), "the connection is still accounted for"


TARGET = Target(
    "HTTP connections, request targets and routing",
    [
        Parser("one read", lambda data: _serve(data, len(data) + 1), (), lambda: _REQUESTS),
        Parser("small reads", lambda data: _serve(data, 7), (), lambda: _REQUESTS),
    ],
)
