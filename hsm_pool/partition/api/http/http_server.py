"""A partition's HTTPS server. An event loop handles fast requests, and worker threads handle the rest."""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol

import structlog
import uvloop

from hsm_pool import limits
from hsm_pool.common.azure import azure_hosts
from hsm_pool.common.network.connections import LimitWarning
from hsm_pool.common.process.threads import NO_THREAD, WorkerPool
from hsm_pool.common.settings import Identity
from hsm_pool.errors import Overloaded
from hsm_pool.partition.api.connection_budget import connection_budget
from hsm_pool.partition.api.http.connection import Connection
from hsm_pool.partition.api.http.messages import HttpRequest, HttpResponse
from hsm_pool.partition.api.http.shared_listener import SharedListener, bind
from hsm_pool.partition.deadline import WouldBlock, boot_time
from hsm_pool.partition.services.pipeline.load_shedding import THREADS

_log = structlog.get_logger()
_SWEEP_SECONDS: Final = 0.25
_SLOW_TARGETS_MAX: Final = 1_024
_BATCH_MAX: Final = 64
"""The maximum number of requests handled inline before their responses are sent."""
_INLINE_BODY_BYTES: Final = 128 * 1024
"""The largest request body that is handled on the event loop. Larger bodies are slow to parse, so they go to
a worker thread. A request with the largest allowed plaintext still fits.
"""


class Application(Protocol):
    """The request handler, implemented by :class:`hsm_pool.partition.api.rest.dispatcher.RestDispatcher`."""

    def handle(self, request: HttpRequest, *, inline: bool = False, alone: bool = False) -> HttpResponse:
        """Handle a request and return its response.

        If ``inline`` is true, the call is made on the event loop thread and must not block. ``alone`` is true
        if no other request is waiting for that thread.

        Raises:
            WouldBlock: ``inline`` is set and the request would block.
        """

    def reject(self, request: HttpRequest, error: Overloaded) -> HttpResponse:
        """Return the response to a request that will not be handled."""

    def flush_audit(self) -> HttpResponse | None:
        """Write the audit records of the requests that were handled on the event loop thread.

        Return None on success, or the error response to send instead of each request's response.
        """


class HttpServer:
    """An HTTPS server for one application. :meth:`close` stops it and its threads.

    ``cloud_certificate_file`` has the certificate and key for Azure's host names, which are chosen by SNI.
    The endpoint refuses connections while ``should_accept`` returns False.

    Raises:
        OSError: The endpoint is in use.
    """

    def __init__(
        self,
        endpoint: str,
        identity: Identity,
        application: Application,
        cloud_certificate_file: str = "",
        should_accept: Callable[[], bool] = lambda: True,
    ) -> None:
        self.connections: dict[Connection, None] = {}
        self.body_bytes = 0
        self._application = application
        self._slow_targets: set[str] = set()
        """The URLs of recent requests that would have blocked the event loop. Further requests for these URLs
        go straight to a worker thread.
        """
        self._pending: list[tuple[Connection, HttpRequest]] = []
        """Requests received in this iteration of the event loop."""
        self._threads = WorkerPool(THREADS, "rest-call")
        self._in_progress: set[Future[None]] = set()
        self._loop = uvloop.new_event_loop()
        self._loop.set_exception_handler(_log_failure)
        self._budget = connection_budget()
        self._warning = LimitWarning("REST")
        self._context = context = _tls_context(identity.certificate_file, identity.key_file)
        if cloud_certificate_file:
            azure_hosts.select_by_server_name(context, _tls_context(cloud_certificate_file))
        self._socket = bind(endpoint)
        self._listeners = [SharedListener(self._loop, self._socket, context, self._connection, should_accept)]
        self._thread = threading.Thread(target=self._loop.run_forever, name="rest", daemon=True)

    def share(self, listener: socket.socket, should_accept: Callable[[], bool]) -> None:
        """Also serve on the port that all partitions share. Call this before :meth:`start`."""
        self._listeners.append(
            SharedListener(self._loop, listener, self._context, self._connection, should_accept)
        )

    def start(self) -> None:
        self._sweep()
        self._thread.start()

    def close(self) -> None:
        """Stop listening and wait a limited time for requests in progress."""
        if self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._stop_listening)
            wait(list(self._in_progress), limits.REST_STOP_SECONDS)
            asyncio.run_coroutine_threadsafe(self._end(), self._loop).result()
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
        self._threads.shutdown(wait=False, cancel_futures=True)
        self._loop.close()
        self._socket.close()

    # -- callbacks for connections -----------------------------------------------------------

    def dispatch(self, connection: Connection, request: HttpRequest) -> None:
        """Handle a request in the next iteration of the event loop, or pass it to a worker thread.

        Requests that arrive together are handled as a batch. That costs a third less than handling them one
        by one, because the code for each step stays in the CPU cache.
        """
        if request.target in self._slow_targets or len(request.body) > _INLINE_BODY_BYTES:
            self._offload(connection, request)
            return
        if not self._pending:
            self._loop.call_soon(self._handle_pending)
        self._pending.append((connection, request))

    def _handle_pending(self) -> None:
        batch, self._pending = self._pending[:_BATCH_MAX], self._pending[_BATCH_MAX:]
        if self._pending:
            self._loop.call_soon(self._handle_pending)
        ready: list[tuple[Connection, HttpResponse]] = []
        alone = len(batch) == 1 and not self._in_progress
        for connection, request in batch:
            try:
                ready.append((connection, self._application.handle(request, inline=True, alone=alone)))
            except WouldBlock:
                if len(self._slow_targets) < _SLOW_TARGETS_MAX:
                    self._slow_targets.add(request.target)
                self._offload(connection, request)
            except Exception as error:  # noqa: BLE001 - the application handles expected errors itself
                _abort(connection, error)
        try:
            failure = self._application.flush_audit()
        except Exception as error:  # noqa: BLE001 - as above
            for connection, _ in ready:
                _abort(connection, error)
            return
        for connection, response in ready:
            connection.respond(failure or response)

    def make_room(self, connection: Connection) -> None:
        """Free memory for the body of ``connection`` by closing the oldest other upload, or else itself."""
        sending = [other for other in self.connections if other.sends_body and other is not connection]
        min(sending, key=lambda other: other.until, default=connection).close()

    def _offload(self, connection: Connection, request: HttpRequest) -> None:
        if not self._threads.prepare_thread():
            # Not at once, because responding dispatches the connection's next request.
            self._loop.call_soon(connection.respond, self._application.reject(request, Overloaded(NO_THREAD)))
            return
        future = self._threads.submit(self._handle_in_worker, connection, request)
        self._in_progress.add(future)
        future.add_done_callback(self._in_progress.discard)

    def _handle_in_worker(self, connection: Connection, request: HttpRequest) -> None:
        callback: Callable[[], None] = connection.close
        request = request._replace(is_caller_waiting=connection.is_open)
        try:
            callback = partial(connection.respond, self._application.handle(request))
        except Exception as error:  # noqa: BLE001 - the application handles expected errors itself
            _log.error("request failed without a response", kind=type(error).__name__)
        with suppress(RuntimeError):  # the server was closed meanwhile
            self._loop.call_soon_threadsafe(callback)

    def _connection(self) -> Connection:
        if len(self.connections) >= self._budget.rest:
            self._warning.log(self._budget.rest)
            idle = next((other for other in self.connections if not other.busy), None)
            if idle is None:
                raise ConnectionRefusedError
            self.connections.pop(idle)
            idle.close()
        return Connection(self)

    # -- lifecycle -----------------------------------------------------------------------------

    def _sweep(self) -> None:
        """Close timed-out connections, and start or stop listening on each port.

        The slow URLs, whose requests go straight to a worker thread, get another try on the event loop.
        """
        self._loop.call_later(_SWEEP_SECONDS, self._sweep)
        self._slow_targets.clear()
        for listener in self._listeners:
            listener.refresh()
        now = boot_time()
        for connection in [other for other in self.connections if other.until <= now]:
            connection.close()

    def _stop_listening(self) -> None:
        while self._listeners:
            self._listeners.pop().end()

    async def _end(self) -> None:
        await asyncio.sleep(0)  # the last responses are sent in the next loop iteration
        for connection in list(self.connections):
            connection.close()


def _tls_context(certificate_file: str, key_file: str | None = None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(["http/1.1"])
    context.load_cert_chain(certificate_file, key_file)
    return context


def _abort(connection: Connection, error: Exception) -> None:
    _log.error("request failed without a response", kind=type(error).__name__)
    connection.close()


def _log_failure(loop: Any, context: dict[str, Any]) -> None:
    """Log only the type of a connection error, because its message may contain client data."""
    del loop
    error = context.get("exception")
    _log.warning("a connection failed", kind=type(error).__name__ if error else "")
