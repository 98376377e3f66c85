"""Decides which calls are sent over a shared gRPC stream (StreamCalls), and tracks those calls.

This module does no I/O, so that the synchronous and asynchronous clients can share it.

Most of a unary call's cost is gRPC's per-call setup. A client that keeps sending small cryptographic
operations to a partition therefore opens a stream in the background, and uses it once the partition has
accepted it.

Only one message is in flight on a stream at a time. Calls that arrive in the meantime are sent together in
the next message. A call is sent as an ordinary unary call instead if the stream cannot accept it, or if the
partition declines to run it on the stream.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.client.calls import Call
from hsm_pool.client.errors import NoResponse, for_read, from_status
from hsm_pool.client.transport.token_cache import Metadata
from hsm_pool.errors import MHSMError
from mhsm.crypto.v1 import crypto_pb2

IDLE_SECONDS: Final = 1.0
CALLS_BEFORE_OPENING: Final = 4
"""The number of successful unary calls to a partition after which a stream is opened. The count restarts
after IDLE_SECONDS without a call.
"""
REOPEN_SECONDS: Final = 10.0
"""The pause before the next attempt if a partition did not accept a stream."""
_WAITING_MAX: Final = 8 * limits.STREAMED_CALLS_MAX

_PARSERS: Final = {
    method: getattr(crypto_pb2, f"{method}Response").FromString for method in limits.STREAMED_METHODS
}
_PRIVATE: Final = frozenset({"Sign", "Decrypt", "UnwrapKey"})
_SLOW: Final = ("RS", "PS", "ML-")
"""Prefixes of the algorithms whose private-key operations are too slow for a stream. A partition always
defers them, which tells the client to send a unary call instead.
"""


def is_traced() -> bool:
    """Return whether OpenTelemetry's gRPC instrumentation is loaded.

    The instrumentation traces RPCs, so each call then needs its own RPC and cannot share a stream.
    """
    return "opentelemetry.instrumentation.grpc" in sys.modules


def is_streamable(call: Call[Any]) -> bool:
    """Return whether a call is a single cryptographic operation that is small and fast."""
    batch_field, request = limits.STREAMED_METHODS.get(call.method), call.request
    return (
        batch_field is not None
        and len(getattr(request, batch_field)) == 1
        and not (call.method in _PRIVATE and request.algorithm.startswith(_SLOW))
        and request.ByteSize() <= limits.STREAMED_CALL_BYTES_MAX
    )


@dataclass(slots=True, eq=False)
class PendingCall:
    call: Call[Any]
    deadline: float
    """The attempt's deadline, as a value of ``real_clock.monotonic()``."""
    wake: Callable[[], object]
    """Called once, when the attempt has ended."""
    outcome: crypto_pb2.StreamedResult | MHSMError | None = field(default=None, repr=False)
    """The partition's result or the error that broke the stream; None if the call was not sent."""

    def response(self) -> Any:
        """Return the finished call's response, or None if it must be sent again as a unary call.

        Raises:
            MHSMError: The attempt failed.
        """
        outcome = self.outcome
        if isinstance(outcome, MHSMError):
            raise for_read(outcome)
        if outcome is None or outcome.deferred:
            return None
        if outcome.HasField("error"):
            raise for_read(from_status(outcome.error))
        return _PARSERS[self.call.method](outcome.response)


def timed_out() -> NoResponse:
    """Return the error for a streamed call that timed out. It is the same as for a unary call."""
    return NoResponse("no response (deadline_exceeded)")


class StreamState:
    """Tracks the queued and in-flight calls of one stream. Not thread-safe."""

    def __init__(self) -> None:
        self.accepted = False
        """Whether the partition has responded to the first message, which is empty."""
        self.ended = False
        self.metadata: Metadata = None
        """The bearer token with which the stream was opened, if the client has a credential."""
        self.waiting: list[PendingCall] = []
        self._sent: list[PendingCall] = []

    def offer(self, pending: PendingCall, metadata: Metadata = None) -> bool:
        """Queue a call for the next message, or return False if the stream cannot take it.

        A call with a renewed token stops the stream, which would fail when its own token expires.
        """
        if metadata != self.metadata:
            self.stop()
        if not self.accepted or self.ended or len(self.waiting) >= _WAITING_MAX:
            return False
        self.waiting.append(pending)
        return True

    def withdraw(self, pending: PendingCall) -> None:
        """Remove a call from the queue, because its caller has stopped waiting for it."""
        if pending in self.waiting:
            self.waiting.remove(pending)

    def next_message(self, now: float) -> crypto_pb2.StreamCallsRequest:
        """Remove a batch of calls from the queue, and return one request message that contains them."""
        self._sent = self.waiting[: limits.STREAMED_CALLS_MAX]
        del self.waiting[: limits.STREAMED_CALLS_MAX]
        message = crypto_pb2.StreamCallsRequest()
        for pending in self._sent:
            message.calls.add(
                method=pending.call.method,
                request=pending.call.request.SerializeToString(),
                timeout_ms=max(1, int(min(pending.deadline - now, limits.CRYPTO_SECONDS_MAX) * 1000)),
            )
        return message

    def deliver(self, response: crypto_pb2.StreamCallsResponse) -> None:
        """Pass each result of the most recent request message to the call that is waiting for it."""
        self.accepted = True
        sent, self._sent = self._sent, []
        for pending, result in zip(sent, response.results, strict=False):
            pending.outcome = result
            pending.wake()

    def stop(self) -> None:
        """Stop sending messages on this stream. Queued calls are sent as unary calls instead."""
        self.ended = True
        waiting, self.waiting = self.waiting, []
        for pending in waiting:
            pending.wake()

    def end(self, error: Callable[[], MHSMError] | None) -> None:
        """Stop the stream, and complete the calls that were sent but have no response yet.

        Each of these calls fails with an exception that ``error()`` creates. If ``error`` is None, they do
        not fail, and are sent again as unary calls instead.
        """
        self.stop()
        sent, self._sent = self._sent, []
        for pending in sent:
            pending.outcome = error() if error else None
            pending.wake()


class OpeningPolicy:
    """Decides when to open a stream to one partition. Not thread-safe."""

    def __init__(self) -> None:
        self._state: StreamState | None = None
        self._opened_at = self._called_at = -math.inf
        self._calls = 0

    def record_unary_success(self, now: float) -> StreamState | None:
        """Count a unary call that a stream could have carried. Return a new stream's state if one is due."""
        last = self._state
        if last and not (last.ended and (last.accepted or now - self._opened_at >= REOPEN_SECONDS)):
            return None
        self._calls = self._calls + 1 if now - self._called_at < IDLE_SECONDS else 1
        self._called_at = now
        if self._calls < CALLS_BEFORE_OPENING:
            return None
        self._state, self._opened_at, self._calls = StreamState(), now, 0
        return self._state
