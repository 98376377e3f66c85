"""Accepts connections on a REST or payment port, and limits the TLS handshakes in progress.

On a port or DNS name that all partitions share, a partition accepts connections only while it can serve.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from hsm_pool import limits
from hsm_pool.common.network.connections import LimitWarning
from hsm_pool.partition.api.connection_budget import connection_budget

_ACCEPT_BATCH_MAX: Final = 16


def bind(endpoint: str, *, shared: bool = False) -> socket.socket:
    """Return a socket that is bound to host:port, but does not listen yet."""
    host, _, port = endpoint.rpartition(":")
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, shared)
        listener.bind((host, int(port)))
        return socket.socket(fileno=listener.detach())


class SharedListener:
    """This partition's listener on one port. All methods run on the event loop thread.

    ``listener`` is bound, but may not be listening yet. A ``context`` of None means plain TCP.
    ``connection`` raises ConnectionRefusedError if the server is full.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        listener: socket.socket,
        context: ssl.SSLContext | None,
        connection: Callable[[], asyncio.Protocol],
        should_accept: Callable[[], bool] = lambda: True,
    ) -> None:
        self._loop, self._listener, self._context = loop, listener, context
        self._connection, self._should_accept = connection, should_accept
        self._accepting = False
        """Whether this process is accepting connections on the socket."""
        self._handshakes: dict[asyncio.Task[None], float] = {}
        """When each handshake in progress began."""
        self._handshakes_max = connection_budget().handshakes
        self._warning = LimitWarning(f"TLS handshakes on port {listener.getsockname()[1]}")
        listener.setblocking(False)

    def refresh(self) -> None:
        """Start or stop listening, according to whether this partition should accept connections.

        The socket's actual state may differ from the state that this object last set, because the supervisor
        process creates the socket and keeps it open across partition restarts. For example, the socket may
        still be listening from before a restart, with clients queued on it. Or the supervisor may have shut
        the socket down, because this partition was not accepting the queued clients.
        """
        if len(self._handshakes) >= self._handshakes_max:
            self._cancel_slow_handshakes()
        if not self._should_accept():
            if self._accepting:
                self.end()
            return
        if self._accepting and self._listener.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            return
        self._listener.listen(limits.REST_CONNECTIONS_MAX)
        self._loop.add_reader(self._listener, self._accept)
        self._accepting = True

    def end(self) -> None:
        """Stop listening. Queued clients are disconnected and can reconnect to another partition."""
        self._accepting = False
        self._loop.remove_reader(self._listener)
        # After a second shutdown, the socket would close every connection it later accepts, in any process.
        if self._listener.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            with suppress(OSError):  # another process has just shut it down
                self._listener.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        for _ in range(_ACCEPT_BATCH_MAX):
            if len(self._handshakes) >= self._handshakes_max:
                self._loop.remove_reader(self._listener)  # further clients wait in the kernel's queue
                return
            try:
                accepted, _address = self._listener.accept()
            except BlockingIOError:
                return
            except OSError:  # no longer listening, or out of file descriptors: refresh() will retry
                self._accepting = False
                self._loop.remove_reader(self._listener)
                return
            accepted.setblocking(False)
            handshake = self._loop.create_task(self._serve(accepted))
            self._handshakes[handshake] = self._loop.time()
            handshake.add_done_callback(self._end_handshake)

    def _end_handshake(self, handshake: asyncio.Task[None]) -> None:
        if self._accepting and len(self._handshakes) >= self._handshakes_max:
            self._loop.add_reader(self._listener, self._accept)
        del self._handshakes[handshake]

    def _cancel_slow_handshakes(self) -> None:
        for handshake, began in self._handshakes.items():
            if self._loop.time() - began >= limits.CONNECTION_IDLE_SECONDS:
                self._warning.log(self._handshakes_max)
                handshake.cancel()

    async def _serve(self, accepted: socket.socket) -> None:
        try:
            connection = self._connection()
        except ConnectionRefusedError:
            accepted.close()
            return
        with suppress(OSError, asyncio.TimeoutError):  # the client's side of the handshake
            await self._loop.connect_accepted_socket(
                lambda: connection,
                accepted,
                ssl=self._context,
                ssl_handshake_timeout=limits.REST_HANDSHAKE_SECONDS if self._context else None,
            )
