"""The synchronous client of a pool."""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, Self, TypeVar, Unpack

import grpc

from hsm_pool.client import channels, outages, real_clock, streamed_calls, stubs
from hsm_pool.client.call_stream import CallStream
from hsm_pool.client.calls import ATTEMPT_SECONDS, CALL_SECONDS, LEASE_PAUSE_SECONDS, LEASE_SECONDS, Call
from hsm_pool.client.connection import Connection, load_running
from hsm_pool.client.errors import PoolClosed, for_read, from_rpc
from hsm_pool.client.fields import PoolOptions
from hsm_pool.client.hedged_call import HEALTH_SECONDS, Balancer, HealthCheck, HedgedCall, Send
from hsm_pool.client.methods import Methods
from hsm_pool.errors import MHSMError, NotFresh
from mhsm.crypto.v1 import crypto_pb2

__all__ = ["Pool"]

T = TypeVar("T")


class Pool(Methods):
    """A synchronous client for an HSM pool.

    Reads are distributed round-robin over the partitions, and writes go to the first partition. If a
    partition is unavailable, the client retries the call on another one.

    Thread-safe. Every method raises :class:`hsm_pool.errors.MHSMError` subclasses. If an error's ``definite``
    is False, the mutation may or may not have taken effect. The errors of reads are always definite.

    Args:
        connection: The connection file's content.
        client: The name of the client certificate to use.
        token: A bearer token to use in place of a client certificate.
        partition: Use only this partition, without retries (for tests and operators).
        timeout_seconds: The timeout of each call including retries; None selects a default per call type.
        streaming: Whether the client may send frequent, small cryptographic calls over a shared gRPC stream,
            instead of making one RPC for each.
    """

    def __init__(
        self,
        connection: Connection,
        client: str = "application",
        *,
        token: str | None = None,
        partition: int | None = None,
        timeout_seconds: float | None = None,
        streaming: bool = True,
    ) -> None:
        self.connection = connection
        self._pinned = partition
        self._timeout_seconds = timeout_seconds
        self._channels = channels.open_channels(connection, client, token, grpc.secure_channel)
        self._stubs: dict[tuple[Any, int], Any] = {}
        self._streaming = streaming and not streamed_calls.is_traced()
        self._streams = [CallStream() for _ in self._channels]
        self._balancer = Balancer(len(self._channels))
        self.retry_counts = self._balancer.counts
        """Counters of overload responses and hedged requests since the client was created."""
        self._lock = threading.Lock()
        self._closed = False

    @staticmethod
    def connect(path: Path | str, client: str = "application", **options: Unpack[PoolOptions]) -> Pool:
        """Connect to a pool, given the path of its connection file or data directory.

        Raises:
            NoConnection: The connection file is missing or stale, so the pool is not running.
        """
        return Pool(load_running(Path(path)), client, **options)

    def close(self) -> None:
        """Close all gRPC channels.

        Later calls raise PoolClosed. A write that is still in progress raises CallIndefinite, because it may
        or may not have taken effect.
        """
        with self._lock:
            self._closed = True
        for channel in self._channels:
            channel.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def stream(
        self, requests: Iterable[crypto_pb2.StreamOperationsRequest], partition: int | None = None
    ) -> Iterator[crypto_pb2.StreamOperationsResponse]:
        """Send batches of cryptographic operations over one gRPC stream, and yield the responses in order.

        If ``partition`` is None, the stream goes to the partition that this client was restricted to when it
        was created, or to partition 0 if it has no such restriction.

        If a batch is rejected, its response contains an error status. If the stream breaks, an exception is
        raised. Nothing is retried.
        """
        index = partition if partition is not None else self._pinned or 0
        stream = self._start(self._stub(stubs.crypto_service, index).StreamOperations, iter(requests))
        try:
            yield from stream
        except grpc.RpcError as error:
            raise for_read(from_rpc(error)) from None
        finally:
            # If the caller stops iterating early, this frees the partition's thread at once.
            stream.cancel()

    def _control_regions(self, control: Callable[[Connection], None]) -> None:
        control(self.connection)

    def _run(self, call: Call[T]) -> T:
        total = self._timeout_seconds or CALL_SECONDS[call.kind]
        if self._pinned is not None:
            return self._once(call, self._pinned, total)
        hedged_call = HedgedCall(self._balancer, call, real_clock.monotonic() + total)
        pending: dict[int, Any] = {}
        completed: queue.SimpleQueue[int] = queue.SimpleQueue()
        try:
            while True:
                step = hedged_call.next(real_clock.monotonic())
                if isinstance(step, HealthCheck):
                    self._check_health(step.index)
                    continue
                try:
                    if isinstance(step, Send):
                        index = step.index
                        if hedged_call.allows_parallel:
                            pending[index] = self._begin(call, step, completed.put)
                            continue
                        result = self._once(call, index, step.seconds)
                    else:
                        index = completed.get(timeout=step)
                        result = self._receive(call, pending.pop(index).result)
                except queue.Empty:
                    continue
                except MHSMError as error:
                    hedged_call.record_failure(index, error, real_clock.monotonic())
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
        if self._closed or not (self._streaming and streamed_calls.is_streamable(call)):
            return self._unary(call, index, seconds)
        stream, deadline = self._streams[index], real_clock.monotonic() + seconds
        response = stream.send(call, deadline)
        if response is not None:
            self._balancer.stay(index)
            return call.parse(response)
        result = self._unary(call, index, deadline - real_clock.monotonic())
        stream.record_unary_success(
            lambda requests: self._start(self._stub(call.stub, index).StreamCalls, requests)
        )
        return result

    def _unary(self, call: Call[T], index: int, seconds: float) -> T:
        method = getattr(self._stub(call.stub, index), call.method)
        return self._receive(
            call, lambda: self._start(method, call.request, timeout=real_clock.RpcTimeout(seconds))
        )

    def _begin(self, call: Call[Any], step: Send, end: Callable[[int], None]) -> Any:
        """Start an RPC without blocking, and call ``end`` with the partition's index when it completes.

        This takes twice the CPU time of a blocking RPC (:meth:`_unary`).
        """
        method = getattr(self._stub(call.stub, step.index), call.method)
        pending = self._start(method.future, call.request, timeout=real_clock.RpcTimeout(step.seconds))
        pending.add_done_callback(lambda _: end(step.index))
        return pending

    @staticmethod
    def _receive(call: Call[T], receive: Callable[[], Any]) -> T:
        try:
            response = receive()
        except grpc.RpcError as error:
            raise call.failed(error) from None
        return call.parse(response)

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

    def _check_health(self, index: int) -> None:
        from grpc_health.v1 import health_pb2, health_pb2_grpc

        def end(check: Any) -> None:
            serving = health_pb2.HealthCheckResponse.SERVING
            if check.code() is grpc.StatusCode.OK and check.result().status == serving:
                self._balancer.record_healthy(index)

        request = health_pb2.HealthCheckRequest()
        try:
            stub = self._stub(health_pb2_grpc.HealthStub, index)
            check = self._start(stub.Check.future, request, timeout=real_clock.RpcTimeout(HEALTH_SECONDS))
        except PoolClosed:
            return  # the call itself will raise PoolClosed
        check.add_done_callback(end)
