"""The synchronous client's stream to one partition; see :mod:`hsm_pool.client.streamed_calls`."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import grpc

from hsm_pool.client import streamed_calls
from hsm_pool.client.calls import Call
from hsm_pool.client.errors import PoolClosed, from_rpc
from hsm_pool.client.streamed_calls import OpeningPolicy, PendingCall, StreamState
from mhsm.crypto.v1 import crypto_pb2


class CallStream:
    """Opens a stream to a partition while it is useful, and sends calls over it. Thread-safe."""

    def __init__(self) -> None:
        self._process_id = os.getpid()
        self._lock = threading.Lock()
        self._changed = threading.Condition(self._lock)
        self._policy = OpeningPolicy()
        self._state = StreamState()
        self._rpc: Any = None

    def is_inherited(self) -> bool:
        """Return whether this is a copy in a forked process, which has none of the stream's threads."""
        return self._process_id != os.getpid()

    def send(self, call: Call[Any], deadline: float) -> Any:
        """Send a call and return its response message, or None if it must be sent as a unary call.

        Raises:
            MHSMError: The call failed or timed out.
        """
        ended = threading.Lock()  # cheaper than an Event
        ended.acquire()
        pending = PendingCall(call, deadline, ended.release)
        with self._lock:
            state = self._state
            if not state.offer(pending):
                return None
            self._changed.notify()
        if not ended.acquire(timeout=min(max(0.0, deadline - time.monotonic()), threading.TIMEOUT_MAX)):
            with self._lock:
                state.withdraw(pending)
            raise streamed_calls.timed_out()
        return pending.response()

    def record_unary_success(self, start: Callable[[Iterator[Any]], Any]) -> None:
        """Count a call that a stream could have carried. If a stream should open, ``start`` its RPC."""
        with self._lock:
            state = self._policy.record_unary_success(time.monotonic())
            if state is None:
                return
            try:
                rpc = start(self._exchange(state))
            except PoolClosed:
                return
            self._state, self._rpc = state, rpc
        rpc.add_done_callback(lambda _: self._end(state, rpc))

    def _exchange(self, state: StreamState) -> Iterator[crypto_pb2.StreamCallsRequest]:
        """Yield the stream's requests and read the response to each, until the stream ends or is idle.

        gRPC iterates on a daemon thread of its own. Reading there too saves a thread and a hand-over.
        """
        with self._lock:
            rpc = self._rpc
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
                    state.end()
                    return
                message = state.next_message(time.monotonic())

    def _end(self, state: StreamState, rpc: Any) -> None:
        error = rpc.exception()
        with self._lock:
            state.end(partial(from_rpc, error) if error else None)
            self._changed.notify_all()
