"""The listener for host commands. An event loop handles fast commands, and worker threads handle the rest."""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import structlog
import uvloop

from hsm_pool.common.process.threads import WorkerPool
from hsm_pool.common.settings import PLAIN_PAYMENT_HOST, Identity, PartitionSettings, PaymentSettings
from hsm_pool.partition.api.grpc.listening import listening
from hsm_pool.partition.api.http.shared_listener import SharedListener, bind
from hsm_pool.partition.api.payment.connection import Connection
from hsm_pool.partition.api.payment.dispatcher import HostDispatcher, Response
from hsm_pool.partition.deadline import WouldBlock, boot_time
from hsm_pool.partition.payment import limits
from hsm_pool.partition.services.pipeline.authorization import identify

_log = structlog.get_logger()
_SWEEP_SECONDS: Final = 0.25
_BATCH_MAX: Final = 32
"""How many requests of one connection are handled before the other connections get their turn."""


class HostListener:
    """Serves payShield host applications on the partition's own port and on ports shared by all partitions.

    Each partition binds a shared port with SO_REUSEPORT and listens only while it can serve, so the kernel
    sends a reconnecting host to a partition that works.

    Raises:
        CannotListen: A port is in use.
    """

    def __init__(
        self,
        settings: PartitionSettings,
        payment: PaymentSettings,
        dispatcher: HostDispatcher,
        should_accept: Callable[[], bool],
    ) -> None:
        self.connections: set[Connection] = set()
        self._dispatcher = dispatcher
        self._scheduled: dict[Connection, None] = {}
        # A connection has at most one request on a worker thread, so none waits for a thread.
        self._threads = WorkerPool(limits.CONNECTIONS_MAX, "payment-call")
        self._loop = uvloop.new_event_loop()
        self._loop.set_exception_handler(_log_failure)
        self._thread = threading.Thread(target=self._loop.run_forever, name="payment", daemon=True)
        pool_id, context = settings.pool_id, _tls_context(settings.client_plane)
        with_tls = partial(Connection, self, lambda uris: identify(uris, pool_id), payment.header_bytes)
        self._sockets = [_bind(payment.endpoint, shared=False), _bind(payment.shared_endpoint, shared=True)]
        self._listeners = [
            SharedListener(self._loop, self._sockets[0], context, with_tls),
            SharedListener(self._loop, self._sockets[1], context, with_tls, should_accept),
        ]
        if payment.plain_endpoint:
            caller = identify([f"spiffe://{pool_id}/client/{PLAIN_PAYMENT_HOST}"], pool_id)
            plain = partial(Connection, self, lambda _: caller, payment.header_bytes)
            self._sockets.append(_bind(payment.plain_endpoint, shared=True))
            self._listeners.append(SharedListener(self._loop, self._sockets[2], None, plain, should_accept))

    def start(self) -> None:
        self._sweep()
        self._thread.start()

    def close(self) -> None:
        """Stop listening and close all connections.

        Host applications then retry their unfinished commands on another partition.
        """
        if self._thread.is_alive():
            asyncio.run_coroutine_threadsafe(self._end(), self._loop).result()
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
        self._threads.shutdown(wait=False, cancel_futures=True)
        self._loop.close()
        for listener in self._sockets:
            listener.close()

    def schedule(self, connection: Connection) -> None:
        """Schedule a connection's buffered requests for the next iteration of the event loop.

        The audit records of all requests handled in that iteration are written in one batch.
        """
        if not self._scheduled:
            self._loop.call_soon(self._handle_scheduled)
        self._scheduled[connection] = None

    def _handle_scheduled(self) -> None:
        scheduled, self._scheduled = self._scheduled, {}
        handled = [(connection, *self._handle_inline(connection)) for connection in scheduled]
        audited = self._dispatcher.flush_audit()
        for connection, requests, responses in handled:
            connection.respond(responses if audited else list(map(self._dispatcher.unavailable, requests)))

    def _handle_inline(self, connection: Connection) -> tuple[list[bytes], list[Response]]:
        requests: list[bytes] = []
        responses: list[Response] = []
        while len(requests) < _BATCH_MAX and (request := connection.next_request()):
            try:
                responses.append(self._dispatcher.handle(connection.host, request, inline=True))
                requests.append(request)
            except WouldBlock:
                self._offload(connection, request)
        return requests, responses

    def _offload(self, connection: Connection, request: bytes) -> None:
        def finish(response: Response) -> None:
            connection.busy = False
            connection.respond([response])

        def work() -> None:
            response = self._dispatcher.handle(connection.host, request)
            with suppress(RuntimeError):  # the listener was closed meanwhile
                self._loop.call_soon_threadsafe(finish, response)

        connection.busy = True
        self._threads.submit(work)

    def _sweep(self) -> None:
        """Close stalled connections, and start or stop listening on the shared ports."""
        self._loop.call_later(_SWEEP_SECONDS, self._sweep)
        for listener in self._listeners:
            listener.refresh()
        now = boot_time()
        for connection in [other for other in self.connections if other.until <= now and not other.busy]:
            connection.abort()

    async def _end(self) -> None:
        for listener in self._listeners:
            listener.end()
        self._listeners.clear()
        for connection in list(self.connections):
            connection.abort()


def _bind(endpoint: str, *, shared: bool) -> socket.socket:
    with listening(endpoint):
        return bind(endpoint, shared=shared)


def _tls_context(identity: Identity) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(identity.certificate_file, identity.key_file)
    context.load_verify_locations(identity.ca_file)
    return context


def _log_failure(loop: Any, context: dict[str, Any]) -> None:
    """Log only the type of a connection error, because its message may contain a host's data."""
    del loop
    error = context.get("exception")
    _log.warning("a payment connection failed", kind=type(error).__name__ if error else "")
