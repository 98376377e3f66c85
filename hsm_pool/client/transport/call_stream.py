"""Lets the synchronous client send many small calls to a partition over one gRPC stream.

:mod:`hsm_pool.client.transport.streamed_calls` explains which calls use a stream, and why.
"""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

import grpc

from hsm_pool.client import real_clock
from hsm_pool.client.calls import Call
from hsm_pool.client.errors import PoolClosed, from_rpc
from hsm_pool.client.transport import streamed_calls
from hsm_pool.client.transport.streamed_calls import OpeningPolicy, PendingCall, StreamState
from hsm_pool.client.transport.token_cache import Metadata
from mhsm.crypto.v1 import crypto_pb2

_Start = Callable[[Iterator[crypto_pb2.StreamCallsRequest]], Any]
_STOP_SECONDS = 0.5
"""How long a fork waits for each step of ending a stream."""

_opening = threading.Lock()
"""Guards ``_exchanges`` and the opening policies. It is also held during a fork."""
_exchanges: weakref.WeakSet[_Exchange] = weakref.WeakSet()


class CallStream:
    """Sends calls to one partition over a shared gRPC stream. Thread-safe.

    The stream is opened when calls become frequent, and is closed when it is idle.
    """

    def __init__(self) -> None:
        self._policy = OpeningPolicy()
        self._exchange: _Exchange | None = None

    def send(self, call: Call[Any], deadline: float, metadata: Metadata) -> Any:
        """Send a call over the stream and return its response, or None if the caller must use a unary RPC.

        Raises:
            MHSMError: The call failed or timed out.
        """
        return self._exchange.send(call, deadline, metadata) if self._exchange else None

    def record_unary_success(self, start: _Start, metadata: Metadata) -> None:
        """Record a successful unary call that could have been sent over a stream.

        After several such calls in a short time, this calls ``start`` to open the StreamCalls RPC.
        """
        with _opening:
            state = self._policy.record_unary_success(real_clock.monotonic())
            if state:
                state.metadata = metadata
                with suppress(PoolClosed):
                    self._exchange = _Exchange(state, start)
                    _exchanges.add(self._exchange)


class _Exchange:
    """Manages one open gRPC stream (a StreamCalls RPC) to a partition. Thread-safe.

    Messages are sent and received on gRPC's own daemon threads, until the RPC ends or the stream becomes
    idle.
    """

    def __init__(self, state: StreamState, start: _Start) -> None:
        self._state = state
        self._lock = threading.Lock()
        self._changed = threading.Condition(self._lock)
        self._threads: list[threading.Thread] = []
        self._done = threading.Event()
        with self._lock:
            self._rpc = start(self._messages())
        self._rpc.add_done_callback(partial(self._end, threading.current_thread()))

    def send(self, call: Call[Any], deadline: float, metadata: Metadata) -> Any:
        ended = threading.Lock()  # cheaper than an Event
        ended.acquire()
        pending = PendingCall(call, deadline, ended.release)
        with self._lock:
            if not self._state.offer(pending, metadata):
                return None
            self._changed.notify()
        if not ended.acquire(timeout=min(max(0.0, deadline - real_clock.monotonic()), threading.TIMEOUT_MAX)):
            with self._lock:
                self._state.withdraw(pending)
            raise streamed_calls.timed_out()
        return pending.response()

    def stop(self) -> None:
        """Let the calls in flight finish, end the RPC, and wait for gRPC's threads to exit."""
        with self._lock:
            self._state.stop()
            self._changed.notify()
        if not self._done.wait(_STOP_SECONDS):
            self._rpc.cancel()
            self._done.wait(_STOP_SECONDS)
        for thread in self._threads:
            thread.join(_STOP_SECONDS)

    def _messages(self) -> Iterator[crypto_pb2.StreamCallsRequest]:
        """Yield the stream's request messages, and read the response to each before yielding the next.

        gRPC runs this generator on its own thread. Reading the responses here avoids a second thread and the
        cost of switching to it.
        """
        self._threads.append(threading.current_thread())
        with self._lock:
            state, rpc = self._state, self._rpc
        message = crypto_pb2.StreamCallsRequest()
        while True:
            yield message
            try:
                response = next(rpc)
            except (grpc.RpcError, StopIteration):
                return  # the done callback ends the calls
            with self._lock:
                state.deliver(response)
                self._changed.wait_for(lambda: state.waiting or state.ended, streamed_calls.IDLE_SECONDS)
                if not state.waiting:
                    state.stop()
                    return
                message = state.next_message(real_clock.monotonic())

    def _end(self, opener: threading.Thread, _: object) -> None:
        """Complete the pending calls. This is the callback that gRPC runs when the streaming RPC ends.

        It normally runs on the channel's thread. If the RPC had already ended when the callback was added, it
        runs on ``opener``, the thread that opened the stream.
        """
        # A cancelled RPC is its own error, and exception() would raise.
        error = self._rpc if self._rpc.cancelled() else self._rpc.exception()
        with self._lock:
            self._state.end(partial(from_rpc, error) if error else None)
            self._changed.notify()
        if threading.current_thread() is not opener:
            self._threads.append(threading.current_thread())
        self._done.set()


def _stop_before_fork() -> None:
    """End all streams before the process forks.

    gRPC is unusable in the child process if any thread was running gRPC code during the fork.
    """
    _opening.acquire()
    while _exchanges:
        with suppress(KeyError):  # the last one was collected meanwhile
            _exchanges.pop().stop()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_stop_before_fork, after_in_parent=_opening.release, after_in_child=_opening.release
    )
