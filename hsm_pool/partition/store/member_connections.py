"""The connections to one etcd member that carry transactions and watches."""

from __future__ import annotations

import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from hsm_pool.common.grpc_connection import GrpcConnection

_CONNECT_SECONDS = 2.0
"""The limit for connecting. A connection that is too late for one call is kept for the next."""
_ATTEMPTS_MAX = 5
"""Connections that one caller may open. Another caller may take one, or the member may close it at once."""
_IDLE_MAX = 2
"""One connection for the committer thread, and one for the renewer thread."""


class MemberConnections:
    """Lends each caller a connection of its own. Thread-safe; call :meth:`close` when done.

    One short-lived thread at a time opens a connection, because the lookup of a host name has no time limit.
    """

    def __init__(self, address: str, context: ssl.SSLContext, message_bytes_max: int) -> None:
        self._address = address
        self._context = context
        self._message_bytes_max = message_bytes_max
        self._changed = threading.Condition()
        self._idle: list[GrpcConnection] = []
        self._lent: set[GrpcConnection] = set()
        self._connecting = False
        self._failures = 0
        """The number of attempts to connect that have failed."""
        self._closed = False

    def close(self) -> None:
        """Close all connections. Calls in progress fail."""
        with self._changed:
            self._closed = True
            self._close_idle()
            for connection in self._lent:
                connection.interrupt()
            self._changed.notify_all()

    def interrupt_after(self, event: threading.Event, connection: GrpcConnection) -> None:
        """Wait for an event, then make the call on a connection fail if the connection is still borrowed."""
        event.wait()
        with self._changed:
            if connection in self._lent:
                connection.interrupt()

    @contextmanager
    def borrow(self, deadline: float) -> Iterator[GrpcConnection]:
        """Lend a connection. If the block raises, it is closed, as are the idle ones, which may be dead too.

        Raises:
            OSError: No connection was available before the deadline, which is on the monotonic clock.
        """
        connection = self._take(deadline)
        completed = False
        try:
            yield connection
            completed = True
        finally:
            with self._changed:
                self._lent.remove(connection)
                if completed:
                    self._keep(connection)
                else:
                    connection.close()
                    self._close_idle()

    def _close_idle(self) -> None:
        while self._idle:
            self._idle.pop().close()

    def _take(self, deadline: float) -> GrpcConnection:
        with self._changed:
            failures, attempts = self._failures, 0
            while not self._closed:
                while self._idle:
                    connection = self._idle.pop()
                    if connection.is_ready():
                        self._lent.add(connection)
                        return connection
                    connection.close()
                if self._failures != failures or attempts == _ATTEMPTS_MAX:
                    break
                if not self._connecting:
                    self._connecting, attempts = True, attempts + 1
                    threading.Thread(target=self._connect, name="store-connect", daemon=True).start()
                if not self._changed.wait(deadline - time.monotonic()):
                    raise TimeoutError("the etcd member did not accept a connection in time")
        raise ConnectionError("the etcd member is not reachable")

    def _connect(self) -> None:
        deadline = time.monotonic() + _CONNECT_SECONDS
        try:
            connection = GrpcConnection(self._address, self._context, deadline, self._message_bytes_max)
        except (OSError, ValueError):  # ValueError: a malformed address
            connection = None
        with self._changed:
            self._connecting = False
            if connection:
                self._keep(connection)
            else:
                self._failures += 1
                self._changed.notify_all()

    def _keep(self, connection: GrpcConnection) -> None:
        """Make a connection available, or close it if it is not needed. The caller must hold the lock."""
        if self._closed or len(self._idle) >= _IDLE_MAX:
            connection.close()
        else:
            self._idle.append(connection)
        self._changed.notify_all()
