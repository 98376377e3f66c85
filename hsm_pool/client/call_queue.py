"""Limits a client's calls in flight, and queues the others in order. Does no I/O, so both clients share it.

Without a limit, a burst waits inside gRPC, where the wait counts against each attempt's timeout. The attempts
expire and are retried behind the rest of the burst, until almost none reaches a partition in time. A call
therefore waits here, before its first attempt, and holds its slot until its last attempt has ended.

Each kind of work has its own queue, so that slow calls do not delay fast ones.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.client.calls import Call
from hsm_pool.client.hedging import LatencyEstimate
from hsm_pool.errors import Overloaded
from mhsm.keys.v1 import keys_pb2

IN_FLIGHT_MAX: Final = {
    "operations": 24,
    "batches": 12,
    "writes": 32,
    "slow writes": 6,
    "long calls": 8,
}
"""Each limit fits the admission queue of one partition, which may get all of a client's calls."""
_STREAMED: Final = "streamed operations"
_SLOW_WRITES: Final = frozenset({"BatchWrite", "CreateCertificate", "RotateKey"})
"""The methods, other than CreateKey, that may generate an RSA key."""


@dataclass(slots=True, eq=False)
class Ticket:
    """One call's position in a queue. Times are in monotonic seconds."""

    arrived_at: float
    deadline: float
    started_at: float | None = None
    """When the call got its slot. None if it is still waiting or was rejected."""


class CallQueue:
    """The slots and the waiting calls for one kind of work. Thread-safe.

    A waiting call needs no timer. All calls in a queue have the same timeout, so those ahead of it end before
    its deadline, and then :meth:`leave` starts or rejects it.
    """

    def __init__(self, name: str, in_flight_max: int) -> None:
        self.name = name
        self.in_flight = 0
        self._in_flight_max = in_flight_max
        self._lock = threading.Lock()
        self._waiting: OrderedDict[Ticket, Callable[[], object]] = OrderedDict()
        self._duration = LatencyEstimate()
        self._last_failure = ""

    def try_start(self, ticket: Ticket, wake: Callable[[], object] | None = None) -> bool:
        """Give the call a slot and return True if one is free. Otherwise queue it, if ``wake`` is given.

        ``wake`` is called once, when the call is started or rejected, and must not block. In every case, the
        caller must finally call :meth:`leave`.
        """
        with self._lock:
            if self.in_flight < self._in_flight_max:
                self.in_flight += 1
                ticket.started_at = ticket.arrived_at
                return True
            if wake:
                self._waiting[ticket] = wake
            return False

    def require_started(self, ticket: Ticket) -> None:
        """Raise Overloaded if a call has finished waiting and has no slot."""
        if ticket.started_at is not None:
            return
        message = (
            f"the client is overloaded: the call was not sent, because the {self.name} queued before it "
            "did not finish in time; send fewer calls at once, or increase timeout_seconds"
        )
        if self._last_failure:
            message += f" (the previous call failed with {self._last_failure})"
        raise Overloaded(message, client_queue=self.name)

    def leave(self, ticket: Ticket, now: float, failure: str = "") -> None:
        """Remove a call and pass its slot on. ``failure`` is the name of its exception, if it raised one."""
        with self._lock:
            if ticket.started_at is None:
                self._waiting.pop(ticket, None)
                return
            self.in_flight -= 1
            self._last_failure = failure
            if not failure:
                self._duration.add_sample(now - ticket.started_at)
            while self._waiting and self.in_flight < self._in_flight_max:
                oldest, wake = self._waiting.popitem(last=False)
                if self._can_finish(oldest, now):
                    self.in_flight += 1
                    oldest.started_at = now
                wake()

    def _can_finish(self, ticket: Ticket, now: float) -> bool:
        """Return whether a call has enough time left to be sent.

        Under sustained overload, every call reaches the head of the queue just before its deadline. If those
        calls were sent, all would time out.
        """
        # The mean is doubled because a partition queues a call for at most half of its remaining time.
        needed = max(self._duration.late_seconds, 2 * self._duration.mean)
        # A few slow calls must not cause the rejection of calls that have hardly waited.
        return ticket.deadline - now > min(needed, now - ticket.arrived_at)


class CallQueues:
    """All queues of one client."""

    def __init__(self, partitions: int) -> None:
        sizes = {**IN_FLIGHT_MAX, _STREAMED: partitions * limits.STREAMED_CALLS_MAX}
        self._queues = {name: CallQueue(name, size) for name, size in sizes.items()}

    @property
    def in_flight(self) -> int:
        return sum(queue.in_flight for queue in self._queues.values())

    def select(self, call: Call[Any], *, streamed: bool) -> CallQueue:
        return self._queues[_STREAMED if streamed else _queue_name(call)]


def _queue_name(call: Call[Any]) -> str:
    if call.kind == "mutation":
        creates_rsa_key = call.method == "CreateKey" and call.request.key_type == keys_pb2.KEY_TYPE_RSA
        return "slow writes" if creates_rsa_key or call.method in _SLOW_WRITES else "writes"
    if call.kind in {"slow_read", "ceremony"}:
        return "long calls"
    batch_field = limits.STREAMED_METHODS.get(call.method)
    if batch_field and len(getattr(call.request, batch_field)) > 1:
        return "batches"
    return "operations"
