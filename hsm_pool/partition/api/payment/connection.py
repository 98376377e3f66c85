"""A connection from a payShield host application.

It splits the received bytes into requests, and limits how much the partition buffers for the host.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final, Protocol, cast

from hsm_pool.common.network.connections import LimitWarning
from hsm_pool.errors import Unauthenticated
from hsm_pool.partition.api.payment.dispatcher import Host, Response
from hsm_pool.partition.deadline import boot_time
from hsm_pool.partition.payment import limits
from hsm_pool.partition.services.pipeline.authorization import Caller

_BUFFER_BYTES: Final = 2 * limits.MESSAGE_BYTES_MAX
_warning = LimitWarning("payment")


class Server(Protocol):
    """The part of :class:`.listener.HostListener` that a connection uses."""

    connections: set[Connection]

    def schedule(self, connection: Connection) -> None:
        """Handle the connection's buffered requests soon."""


class Connection(asyncio.Protocol):
    """A connection whose requests are answered in order. All methods run on the event loop thread.

    ``identify`` receives the URI names in the client certificate.
    """

    host: Host
    _transport: asyncio.Transport

    def __init__(self, server: Server, identify: Callable[[list[str]], Caller], header_bytes: int) -> None:
        self._server, self._identify = server, identify
        self._request_bytes = range(header_bytes + 2, limits.MESSAGE_BYTES_MAX + 1)
        self._buffer = bytearray()
        self._reading = self._writable = True
        self._ended = False
        """Whether the connection accepts no more input. Requests that are already buffered are still handled.
        """
        self.busy = False
        """Whether a worker thread is handling a request, which later ones must wait for."""
        self.used_at = boot_time()
        self.until = math.inf
        """The boot-clock time at which the connection is closed as stalled, unless the host first completes a
        request or reads its responses.
        """

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Authenticate the host. Close the connection if that fails or too many connections are open."""
        self._transport = cast("asyncio.Transport", transport)
        names = (transport.get_extra_info("peercert") or {}).get("subjectAltName", ())
        try:
            caller = self._identify([name for kind, name in names if kind == "URI"])
        except Unauthenticated:
            self.abort()
            return
        self.host = Host(caller, (transport.get_extra_info("peername") or ("",))[0])
        if len(self._server.connections) >= limits.CONNECTIONS_MAX and not self._evict():
            self.abort()
        else:
            self._server.connections.add(self)

    def _evict(self) -> bool:
        """Close an idle connection of the principal with the most, if that is at least two more than ours."""
        connections = self._server.connections
        counts = Counter(other.host.caller.uri for other in connections)
        ((principal, count),) = counts.most_common(1)
        _warning.log(limits.CONNECTIONS_MAX, principal=principal, connections=count)
        idle = [other for other in connections if other.host.caller.uri == principal and not other.busy]
        if not idle or count < counts[self.host.caller.uri] + 2:
            return False
        oldest = min(idle, key=lambda other: other.used_at)
        connections.remove(oldest)
        oldest.abort()
        return True

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        self._server.connections.discard(self)
        self._buffer.clear()

    def data_received(self, data: bytes) -> None:
        if self._ended:
            return
        self._buffer += data
        if len(self._buffer) > _BUFFER_BYTES and self._reading:
            self._reading = False
            self._transport.pause_reading()
        self._server.schedule(self)

    def eof_received(self) -> bool:
        """Handle the end of input: respond to the buffered requests, and then close.

        A TLS connection cannot stay half-open, so it closes immediately.
        """
        self._ended = True
        self._server.schedule(self)
        return self._transport.get_extra_info("sslcontext") is None

    def pause_writing(self) -> None:
        self._writable = False

    def resume_writing(self) -> None:
        self._writable = True
        self._server.schedule(self)

    def next_request(self) -> bytes | None:
        """Remove the next request from the buffer and return it.

        Return None if the request is incomplete, an earlier request is still running, or the host is not
        reading responses.
        """
        if self.busy or not self._writable or not self._has_request():
            return None
        end = 2 + int.from_bytes(self._buffer[:2])
        request = bytes(self._buffer[2:end])
        del self._buffer[:end]
        return request

    def respond(self, responses: Sequence[Response]) -> None:
        """Send responses to the host application, and schedule its next buffered request.

        If no more input will be read and no complete request is buffered, close the connection after sending.
        """
        if self._transport.is_closing():
            return
        if responses:
            self._transport.write(b"".join([response.frame for response in responses]))
            self.used_at = boot_time()
            self.until = math.inf
            if any(response.closes for response in responses):
                self._end()
        if self.busy:
            return
        has_request = self._has_request()
        if has_request and self._writable:
            self._server.schedule(self)
        elif self._ended and not has_request:
            self._transport.close()
        if self._buffer or self._ended or not self._writable:
            self.until = min(self.until, boot_time() + limits.STALLED_SECONDS_MAX)
        if not self._reading and len(self._buffer) <= _BUFFER_BYTES and not self._transport.is_closing():
            self._reading = True
            self._transport.resume_reading()

    def abort(self) -> None:
        """Close the connection without sending buffered responses."""
        self._end()
        self._transport.abort()

    def _has_request(self) -> bool:
        if len(self._buffer) < 2:
            return False
        length = int.from_bytes(self._buffer[:2])
        if length not in self._request_bytes:  # the next request cannot be found reliably
            self._end()
            return False
        return len(self._buffer) >= 2 + length

    def _end(self) -> None:
        self._ended = True
        self._buffer.clear()
