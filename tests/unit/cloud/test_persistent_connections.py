"""Connections to the cloud process stay open, within its limits."""

import http.client
import threading
import time
from contextlib import ExitStack, closing, suppress
from unittest.mock import Mock

import pytest

from hsm_pool.cloud.messages import Response
from hsm_pool.cloud.process import persistent_connections
from hsm_pool.cloud.process.api import CloudHandler
from tests.support.running_pool import until


class Server(persistent_connections.PersistentServer):
    tls = True

    def finish_request(self, request, address):
        with self.turns, suppress(OSError):
            self.running[request] = time.monotonic(), 600
            api = Mock(handle=Mock(return_value=Response(200, {})))
            CloudHandler(api, request, address, self, tls=self.tls, network_claims={})


@pytest.fixture
def server():
    with Server(("127.0.0.1", 0), None, connections_max=2, requests_max=1) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.fixture
def connect(server):
    """Return a function that opens a connection and completes one request on it."""
    with ExitStack() as stack:
        yield lambda: get(
            stack.enter_context(closing(http.client.HTTPConnection(*server.server_address, 30)))
        )


def get(connection):
    connection.request("GET", "/")
    assert connection.getresponse().read() == b"{}"
    return connection


@pytest.mark.slow
def test_an_idle_connection_holds_no_turn_and_is_replaced_at_the_limit(connect):
    first = connect()
    opened = first.sock
    assert get(first).sock is opened
    connect()
    connect()
    assert opened.recv(1) == b""


def test_an_idle_connection_times_out(connect, monkeypatch):
    monkeypatch.setattr(persistent_connections, "_IDLE_SECONDS", 0.01)
    assert connect().sock.recv(1) == b""


def test_a_later_request_has_a_time_limit(server, connect, monkeypatch):
    connection = connect()
    until(lambda: not server.running, 30, "an idle connection")
    connection.send(b"GET / HTTP/1.1\r\n")
    until(lambda: server.running, 30, "the second request")
    monkeypatch.setattr(persistent_connections, "time", Mock(monotonic=lambda: time.monotonic() + 600))
    assert connection.sock.recv(1) == b""


def test_a_stop_closes_idle_connections(server, connect):
    connection = connect()
    server.shutdown()
    server.server_close()
    assert connection.sock.recv(1) == b""


def test_plain_http_gets_one_request(server, connect):
    server.tls = False
    assert connect().sock is None
