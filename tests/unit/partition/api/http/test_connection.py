"""The limits of a single connection, tested without a network."""

from __future__ import annotations

from typing import Any

import pytest

from hsm_pool import limits
from hsm_pool.partition.api.http.connection import Connection
from hsm_pool.partition.api.http.messages import HttpRequest, HttpResponse


class Wire:
    """A stub for the transport and the server of one connection."""

    def __init__(self) -> None:
        self.connections: dict[Connection, None] = {}
        self.body_bytes = 0
        self.reads = True
        self.taken: list[HttpRequest] = []
        self.written = b""

    def get_extra_info(self, _: str) -> tuple[str, int]:
        return "127.0.0.1", 1

    def pause_reading(self) -> None:
        self.reads = False

    def resume_reading(self) -> None:
        self.reads = True

    def write(self, data: bytes) -> None:
        self.written += data

    def abort(self) -> None:
        """Do nothing: asyncio reports the loss of the connection later."""

    def dispatch(self, _: Connection, request: HttpRequest) -> None:
        self.taken.append(request)


def test_pipelined_requests_are_handled_before_more_is_read() -> None:
    """G8 regression: each response resumed reading, so pipelined requests piled up in memory."""
    wire: Any = Wire()
    connection = Connection(wire)
    connection.connection_made(wire)
    ahead = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n" * 3
    for _ in range(2):
        connection.data_received(ahead)
    for served in range(1, 7):
        assert not wire.reads
        assert len(wire.taken) == served
        connection.respond(HttpResponse(200, {}))
    assert wire.reads


def connected(wire: Any) -> Connection:
    connection = Connection(wire)
    connection.connection_made(wire)
    return connection


@pytest.mark.parametrize("piece_bytes", [1, 7, 10_000])
@pytest.mark.parametrize(
    "framed",
    [b"Content-Length: 2\r\n\r\nok", b"Transfer-Encoding: chunked\r\n\r\n1\r\no\r\n1\r\nk\r\n0\r\n\r\n"],
    ids=["length", "chunked"],
)
def test_an_upgrade_offer_keeps_the_body_and_the_next_request(framed: bytes, piece_bytes: int) -> None:
    wire = Wire()
    connection = connected(wire)
    offer = b"PUT /a HTTP/1.1\r\nHost: h\r\nAuthorization: t\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n"
    data = (offer + framed) * 2 + b"GET /b HTTP/1.1\r\nHost: h\r\n\r\n"
    for start in range(0, len(data), piece_bytes):
        connection.data_received(data[start : start + piece_bytes])
    for _ in range(3):
        connection.respond(HttpResponse(200, {}))
    name, value = framed.decode().lower().partition("\r")[0].split(": ")
    put = HttpRequest(
        "PUT", "/a", {"host": "h", "authorization": "t", name: value}, b"ok", "127.0.0.1", False, {}
    )
    assert wire.taken == [put, put, HttpRequest("GET", "/b", {"host": "h"}, b"", "127.0.0.1", False, {})]


@pytest.mark.parametrize(
    ("target", "host", "path"),
    [
        ("https://kv1.vault.localhost:1/secrets/a?b=c", "kv1.vault.localhost:1", "/secrets/a?b=c"),
        ("HTTP://[::1]", "[::1]", "/"),
        ("https://h?b=https://c/d", "h", "/?b=https://c/d"),
        ("//keys/a", "header", "//keys/a"),
    ],
)
def test_an_absolute_target_replaces_the_host_header(target: str, host: str, path: str) -> None:
    wire = Wire()
    connected(wire).data_received(f"GET {target} HTTP/1.1\r\nHost: header \r\n\r\n".encode())
    assert [(request.headers["host"], request.target) for request in wire.taken] == [(host, path)]


@pytest.mark.parametrize(
    "head",
    [
        "CONNECT h:1 HTTP/1.1\r\nHost: h",
        "GET https://user@h/ HTTP/1.1\r\nHost: h",
        "GET ftp://h/ HTTP/1.1\r\nHost: h",
        "GET / HTTP/1.1\r\nHost: " + "h" * 1_000,
        "PUT / HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: h2c\r\nTransfer-Encoding: gzip",
    ],
    ids=["connect", "user", "scheme", "long-host", "upgrade-without-length"],
)
def test_an_invalid_head_is_rejected(head: str) -> None:
    wire = Wire()
    connected(wire).data_received(f"{head}\r\n\r\n".encode())
    assert (wire.taken, wire.written[:12]) == ([], b"HTTP/1.1 400")


@pytest.mark.parametrize(
    "head",
    [
        b"GET / HTTP/1.1\r\nHost: h\r\n",
        b"PUT / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n",
    ],
    ids=["headers", "trailers"],
)
@pytest.mark.parametrize("end", [b"", b"\r\n"], ids=["incomplete", "complete"])
def test_too_many_header_bytes_in_one_read_are_rejected(head: bytes, end: bytes) -> None:
    wire = Wire()
    connected(wire).data_received(head + b"a: b\r\n" * limits.REST_HEADER_BYTES_MAX + end)
    assert (wire.taken, wire.written[:12]) == ([], b"HTTP/1.1 431")


def test_each_connection_has_its_own_token_cache() -> None:
    wire = Wire()
    for connection in (connected(wire), connected(wire)):
        for _ in range(2):
            connection.data_received(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
            connection.respond(HttpResponse(200, {}))
    first, same, other, _ = (request.last_token for request in wire.taken)
    assert first is same is not other


def test_repeated_headers_are_combined() -> None:
    wire = Wire()
    codings = b"Transfer-Encoding: gzip\r\nTransfer-Encoding: chunked\r\n"
    connected(wire).data_received(b"PUT / HTTP/1.1\r\nHost: h\r\n" + codings + b"\r\n0\r\n\r\n")
    assert [request.headers["transfer-encoding"] for request in wire.taken] == ["gzip, chunked"]


def test_one_eviction_makes_room_for_many_small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    """G8: each eviction scans all connections, so it must not run again for every chunk of one read."""
    monkeypatch.setattr(limits, "REST_BODIES_BYTES_MAX", 1_000)
    wire: Any = Wire()
    old, new, evictions = connected(wire), connected(wire), []
    wire.make_room = lambda _: evictions.append(old.close())
    head = b"PUT / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n"
    old.data_received(head + b"1\r\nx\r\n" * 1_000)
    new.data_received(head + b"1\r\nx\r\n" * 500)
    assert (len(evictions), wire.body_bytes) == (1, 500)
