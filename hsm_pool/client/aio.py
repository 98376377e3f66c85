"""The asyncio client, with the same methods as :class:`hsm_pool.client.pool.Pool`."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import AsyncIterator, Callable, Collection, Iterable
from functools import partial
from pathlib import Path
from typing import Any, Self, TypeVar, Unpack

import grpc

from hsm_pool.client import key_names, real_clock, stubs
from hsm_pool.client.async_methods import AsyncMethods
from hsm_pool.client.calls import ATTEMPT_SECONDS, CALL_SECONDS, LEASE_PAUSE_SECONDS, LEASE_SECONDS, Call
from hsm_pool.client.connection import Connection, load_running
from hsm_pool.client.errors import CallIndefinite, NoResponse, PoolClosed, for_read, from_rpc
from hsm_pool.client.fields import PoolOptions
from hsm_pool.client.transport import channels, outages, streamed_calls
from hsm_pool.client.transport.async_call_stream import AsyncCallStream
from hsm_pool.client.transport.certificate_watch import CertificateWatch
from hsm_pool.client.transport.handshakes import Handshakes
from hsm_pool.client.transport.hedged_call import HEALTH_SECONDS, Balancer, HealthCheck, HedgedCall, Send
from hsm_pool.client.transport.token_cache import DEFAULT_SCOPE, Credential, Metadata, TokenCache
from hsm_pool.errors import MHSMError, NotFresh, Unauthenticated
from mhsm.crypto.v1 import crypto_pb2

__all__ = ["AsyncPool"]

T = TypeVar("T")

_THREAD_EXIT_SECONDS = 0.25  # grpc.aio does not always wait for its thread when the last channel is freed
_closed_at = 0.0
_polling_processes: set[int] = set()
"""The IDs of the processes (this one or its ancestors) that had a grpc.aio thread at their last fork."""


def _record_polling_thread() -> None:
    # All grpc.aio channels share one thread. A child inherits its state but not the thread, so even a new
    # channel hangs or aborts the process. gRPC has no public way to ask whether the thread is running.
    for thread in threading.enumerate():
        if "_poll_wrapper" in thread.name and thread.is_alive():
            thread.join(_closed_at + _THREAD_EXIT_SECONDS - real_clock.monotonic())
    if any("_poll_wrapper" in thread.name for thread in threading.enumerate()):
        _polling_processes.add(os.getpid())
    else:
        _polling_processes.discard(os.getpid())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_record_polling_thread)


class AsyncPool(AsyncMethods):
    """An asyncio client that fails over between partitions.

    It takes the same arguments as :class:`hsm_pool.client.pool.Pool`. ``credential`` may also be an
    ``AsyncTokenCredential``. The client can be created outside an event loop. Its first call binds it to that
    call's loop and process, and a call from any other raises RuntimeError.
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
        self._tokens = None if credential is None else TokenCache(credential, credential_scope)
        self._watch_certificate = partial(
            CertificateWatch, connection, client if token is None and credential is None else None
        )
        self._open_channels = partial(
            channels.open_channels, connection, client, token, has_credential=credential is not None
        )
        self._certificate = self._watch_certificate()
        # A channel is bound to the loop in which it is opened, so only its arguments are prepared here.
        self._channel_openers = self._open_channels(_channel_opener)
        self._channels: list[grpc.aio.Channel] = []
        self._retired_channels: list[grpc.aio.Channel] = []
        """The channels with an earlier certificate. They stay open for the calls in progress."""
        self._handshakes = Handshakes(
            partial(_connect, self._channels), range(len(connection.partitions)) if partition is None else ()
        )
        self._stubs: dict[tuple[Any, int], Any] = {}
        self._loop: asyncio.AbstractEventLoop | None = None
        self._process_id = 0
        self._streaming = streaming and not streamed_calls.is_traced()
        self._streams = [AsyncCallStream() for _ in connection.partitions]
        self._balancer = Balancer(len(connection.partitions))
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
        """Close all channels, and stop using the credential.

        Later calls raise PoolClosed. Mutations in progress raise CallIndefinite, because their outcome is
        unknown.
        """
        if self._closed or self._loop is None or self._process_id != os.getpid():
            self._closed = True  # this process has no open channels
            return
        if not self._loop.is_closed():
            self._check_loop()
            self._balancer.queues.close()
        self._closed = True
        is_renewing = self._tokens is not None and self._tokens.close()
        for check in self._checks:
            check.cancel()
        for stream in self._streams:
            await stream.close()
        for channel in (*self._channels, *self._retired_channels):
            await channel.close()
        # grpc.aio stops its thread only when the last channel is freed. Until then, a fork is unsafe.
        self._channels.clear()
        self._retired_channels.clear()
        self._stubs.clear()
        global _closed_at
        _closed_at = real_clock.monotonic()
        if self._tokens and is_renewing:
            await asyncio.to_thread(self._tokens.join)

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
        self._check_loop()
        seconds = await self._wait_for_token(self._timeout_seconds or CALL_SECONDS["crypto"])
        index = partition if partition is not None else self._pinned or 0
        await self._wait_for_connection(index, seconds)
        stream = self._stub(stubs.crypto_service, index).StreamOperations(
            map(key_names.with_resource_name, requests), metadata=self._metadata()
        )
        responses = aiter(stream)
        try:
            # The shield keeps gRPC from replacing the caller's cancellation; see _result_of.
            while (response := await asyncio.shield(anext(responses, None))) is not None:
                yield response
        except grpc.RpcError as error:
            failure = for_read(from_rpc(error))
            self._record_error(failure)
            raise failure from None
        except asyncio.CancelledError:
            if self._cancelled_by_close():
                raise NoResponse("the client was closed") from None
            raise
        finally:
            stream.cancel()

    async def _control_regions(self, control: Callable[[Connection], None]) -> None:
        await asyncio.to_thread(control, self.connection)

    def _check_loop(self) -> None:
        """Open channels on the first call and after a renewal. Reject calls from another loop or process."""
        if self._closed:
            raise PoolClosed
        loop = asyncio.get_running_loop()
        if self._loop is None:
            if _polling_processes - {os.getpid()}:
                raise RuntimeError(
                    "an AsyncPool cannot be used in a process that was forked while grpc.aio was in use; "
                    "fork before the first call of any AsyncPool, or use the start method 'spawn'"
                )
            self._loop = loop
            self._process_id = os.getpid()
            self._channels += [open_channel() for open_channel in self._channel_openers]
            if self._tokens:
                self._tokens.loop = loop
        elif self._process_id != os.getpid():
            raise RuntimeError(
                "an AsyncPool must be used only in the process of its first call; "
                "fork before that call, or use the start method 'spawn'"
            )
        elif loop is not self._loop:
            raise RuntimeError(
                "an AsyncPool must be used only in the event loop of its first call; "
                "create one client for each loop"
            )
        if self._certificate.is_renewed():
            certificate, opened = self._watch_certificate(), self._open_channels(grpc.aio.secure_channel)
            self._retired_channels += self._channels
            self._channels[:] = opened
            self._stubs.clear()
            self._certificate = certificate

    async def _run(self, call: Call[T]) -> T:
        total = self._timeout_seconds or CALL_SECONDS[call.kind]
        if self._pinned is not None:
            return await self._once(call, self._pinned, total)
        self._check_loop()
        now = real_clock.monotonic()
        deadline = now + total
        sleeper = _Sleeper()
        hedged_call = HedgedCall(
            self._balancer, call, deadline, sleeper.wake, streamed=self._is_streamed(call)
        )
        is_single_streamed_call = hedged_call.streamed and not hedged_call.has_concurrent_calls
        try:
            hedged_call.start(now)
            if hedged_call.is_queued:
                await sleeper.sleep(total, is_queued=True)
            elif not is_single_streamed_call:
                # The loop may start thousands of other tasks before it sends this request. Let it do so
                # before the attempt's timeout begins. A single streamed call is too short for this cost.
                await asyncio.sleep(0)
            if self._tokens:
                await self._wait_for_token(deadline - real_clock.monotonic())
            while pause := self._handshakes.pause_for_any(deadline, self._balancer.record_unhealthy):
                await _wait_for_first((), pause)
            return await self._fail_over(call.with_new_id(), hedged_call, sleeper)
        except MHSMError as error:
            self._record_error(error)
            raise
        finally:
            hedged_call.close(real_clock.monotonic())

    async def _fail_over(self, call: Call[T], hedged_call: HedgedCall, sleeper: _Sleeper) -> T:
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
                            pending[await self._begin(call, step)] = index
                            continue
                        result = await self._attempt(call, index, step.seconds, streamed=hedged_call.streamed)
                    elif not pending:
                        await sleeper.sleep(step, is_queued=hedged_call.is_queued)
                        continue
                    else:
                        done = await _wait_for_first(pending, step)
                        if done is None:
                            continue
                        index = pending.pop(done)
                        result = done.result()
                except MHSMError as error:
                    hedged_call.record_failure(
                        index, self._certificate.explain(error), real_clock.monotonic()
                    )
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
        self._check_loop()
        try:
            seconds = await self._wait_for_token(seconds)
            return await self._attempt(call, index, seconds, streamed=self._is_streamed(call))
        except MHSMError as error:
            self._record_error(error)
            raise

    async def _wait_for_token(self, seconds: float) -> float:
        """Wait for the credential if there is no valid token. Return what is left of ``seconds``."""
        if not (self._tokens and (request := self._tokens.pending())):
            return seconds
        deadline = real_clock.monotonic() + seconds
        finished = asyncio.wrap_future(request)
        try:
            await _wait_for_first([finished], self._tokens.wait_seconds(seconds))
        finally:
            finished.cancel()
        self._tokens.require_token(request)
        return deadline - real_clock.monotonic()

    async def _wait_for_connection(self, index: int, seconds: float) -> float:
        """Wait for a handshake in progress. Return what is left of ``seconds``."""
        deadline = real_clock.monotonic() + seconds
        while pause := self._handshakes.pause(index, deadline):
            await _wait_for_first((), pause)
        return deadline - real_clock.monotonic()

    def _is_streamed(self, call: Call[Any]) -> bool:
        return self._streaming and streamed_calls.is_streamable(call)

    async def _attempt(self, call: Call[T], index: int, seconds: float, *, streamed: bool) -> T:
        # A stream's timeouts are timers of the event loop.
        if self._closed or not streamed or real_clock.is_monotonic_replaced():
            return await self._unary(call, index, seconds)
        stream = self._streams[index]
        deadline = real_clock.monotonic() + seconds
        metadata = self._metadata()
        response = await stream.send(call, deadline, metadata)
        if response is not None:
            self._balancer.stay(index)
            return call.parse(response)
        result = await self._unary(call, index, deadline - real_clock.monotonic())
        if not self._closed:
            stream.record_unary_success(
                lambda: self._stub(call.stub, index).StreamCalls(metadata=metadata), metadata
            )
        return result

    async def _unary(self, call: Call[T], index: int, seconds: float) -> T:
        method = getattr(self._stub(call.stub, index), call.method)
        seconds = await self._wait_for_connection(index, seconds)
        try:
            response = await _result_of(
                method(
                    call.request,
                    timeout=real_clock.RpcTimeout(seconds),
                    metadata=call.metadata(self._metadata()),
                )
            )
        except grpc.RpcError as error:
            raise call.failed(error) from None
        except asyncio.CancelledError:
            if self._cancelled_by_close():
                closed = CallIndefinite("the client was closed; the outcome is not known")
                raise (for_read(closed) if call.is_read_only else closed) from None
            raise
        return call.parse(response)

    def _metadata(self) -> Metadata:
        return self._tokens.metadata() if self._tokens else None

    def _record_error(self, error: MHSMError) -> None:
        self._certificate.explain(error)
        if self._tokens and isinstance(error, Unauthenticated):
            self._tokens.record_rejection()

    def _stub(self, kind: Callable[[Any], Any], index: int) -> Any:
        if self._closed:
            raise PoolClosed
        stub = self._stubs.get((kind, index))
        if stub is None:
            stub = self._stubs[kind, index] = kind(self._channels[index])
        return stub

    def _cancelled_by_close(self) -> bool:
        # grpc raises CancelledError both when close() ends a call and when the task is cancelled.
        task = asyncio.current_task()
        return self._closed and not (task and task.cancelling())

    async def _begin(self, call: Call[T], step: Send) -> asyncio.Future[T]:
        waited = step.connect_seconds - await self._wait_for_connection(step.index, step.connect_seconds)
        pending = asyncio.ensure_future(self._unary(call, step.index, step.seconds - waited))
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
                health_pb2.HealthCheckRequest(),
                timeout=real_clock.RpcTimeout(HEALTH_SECONDS),
                metadata=self._metadata(),
            )
        except (grpc.RpcError, PoolClosed):
            return
        if result.status == health_pb2.HealthCheckResponse.SERVING:
            self._balancer.record_healthy(index)


def _channel_opener(*arguments: Any, **options: Any) -> Callable[[], grpc.aio.Channel]:
    return partial(grpc.aio.secure_channel, *arguments, **options)


def _connect(opened: list[grpc.aio.Channel], index: int) -> grpc.ChannelConnectivity:
    if not opened:
        raise PoolClosed
    try:
        return opened[index].get_state(try_to_connect=True)
    except grpc.aio.UsageError:
        raise PoolClosed from None


async def _result_of(rpc: Any) -> Any:
    """Await a unary RPC, and pass the caller's cancellation on unchanged.

    A cancelled grpc.aio call raises a new CancelledError. anyio would not recognise that as its own timeout.
    """
    ended = asyncio.Event()
    rpc.add_done_callback(lambda _: ended.set())
    try:
        await ended.wait()
    except asyncio.CancelledError:
        rpc.cancel()
        raise
    return await rpc


class _Sleeper:
    """A call's sleep, which its queue can end early."""

    _woken: asyncio.Future[None] | None = None

    def wake(self) -> None:
        if self._woken and not self._woken.done():
            self._woken.set_result(None)

    async def sleep(self, seconds: float, *, is_queued: bool) -> None:
        loop = asyncio.get_running_loop()
        self._woken = loop.create_future()
        if not is_queued:
            await _wait_for_first([self._woken], seconds)
            return
        # If a test has stopped the loop's clock, the calls ahead still wake this one. A timer thread for each
        # of thousands of queued calls would delay the timers of those in flight.
        timer = loop.call_later(seconds, self.wake)
        try:
            await self._woken
        finally:
            timer.cancel()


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
