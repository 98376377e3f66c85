"""The asyncio client, with the same methods as :class:`hsm_pool.client.pool.Pool`."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Collection, Iterable
from pathlib import Path
from typing import Any, Self, TypeVar, Unpack

import grpc

from hsm_pool.client import channels, outages, real_clock, streamed_calls, stubs
from hsm_pool.client.async_call_stream import AsyncCallStream
from hsm_pool.client.async_methods import AsyncMethods
from hsm_pool.client.calls import ATTEMPT_SECONDS, CALL_SECONDS, LEASE_PAUSE_SECONDS, LEASE_SECONDS, Call
from hsm_pool.client.connection import Connection, load_running
from hsm_pool.client.errors import CallIndefinite, NoResponse, PoolClosed, for_read, from_rpc
from hsm_pool.client.fields import PoolOptions
from hsm_pool.client.hedged_call import HEALTH_SECONDS, Balancer, HealthCheck, HedgedCall, Send
from hsm_pool.errors import MHSMError, NotFresh
from mhsm.crypto.v1 import crypto_pb2

__all__ = ["AsyncPool"]

T = TypeVar("T")


class AsyncPool(AsyncMethods):
    """An asyncio client that fails over between partitions.

    It takes the same arguments as :class:`hsm_pool.client.pool.Pool`. Use it in one event loop only.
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
        self._channels = channels.open_channels(connection, client, token, grpc.aio.secure_channel)
        self._streaming = streaming and not streamed_calls.is_traced()
        self._streams = [AsyncCallStream() for _ in self._channels]
        self._balancer = Balancer(len(self._channels))
        self.retry_counts = self._balancer.counts
        """Counters of overload responses and hedged requests since the client was created."""
        self._checks: set[asyncio.Task[None]] = set()
        self._closed = False

    @staticmethod
    def connect(path: Path | str, client: str = "application", **options: Unpack[PoolOptions]) -> AsyncPool:
        """Connect to a pool, given the path of its connection file or data directory.

        Raises:
            NoConnection: The connection file is missing or stale, so the pool is not running.
        """
        return AsyncPool(load_running(Path(path)), client, **options)

    async def close(self) -> None:
        """Close all channels.

        Later calls raise PoolClosed. Mutations in progress raise CallIndefinite, because their outcome is
        unknown.
        """
        self._closed = True
        for check in self._checks:
            check.cancel()
        for stream in self._streams:
            await stream.close()
        for channel in self._channels:
            await channel.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def stream(
        self, requests: Iterable[crypto_pb2.StreamOperationsRequest], partition: int | None = None
    ) -> AsyncIterator[crypto_pb2.StreamOperationsResponse]:
        """Send batches of cryptographic operations to one partition over a stream, and yield the responses.

        The responses are in the order of the requests.
        """
        index = partition if partition is not None else self._pinned or 0
        stream = self._stub(stubs.crypto_service, index).StreamOperations(iter(requests))
        try:
            async for response in stream:
                yield response
        except grpc.RpcError as error:
            raise for_read(from_rpc(error)) from None
        except asyncio.CancelledError:
            if self._cancelled_by_close():
                raise NoResponse("the client was closed") from None
            raise
        finally:
            stream.cancel()

    async def _control_regions(self, control: Callable[[Connection], None]) -> None:
        await asyncio.to_thread(control, self.connection)

    async def _run(self, call: Call[T]) -> T:
        total = self._timeout_seconds or CALL_SECONDS[call.kind]
        if self._pinned is not None:
            return await self._once(call, self._pinned, total)
        hedged_call = HedgedCall(self._balancer, call, real_clock.monotonic() + total)
        pending: dict[asyncio.Future[T], int] = {}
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
                            pending[self._begin(call, step)] = index
                            continue
                        result = await self._once(call, index, step.seconds)
                    else:
                        done = await _wait_for_first(pending, step)
                        if done is None:
                            continue
                        index = pending.pop(done)
                        result = done.result()
                except MHSMError as error:
                    hedged_call.record_failure(index, error, real_clock.monotonic())
                else:
                    hedged_call.record_response(index, real_clock.monotonic())
                    return result
        finally:
            for other in pending:
                other.cancel()

    async def _at(self, call: Call[T], index: int) -> T:
        until = real_clock.monotonic() + LEASE_SECONDS
        while True:
            try:
                return await self._once(call, index, self._timeout_seconds or ATTEMPT_SECONDS[call.kind])
            except MHSMError as error:
                if not isinstance(error, NotFresh) or real_clock.monotonic() > until:
                    outages.name_partition(error, index)
                    raise
            await _wait_for_first((), LEASE_PAUSE_SECONDS)

    async def _once(self, call: Call[T], index: int, seconds: float) -> T:
        may_stream = self._streaming and streamed_calls.is_streamable(call)
        # A stream's timeouts are timers of the event loop.
        if self._closed or not may_stream or real_clock.is_monotonic_replaced():
            return await self._unary(call, index, seconds)
        stream, deadline = self._streams[index], real_clock.monotonic() + seconds
        response = await stream.send(call, deadline)
        if response is not None:
            self._balancer.stay(index)
            return call.parse(response)
        result = await self._unary(call, index, deadline - real_clock.monotonic())
        if not self._closed:
            stream.record_unary_success(lambda: self._stub(call.stub, index).StreamCalls())
        return result

    async def _unary(self, call: Call[T], index: int, seconds: float) -> T:
        method = getattr(self._stub(call.stub, index), call.method)
        try:
            response = await method(call.request, timeout=real_clock.RpcTimeout(seconds))
        except grpc.RpcError as error:
            raise call.failed(error) from None
        except asyncio.CancelledError:
            if self._cancelled_by_close():
                closed = CallIndefinite("the client was closed; the outcome is not known")
                raise (for_read(closed) if call.is_read_only else closed) from None
            raise
        return call.parse(response)

    def _stub(self, kind: Callable[[Any], Any], index: int) -> Any:
        if self._closed:
            raise PoolClosed
        return kind(self._channels[index])

    def _cancelled_by_close(self) -> bool:
        # grpc raises CancelledError both when close() ends a call and when the task is cancelled.
        task = asyncio.current_task()
        return self._closed and not (task and task.cancelling())

    def _begin(self, call: Call[T], step: Send) -> asyncio.Future[T]:
        pending = asyncio.ensure_future(self._once(call, step.index, step.seconds))
        # Retrieve the exception, or asyncio logs it when the attempt is abandoned.
        pending.add_done_callback(lambda done: done.cancelled() or done.exception())
        return pending

    def _check_health(self, index: int) -> None:
        check = asyncio.create_task(self._check(index))
        self._checks.add(check)
        check.add_done_callback(self._checks.discard)

    async def _check(self, index: int) -> None:
        from grpc_health.v1 import health_pb2, health_pb2_grpc

        try:
            stub = self._stub(health_pb2_grpc.HealthStub, index)
            result = await stub.Check(
                health_pb2.HealthCheckRequest(), timeout=real_clock.RpcTimeout(HEALTH_SECONDS)
            )
        except (grpc.RpcError, PoolClosed):
            return
        if result.status == health_pb2.HealthCheckResponse.SERVING:
            self._balancer.record_healthy(index)


async def _wait_for_first(pending: Collection[asyncio.Future[T]], seconds: float) -> asyncio.Future[T] | None:
    """Return the first future in ``pending`` to complete, or None if none completes within ``seconds``."""
    if real_clock.is_monotonic_replaced():  # the event loop's timers may never fire
        ended = threading.Event()
        timer: asyncio.Future[Any] = asyncio.get_running_loop().run_in_executor(None, ended.wait, seconds)
        try:
            await asyncio.wait([*pending, timer], return_when=asyncio.FIRST_COMPLETED)
        finally:
            ended.set()
        return next((attempt for attempt in pending if attempt.done()), None)
    if not pending:
        await asyncio.sleep(seconds)
        return None
    done, _ = await asyncio.wait(pending, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
    return next(iter(done), None)
