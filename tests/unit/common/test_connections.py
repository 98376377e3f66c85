"""G8: a full listener closes idle connections, and never one whose request is in progress."""

from __future__ import annotations

import socket
import threading
from contextlib import ExitStack
from socketserver import BaseRequestHandler

import pytest

from hsm_pool import limits
from hsm_pool.common.network.connections import BoundedServer, is_idle
from tests.support.running_pool import until


class Echo(BaseRequestHandler):
    def handle(self):
        while data := self.request.recv(1):
            self.request.sendall(data)


@pytest.fixture
def stack(monkeypatch):
    monkeypatch.setattr(limits, "CONNECTION_IDLE_SECONDS", 0.2)
    with ExitStack() as resources:
        yield resources


def test_leaked_connections_make_room_and_the_listener_is_named(stack, capsys):
    server = stack.enter_context(BoundedServer(("127.0.0.1", 0), Echo, "echo", 3))
    threading.Thread(target=server.serve_forever, args=(0.01,)).start()
    stack.callback(server.shutdown)
    clients = []
    for _ in range(6):
        clients.append(stack.enter_context(socket.create_connection(server.server_address, 60)))
        clients[-1].sendall(b"a")
        assert clients[-1].recv(1) == b"a"
    assert [client.recv(1) for client in clients[:3]] == [b""] * 3
    assert capsys.readouterr().err.count('"listener": "echo"') == 1


def test_connection_that_awaits_a_response_is_not_idle(stack):
    listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    client = stack.enter_context(socket.create_connection(listener.getsockname(), 60))
    accepted = stack.enter_context(listener.accept()[0])
    until(lambda: is_idle(accepted), 10, "idleness without a request")
    client.sendall(b"?")
    accepted.recv(1)
    assert not is_idle(accepted)
    accepted.sendall(b"!")
    until(lambda: is_idle(accepted), 10, "idleness after the response")
