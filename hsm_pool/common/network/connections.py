"""Frees a slot at a full listener, so that leaked connections do not lock out others (guarantee G8)."""

from __future__ import annotations

import socket
import struct
import threading
import time
from contextlib import suppress
from socketserver import ThreadingTCPServer
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.common import logs

_TCP_INFO: Final = struct.Struct("44xI4xI")
"""tcpi_last_data_sent and tcpi_last_data_recv of Linux's struct tcp_info."""
_WARNING_SECONDS: Final = 60.0

_log = logs.ProblemLogger()


def is_idle(connection: socket.socket) -> bool:
    """Return whether an accepted TCP connection has been silent for a while, and awaits no response.

    The kernel keeps these times, so they cost nothing per request.
    """
    try:
        info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    except OSError:
        return False
    since_sent_ms, since_received_ms = _TCP_INFO.unpack(info)
    return bool(1000 * limits.CONNECTION_IDLE_SECONDS <= since_sent_ms <= since_received_ms)


class LimitWarning:
    """Logs that a listener is full, at most once a minute."""

    def __init__(self, listener: str) -> None:
        self._listener = listener
        self._silent_until = 0.0

    def log(self, limit: int, **fields: object) -> None:
        now = time.monotonic()
        if now >= self._silent_until:
            self._silent_until = now + _WARNING_SECONDS
            _log.warning(
                "too many connections; a client may be leaking them",
                listener=self._listener,
                limit=limit,
                **fields,
            )


class BoundedServer(ThreadingTCPServer):
    """A server with a thread for each connection. At ``limit``, a new one replaces the oldest idle one.

    Each connection takes two descriptors.
    """

    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = socket.SOMAXCONN

    def __init__(self, address: tuple[str, int], handler: Any, name: str, limit: int) -> None:
        self._limit = limit
        self._warning = LimitWarning(name)
        self._released = threading.Condition()
        self._duplicates: dict[socket.socket, socket.socket] = {}
        """A second descriptor for each connection, oldest first, because TLS detaches the accepted socket."""
        super().__init__(address, handler)

    def verify_request(self, request: Any, _client_address: Any) -> bool:
        """Take a slot for a new connection. Return False if none becomes free or idle soon."""
        with self._released:
            if not self._released.wait_for(self._make_room, 1.1 * limits.CONNECTION_IDLE_SECONDS):
                return False
            try:
                self._duplicates[request] = socket.fromfd(request.fileno(), request.family, request.type)
            except OSError:
                return False
            return True

    def shutdown_request(self, request: Any) -> None:
        with self._released:
            if duplicate := self._duplicates.pop(request, None):
                duplicate.close()
                self._released.notify()
        super().shutdown_request(request)

    def _make_room(self) -> bool:
        if len(self._duplicates) < self._limit:
            return True
        self._warning.log(self._limit)
        for connection, duplicate in self._duplicates.items():
            if is_idle(duplicate):
                with self._duplicates.pop(connection), suppress(OSError):
                    duplicate.shutdown(socket.SHUT_RDWR)
                return True
        return False
