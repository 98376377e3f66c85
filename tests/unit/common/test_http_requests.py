"""The request handler of the cloud process, the metrics listener and the external key manager (G8)."""

from __future__ import annotations

import re
import socket
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from hsm_pool.common.network import http_requests
from hsm_pool.common.network.http_requests import RequestHandler

POST = b"POST /a HTTP/1.1\r\nHost: h\r\n"
CHUNKED = POST + b"Transfer-Encoding: chunked\r\n\r\n"
GET = b"GET /next HTTP/1.1\r\nHost: h\r\n\r\n"


class Echo(RequestHandler):
    body_bytes_max = 100
    keep_alive = True

    def allowed_methods(self) -> Sequence[str]:
        return "GET", "HEAD", "POST"

    def serve(self, body: bytes) -> None:
        self.respond(200, b"<%b %b>" % (self.path.encode(), body), [])


def exchange(data: bytes) -> bytes:
    """Return all that the handler sends in response to ``data``."""
    client, server = socket.socketpair()
    with client, server:
        client.sendall(data)
        client.shutdown(socket.SHUT_WR)
        unused: Any = None
        Echo(server, ("127.0.0.1", 1), unused)
        server.shutdown(socket.SHUT_WR)
        return client.makefile("rb").read()


def test_a_client_that_is_still_sending_gets_the_413() -> None:
    client, server = socket.socketpair()

    def serve() -> None:
        with server:
            Echo(server, ("127.0.0.1", 1), None)

    with ThreadPoolExecutor(1) as threads, client:
        threads.submit(serve)
        client.sendall(POST + b"Content-Length: 5000000\r\n\r\n" + bytes(5_000_000))
        assert client.recv(100).startswith(b"HTTP/1.1 413")


def test_small_writes_are_not_delayed() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as server,
    ):
        client.shutdown(socket.SHUT_WR)
        Echo(server, ("127.0.0.1", 1), None)
        assert server.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


@pytest.mark.parametrize(
    ("data", "echoed"),
    [
        (POST + b"Content-Length: 2\r\n\r\nok", b"/a ok"),
        (POST + b"Connection: Upgrade\r\nUpgrade: h2c\r\nContent-Length: 2\r\n\r\nok", b"/a ok"),
        (CHUNKED + b"1;name=value\r\no\r\n2\r\n\nk\r\n0\r\nTrailer: x\r\n\r\n", b"/a o\nk"),
        (CHUNKED + b"1\r\nx\r\n" * 100 + b"0\r\n\r\n", b"/a " + b"x" * 100),
        (b"GET https://h:1/a?b=c HTTP/1.1\r\nHost: h\r\n\r\n", b"/a?b=c "),
    ],
    ids=["length", "upgrade", "chunked", "small-chunks", "absolute"],
)
def test_a_request_is_read_exactly_to_its_end(data: bytes, echoed: bytes) -> None:
    assert re.findall(rb"<([^>]*)>", exchange(data + GET)) == [echoed, b"/next "]


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (POST + b"Content-Length: 101\r\n\r\n", 413),
        (POST + b"Content-Length: 99\r\n\r\n", 400),
        (POST + b"Content-Length: -1\r\n\r\n", 400),
        (POST + b"Content-Length: \xb2\r\n\r\n", 400),
        (POST + b"Content-Length: " + b"9" * 5_000 + b"\r\n\r\n", 400),
        (POST + b"Content-Length: 0\r\nContent-Length: 1\r\n\r\n", 400),
        (POST + b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400),
        (POST + b"Transfer-Encoding: gzip\r\n\r\n", 400),
        (CHUNKED + b"zz\r\n", 400),
        (CHUNKED + b"60\r\nshort", 400),
        (CHUNKED + b"65\r\n" + b"x" * 101 + b"\r\n0\r\n\r\n", 413),
        (CHUNKED + b"0\r\n" + b"Trailer: x\r\n" * 100 + b"\r\n", 413),
        (POST + (b"X: " + b"x" * 1_000 + b"\r\n") * 40 + b"\r\n", 431),
        (POST + b"X: x\r\n" * 200 + b"\r\n", 431),
        (b"GET /" + b"x" * 40_000 + b" HTTP/1.1\r\n\r\n", 431),
        (b"GET https://user@h/ HTTP/1.1\r\n\r\n", 400),
    ],
    ids=lambda value: value if isinstance(value, int) else "",
)
def test_a_malformed_or_oversized_request_ends_the_connection(data: bytes, status: int) -> None:
    assert re.findall(rb"HTTP/1.1 (\d+)", exchange(data + GET)) == [b"%d" % status]


def test_a_request_sent_slowly_runs_out_of_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """The metrics listener has one thread, which a client that trickles data must not occupy."""
    clock = iter(range(0, 10_000, 6))
    fake = type("Time", (), {"monotonic": staticmethod(lambda: next(clock))})
    data = POST + b"X: " + b"x" * 30_000 + b"\r\n\r\n"
    monkeypatch.setattr(socket.socket, "recv_into", _small_read)
    monkeypatch.setattr(http_requests, "time", fake)
    assert exchange(data) == b""
    monkeypatch.setattr(http_requests, "time", time)
    assert exchange(data).startswith(b"HTTP/1.1 200")


def _small_read(connection: socket.socket, buffer: Any) -> int:
    data = connection.recv(min(len(buffer), 1_000))
    buffer[: len(data)] = data
    return len(data)
