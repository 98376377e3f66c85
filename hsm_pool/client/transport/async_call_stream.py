"""Lets the asyncio client send many calls to one partition over a single gRPC stream.

See :mod:`hsm_pool.client.transport.streamed_calls` for how the stream is used.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import grpc

from hsm_pool.client import real_clock
from hsm_pool.client.calls import Call
from hsm_pool.client.errors import NoResponse, from_rpc
from hsm_pool.client.transport import streamed_calls
from hsm_pool.client.transport.streamed_calls import OpeningPolicy, PendingCall, StreamState
from hsm_pool.client.transport.token_cache import Metadata
from mhsm.crypto.v1 import crypto_pb2


class AsyncCallStream:
    """Sends calls to a partition over a stream, which is open only while calls are frequent.

    Use it in one event loop only.
    """

    def __init__(self) -> None:
        self._changed = asyncio.Event()
        self._policy = OpeningPolicy()
        self._state = StreamState()
        self._tasks: set[asyncio.Task[None]] = set()
        """The task of the open stream, and of any stopped one that has not ended yet."""

    async def close(self) -> None:
        """End the stream. Calls in flight raise NoResponse."""
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    async def send(self, call: Call[Any], deadline: float, metadata: Metadata) -> Any:
        """Send a call over the stream and return its response.

        Return None if the stream cannot take the call. The caller must then send it as a unary RPC.

        Raises:
            MHSMError: The call failed or timed out.
        """
        ended, state = asyncio.Event(), self._state
        pending = PendingCall(call, deadline, ended.set)
        if not state.offer(pending, metadata):
            return None
        self._changed.set()
        try:
            async with asyncio.timeout(deadline - real_clock.monotonic()):
                await ended.wait()
        except TimeoutError:
            raise streamed_calls.timed_out() from None
        finally:
            state.withdraw(pending)
        return pending.response()

    def record_unary_success(self, start: Callable[[], Any], metadata: Metadata) -> None:
        """Count a successful unary RPC that could have been sent over a stream instead.

        After several such calls in a short time, this method opens a stream for later calls. ``start`` is the
        function that starts the streaming RPC (StreamCalls).
        """
        state = self._policy.record_unary_success(real_clock.monotonic())
        if state:
            state.metadata = metadata
            self._state = state
            task = asyncio.create_task(self._exchange(state, start))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _exchange(self, state: StreamState, start: Callable[[], Any]) -> None:
        """Send queued calls over the stream, one message at a time, and deliver the responses to the callers.

        Return when the stream ends, or when no call is queued within the idle timeout.
        """
        rpc, message = start(), crypto_pb2.StreamCallsRequest()
        try:
            while True:
                with suppress(asyncio.InvalidStateError):  # the stream has ended, and read() tells why
                    await rpc.write(message)
                response = await rpc.read()
                if not isinstance(response, crypto_pb2.StreamCallsResponse):
                    return
                state.deliver(response)
                if not await self._wait_for_calls(state) or rpc.done():
                    return
                message = state.next_message(real_clock.monotonic())
        except grpc.RpcError as error:
            state.end(partial(from_rpc, error))
        finally:
            state.end(lambda: NoResponse("the stream was closed"))
            rpc.cancel()

    async def _wait_for_calls(self, state: StreamState) -> bool:
        """Wait for a call to be queued. Return False if none arrives within the idle timeout.

        If the event loop is busy, a call may be queued after the timeout has passed but before this method
        resumes. The result is False in that case too, because the partition may already have closed the idle
        stream.
        """
        try:
            async with asyncio.timeout(streamed_calls.IDLE_SECONDS):
                while not (state.waiting or state.ended):
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            return False
        return not state.ended
