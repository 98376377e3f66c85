"""The synchronous client of a pool."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent import futures
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Self, TypeVar, Unpack

import grpc

from hsm_pool.client import key_names, real_clock, stubs
from hsm_pool.client.calls import ATTEMPT_SECONDS, CALL_SECONDS, LEASE_PAUSE_SECONDS, LEASE_SECONDS, Call
from hsm_pool.client.connection import Connection, load_running
from hsm_pool.client.errors import PoolClosed, for_read, from_rpc
from hsm_pool.client.fields import PoolOptions
from hsm_pool.client.methods import Methods
from hsm_pool.client.transport import channels, green_threads, handshakes, outages, streamed_calls
from hsm_pool.client.transport.call_stream import CallStream
from hsm_pool.client.transport.certificate_watch import CertificateWatch
from hsm_pool.client.transport.hedged_call import HEALTH_SECONDS, Balancer, HealthCheck, HedgedCall, Send
from hsm_pool.client.transport.token_cache import (
    DEFAULT_SCOPE,
    Credential,
    Metadata,
    TokenCache,
    is_asynchronous,
)
from hsm_pool.common import effects
from hsm_pool.errors import MHSMError, NotFresh, Unauthenticated
from mhsm.crypto.v1 import crypto_pb2

__all__ = ["Pool"]

T = TypeVar("T")

_BLOCKING_HEALTH_SECONDS = 0.05
"""The timeout of a health check that blocks the whole process."""
_DECIDING_HEALTH_SECONDS = 0.5
_reopening = threading.Lock()
_inherited: list[object] = []
"""The channels that this process inherited in a fork. Freeing them could disturb the parent's connections."""


class Pool(Methods):
    """A synchronous client for an HSM pool.

    Reads are distributed round-robin over the partitions, and writes go to the first partition. If a
    partition is unavailable, the client retries the call on another one. The client limits its calls in
    flight, and queues the others in order.

    Thread-safe. Every method raises :class:`hsm_pool.errors.MHSMError` subclasses. If an error's ``definite``
    is False, the mutation may or may not have taken effect. The errors of reads are always definite.

    Args:
        connection: The connection file's content.
        client: The name of the client certificate to use.
        token: A bearer token to use in place of a client certificate.
        credential: An Azure ``TokenCredential`` to use in place of a client certificate. The client renews
            its token in the background.
        credential_scope: The scope of the credential's tokens, for a pool with another audience.
        partition: Use only this partition, without queuing or retries (for tests and operators).
        timeout_seconds: The timeout of each call, including queuing and retries. None selects a default
            per call type.
        streaming: Whether the client may send frequent, small cryptographic calls over a shared gRPC stream,
            instead of making one RPC for each. It never does so under gevent or eventlet.
    """

    def __init__(
        self,
        connection: Connection,
        client: str = "application",
        *,
        token: str | None = None,
        credential: Credential | None = None,
        credential_scope: str = DEFAULT_SCOPE,
        partition: int | None = None,
        timeout_seconds: float | None = None,
        streaming: bool = True,
    ) -> None:
        self.connection = connection
        self._pinned = partition
        self._timeout_seconds = timeout_seconds
        self._streaming = streaming and not streamed_calls.is_traced()
        if credential is not None and is_asynchronous(credential):
            raise TypeError("an asynchronous credential needs AsyncPool")
        self._credential = credential
        self._credential_scope = credential_scope
        self._open_channels = partial(
            channels.open_channels, connection, client, token, has_credential=credential is not None
        )
        self._watch_certificate = partial(
            CertificateWatch, connection, client if token is None and credential is None else None
        )
        self._closed = False
        self._open()

    def _open(self) -> None:
        """Create the state that a forked process cannot share with its parent."""
        self._tokens: TokenCache | None = None
        if self._credential is not None:
            self._tokens = TokenCache(self._credential, self._credential_scope)
        self._certificate = self._watch_certificate()
        self._channels: list[grpc.Channel] = self._open_channels(grpc.secure_channel)
        self._retired_channels: list[grpc.Channel] = []
        """The channels with an earlier certificate. They stay open for the calls in progress."""
        self._handshakes = handshakes.for_channels(self._channels, is_pinned=self._pinned is not None)
        self._stubs: dict[tuple[Any, int], Any] = {}
        self._streams = [CallStream() for _ in self._channels]
        self._unqueued: list[None] = []
        """One item for each call in flight that bypasses the queues. Unlike a counter, it needs no lock."""
        self._balancer = Balancer(len(self._channels))
        self.retry_counts = self._balancer.counts
        """Counters of overload responses and hedged requests since the client was created."""
        self._lock = threading.Lock()
        self._process_id = os.getpid()

    def _check_process(self) -> None:
        """Open new channels if this is the client's first call after a fork, or after a renewal."""
        if self._closed:
            raise PoolClosed
        if self._process_id != os.getpid():
            self._reopen_after_fork()
        elif self._certificate.is_renewed():
            self._load_renewed_certificate()

    def _load_renewed_certificate(self) -> None:
        with self._lock:
            if self._closed or not self._certificate.is_renewed():
                return
            certificate, opened = self._watch_certificate(), self._open_channels(grpc.secure_channel)
            self._retired_channels += self._channels
            self._channels[:] = opened
            self._stubs.clear()
            self._certificate = certificate

    def _reopen_after_fork(self) -> None:
        with _reopening:
            if self._process_id == os.getpid():
                return
            if self._unqueued or not self._balancer.queues.is_idle:
                raise RuntimeError(
                    "a Pool must have no calls in progress when the process forks; "
                    "fork earlier, or use the start method 'spawn'"
                )
            _inherited.append((self._channels, self._retired_channels))
            self._open()

    @staticmethod
    def connect(path: Path | str, client: str = "application", **options: Unpack[PoolOptions]) -> Pool:
        """Connect to a pool, given the path of its connection file or data directory.

        Args:
            path: The data directory of ``mhsm up``, or its connection.json.
            client: The name of the client certificate to use.
            options: The keyword arguments of the constructor.

        Raises:
            NoConnection: The connection file is missing or stale, so the pool is not running.
        """
        return Pool(load_running(Path(path)), client, **options)

    def close(self) -> None:
        """Close all gRPC channels, and stop using the credential.

        Later calls raise PoolClosed. A write that is still in progress raises CallIndefinite, because it may
        or may not have taken effect.
        """
        if self._process_id != os.getpid():  # the channels belong to the parent
            self._closed = True
            return
        with self._lock:
            self._closed = True
        self._balancer.queues.close()
        for channel in (*self._channels, *self._retired_channels):
            channel.close()
        if self._tokens and self._tokens.close():
            self._tokens.join()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def stream(
        self, requests: Iterable[crypto_pb2.StreamOperationsRequest], partition: int | None = None
    ) -> Iterator[crypto_pb2.StreamOperationsResponse]:
        """Send batches of cryptographic operations over one gRPC stream, and yield the responses in order.

        If a batch is rejected, its response contains an error status. If the stream breaks, an exception is
        raised. Nothing is retried. The stream fails when the token with which it was opened expires.

        Args:
            requests: The batches to send.
            partition: The partition to use. The default is the one that this client is restricted to, or 0.

        Raises:
            RuntimeError: The program uses eventlet, or gevent without gRPC's ``init_gevent()``.
        """
        self._check_process()
        if green_threads.rpcs_block_process():
            raise RuntimeError(
                "a gRPC stream would block all greenlets; use the batch methods, or with gevent, "
                "call grpc.experimental.gevent.init_gevent() before creating the Pool"
            )
        seconds = self._wait_for_token(self._timeout_seconds or CALL_SECONDS["crypto"])
        index = partition if partition is not None else self._pinned or 0
        self._handshakes.wait(index, seconds)
        stream = self._start(
            self._stub(stubs.crypto_service, index).StreamOperations,
            map(key_names.with_resource_name, requests),
            metadata=self._metadata(),
        )
        try:
            yield from stream
        except grpc.RpcError as error:
            failure = for_read(from_rpc(error))
            self._record_error(failure)
            raise failure from None
        finally:
            # If the caller stops iterating early, this frees the partition's thread at once.
            stream.cancel()

    def _control_regions(self, control: Callable[[Connection], None]) -> None:
        control(self.connection)

    def _run(self, call: Call[T]) -> T:
        total = self._timeout_seconds or CALL_SECONDS[call.kind]
        if self._pinned is not None:
            return self._once(call, self._pinned, total)
        self._check_process()
        now = real_clock.monotonic()
        deadline = now + total
        events = _Events()
        hedged_call = HedgedCall(
            self._balancer,
            call,
            deadline,
            events.put,
            streamed=self._is_streamed(call),
            sequential=green_threads.rpcs_block_process(),
        )
        try:
            hedged_call.start(now)
            if hedged_call.is_queued:
                events.get(total)
            if self._tokens:
                self._wait_for_token(deadline - real_clock.monotonic())
            while pause := self._handshakes.pause_for_any(deadline, self._balancer.record_unhealthy):
                time.sleep(pause)
            return self._fail_over(call.with_new_id(), hedged_call, events)
        except MHSMError as error:
            self._record_error(error)
            raise
        finally:
            hedged_call.close(real_clock.monotonic())

    def _fail_over(self, call: Call[T], hedged_call: HedgedCall, events: _Events) -> T:
        pending: dict[int, Any] = {}
        try:
            while True:
                step = hedged_call.next(real_clock.monotonic())
                if isinstance(step, HealthCheck):
                    self._check_health(step)
                    continue
                try:
                    if isinstance(step, Send):
                        index = step.index
                        if hedged_call.allows_parallel:
                            pending[index] = self._begin(call, step, events.put)
                            continue
                        result = self._attempt(call, index, step.seconds, streamed=hedged_call.streamed)
                    else:
                        completed = events.get(step)
                        if completed is None:
                            continue
                        index = completed
                        result = self._receive(call, pending.pop(index).result)
                except MHSMError as error:
                    hedged_call.record_failure(
                        index, self._certificate.explain(error), real_clock.monotonic()
                    )
                else:
                    hedged_call.record_response(index, real_clock.monotonic())
                    return result
        finally:
            for other in pending.values():
                other.cancel()

    def _at(self, call: Call[T], index: int) -> T:
        until = real_clock.monotonic() + LEASE_SECONDS
        while True:
            try:
                return self._once(call, index, self._timeout_seconds or ATTEMPT_SECONDS[call.kind])
            except MHSMError as error:
                if not isinstance(error, NotFresh) or real_clock.monotonic() > until:
                    outages.name_partition(error, index)
                    raise
            time.sleep(LEASE_PAUSE_SECONDS)

    def _once(self, call: Call[T], index: int, seconds: float) -> T:
        self._check_process()
        self._unqueued.append(None)
        try:
            seconds = self._wait_for_token(seconds)
            return self._attempt(call, index, seconds, streamed=self._is_streamed(call))
        except MHSMError as error:
            self._record_error(error)
            raise
        finally:
            self._unqueued.pop()

    def _wait_for_token(self, seconds: float) -> float:
        """Wait for the credential if there is no valid token. Return what is left of ``seconds``."""
        if not (self._tokens and (request := self._tokens.pending())):
            return seconds
        deadline = real_clock.monotonic() + seconds
        futures.wait([request], min(self._tokens.wait_seconds(seconds), threading.TIMEOUT_MAX))
        self._tokens.require_token(request)
        return deadline - real_clock.monotonic()

    def _is_streamed(self, call: Call[Any]) -> bool:
        return self._streaming and streamed_calls.is_streamable(call) and not green_threads.are_active()

    def _attempt(self, call: Call[T], index: int, seconds: float, *, streamed: bool) -> T:
        if self._closed or not streamed:
            return self._unary(call, index, seconds)
        stream = self._streams[index]
        deadline = real_clock.monotonic() + seconds
        metadata = self._metadata()
        response = stream.send(call, deadline, metadata)
        if response is not None:
            self._balancer.stay(index)
            return call.parse(response)
        result = self._unary(call, index, deadline - real_clock.monotonic())
        stream.record_unary_success(
            lambda requests: self._start(
                self._stub(call.stub, index).StreamCalls, requests, metadata=metadata
            ),
            metadata,
        )
        return result

    def _unary(self, call: Call[T], index: int, seconds: float) -> T:
        method = getattr(self._stub(call.stub, index), call.method)
        seconds = self._handshakes.wait(index, seconds)
        return self._receive(
            call,
            lambda: self._start(
                method,
                call.request,
                timeout=real_clock.RpcTimeout(seconds),
                metadata=call.metadata(self._metadata()),
            ),
        )

    def _begin(self, call: Call[Any], step: Send, end: Callable[[int], None]) -> Any:
        """Start an RPC without blocking, and call ``end`` with the partition's index when it completes.

        This takes twice the CPU time of a blocking RPC (:meth:`_unary`).
        """
        method = getattr(self._stub(call.stub, step.index), call.method)
        waited = step.connect_seconds - self._handshakes.wait(step.index, step.connect_seconds)
        pending = self._start(
            method.future,
            call.request,
            timeout=real_clock.RpcTimeout(step.seconds - waited),
            metadata=call.metadata(self._metadata()),
        )
        pending.add_done_callback(lambda _: end(step.index))
        return pending

    @staticmethod
    def _receive(call: Call[T], receive: Callable[[], Any]) -> T:
        try:
            response = receive()
        except grpc.RpcError as error:
            raise call.failed(error) from None
        if not call.is_read_only:
            effects.record_change()
        return call.parse(response)

    def _metadata(self) -> Metadata:
        return self._tokens.metadata() if self._tokens else None

    def _record_error(self, error: MHSMError) -> None:
        self._certificate.explain(error)
        if self._tokens and isinstance(error, Unauthenticated):
            self._tokens.record_rejection()

    def _stub(self, kind: Callable[[Any], Any], index: int) -> Any:
        # grpc segfaults if a stub is created on a closed channel.
        with self._lock:
            if self._closed:
                raise PoolClosed
            stub = self._stubs.get((kind, index))
            if stub is None:
                stub = self._stubs[kind, index] = kind(self._channels[index])
        return stub

    @staticmethod
    def _start(method: Callable[..., Any], request: Any, **options: Any) -> Any:
        try:
            return method(request, **options)
        except ValueError:
            # The channel was closed after the stub was obtained.
            raise PoolClosed from None

    def _check_health(self, step: HealthCheck) -> None:
        from grpc_health.v1 import health_pb2, health_pb2_grpc

        index = step.index

        def send(method: Callable[..., Any], seconds: float) -> Any:
            request = health_pb2.HealthCheckRequest()
            return self._start(
                method, request, timeout=real_clock.RpcTimeout(seconds), metadata=self._metadata()
            )

        def record(receive: Callable[[], Any]) -> None:
            with suppress(grpc.RpcError, grpc.FutureCancelledError):
                if receive().status == health_pb2.HealthCheckResponse.SERVING:
                    self._balancer.record_healthy(index)

        with suppress(PoolClosed):  # the call itself will raise it
            check = self._stub(health_pb2_grpc.HealthStub, index).Check
            if step.decides_next_attempt:
                record(lambda: send(check, _DECIDING_HEALTH_SECONDS))
            elif green_threads.rpcs_block_process():
                record(lambda: send(check, _BLOCKING_HEALTH_SECONDS))
            else:
                send(check.future, HEALTH_SECONDS).add_done_callback(lambda done: record(done.result))


class _Events:
    """What ends a call's wait: the index of a partition whose RPC has completed, or None to wake the call.

    queue.SimpleQueue cannot be used: in Python 3.11, get() blocks forever if its timeout expires just before
    it starts to wait. Creating a queue.Queue for each call is too slow.
    """

    def __init__(self) -> None:
        self._items: list[int | None] = []
        self._signal = threading.Lock()
        self._signal.acquire()

    def put(self, index: int | None = None) -> None:
        self._items.append(index)
        with suppress(RuntimeError):  # already signalled
            self._signal.release()

    def get(self, seconds: float) -> int | None:
        """Return the next event, or None after at most ``seconds``."""
        if not self._items:
            self._signal.acquire(timeout=min(max(0.0, seconds), threading.TIMEOUT_MAX))
        return self._items.pop(0) if self._items else None
