"""Keeps the cloud process's connections open between requests, without counting idle ones as requests."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from hsm_pool.common.network.connections import BoundedServer
from hsm_pool.common.network.http_requests import RequestHandler

_IDLE_SECONDS: Final = 120.0
"""Longer than Go and .NET retain an idle connection, so that closing one rarely races with a request."""


class PersistentServer(BoundedServer):
    """Limits the number and the duration of requests. A thread must hold ``turns`` while it serves one."""

    def __init__(
        self, address: tuple[str, int], handler: Any, connections_max: int, requests_max: int
    ) -> None:
        self.turns = threading.BoundedSemaphore(requests_max)
        self.running: dict[socket.socket, tuple[float, float]] = {}
        """The start and the time limit of each connection's current request."""
        self._idle: set[socket.socket] = set()
        self._is_closing = False
        super().__init__(address, handler, "cloud process", connections_max)

    @contextmanager
    def idle(self, connection: socket.socket) -> Iterator[None]:
        """Release the thread's turn while it waits, as for another request. The time limit then restarts."""
        _, seconds = self.running.pop(connection)
        timeout = connection.gettimeout()
        connection.settimeout(_IDLE_SECONDS)
        self._idle.add(connection)  # before the check, so that server_close cannot miss it
        self.turns.release()
        try:
            if self._is_closing:
                raise ConnectionAbortedError
            yield
        finally:
            self._idle.discard(connection)
            self.turns.acquire()
        connection.settimeout(timeout)
        self.running[connection] = time.monotonic(), seconds

    def service_actions(self) -> None:
        """Shut down connections that have passed their deadline; called about twice a second."""
        for connection, (began, seconds) in self.running.copy().items():
            if began + seconds <= time.monotonic():
                _shut_down(connection)

    def server_close(self) -> None:
        super().server_close()
        self._is_closing = True
        for connection in self._idle.copy():
            _shut_down(connection)


class PersistentHandler(RequestHandler):
    server: PersistentServer
    keep_alive = True

    def handle(self) -> None:
        self.close_connection = True
        self.handle_one_request()
        while not self.close_connection:
            with self.server.idle(self.connection):
                if not self.rfile.peek(1):  # type: ignore[attr-defined]
                    return
            self._reader.deadline = None  # the wait for a turn does not count against the client
            self.handle_one_request()


def _shut_down(connection: socket.socket) -> None:
    with suppress(OSError):
        # Shut down the raw socket: only the worker thread may touch the TLS state.
        socket.socket.shutdown(connection, socket.SHUT_RDWR)
