"""Limits a client's calls in flight, and queues the others in order. Does no I/O, so both clients share it.

Without a limit, a burst waits inside gRPC, where the wait counts against each attempt's timeout. The attempts
expire and are retried behind the rest of the burst, until almost none reaches a partition in time. A call
therefore waits here before each round, in which it tries each partition once.

Each kind of work has its own queue, so that slow calls do not delay fast ones. Within a queue, a call passes
these gates in order. The limits grow from gate to gate, so neither a target nor a vault can fill the queue.
A target's limit is a multiple of the slots that its vault has free. It is therefore highest for a target that
is alone, and slow targets give slots back while others need them.

======= ======================================== =====================
gate    shared by                                kept during a backoff
======= ======================================== =====================
target  the calls of one method on one object    yes
retries one vault's calls after a failed round   yes
vault   the calls to one vault, or to the HSM    no
slots   all calls                                no
======= ======================================== =====================

The first two are the retry budget: they limit the rate of retries, however many calls are failing.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.client.calls import Call
from hsm_pool.client.transport.hedging import LatencyEstimate
from hsm_pool.errors import Overloaded
from mhsm.keys.v1 import keys_pb2

IN_FLIGHT_MAX: Final = {
    "operations": 24,
    "batches": 12,
    "writes": 32,
    "slow writes": 6,
    "long calls": 8,
}
"""The limits for a target that is alone. Its vault gets about an eighth more, and all vaults together a
quarter more. That still fits the call queue of one partition, which may get all of a client's calls.
"""
_STREAMED_CALLS_MAX: Final = limits.PARTITIONS * (limits.OPERATIONS_PAUSED_MAX + 1)
"""A partition defers a slow streamed call to a worker. With more calls, one target would occupy them all."""
FAILING_CALLS_MAX: Final = 2
"""The limit of a target whose last round failed."""
RETRYING_CALLS_MAX: Final = 12
"""The limit of a vault's retries."""
_STREAMED: Final = "streamed operations"
_SLOW_WRITES: Final = frozenset({"BatchWrite", "CreateCertificate", "RotateKey"})
"""The methods, other than CreateKey, that may generate an RSA key."""

_GateKey = tuple[str, ...]
"""A gate's kind, followed by the names that identify it."""
_SLOTS: Final = ("slots",)


@dataclass(slots=True, eq=False)
class Ticket:
    """One call's position in a queue. Times are in monotonic seconds."""

    target: _GateKey
    vault: str
    deadline: float
    wake: Callable[[], object]
    """Called when a waiting call is started or rejected, and when the queue is closed. It must not block."""
    path: tuple[_GateKey, ...] = ()
    queued_at: float = 0.0
    started_at: float | None = None
    """When the call got its slot. None while it has none."""
    is_rejected: bool = False


@dataclass(slots=True)
class _Gate:
    holders: set[Ticket] = field(default_factory=set)
    waiting: OrderedDict[Ticket, None] = field(default_factory=OrderedDict)
    failure: str = ""
    """For a target, the name of the error with which its last round failed."""


class CallQueue:
    """The gates for one kind of work. A gate exists only while calls use it. Thread-safe."""

    def __init__(self, name: str, in_flight_max: int) -> None:
        self.name = name
        self.is_closed = False
        self._target_max = in_flight_max
        eighth = max(1, in_flight_max // 8)
        self._headroom = max(1, eighth - 1)
        """A target gets its whole limit while its vault has more free slots than this."""
        self._limits = {
            "retries": min(RETRYING_CALLS_MAX, in_flight_max - in_flight_max // 4),
            "vault": in_flight_max + eighth,
            "slots": in_flight_max + 2 * eighth,
        }
        self._lock = threading.Lock()
        self._gates: dict[_GateKey, _Gate] = {}
        self._only_call: Ticket | None = None
        """A call that has the queue to itself. To save time, it passes the gates only once that matters."""
        self._duration = LatencyEstimate()
        self._last_failure = ""

    @property
    def is_in_use(self) -> bool:
        return bool(self._gates or self._only_call)

    def join(self, ticket: Ticket, now: float) -> None:
        """Give a new call a slot, or queue it. In both cases, the caller must finally call :meth:`leave`."""
        with self._lock:
            ticket.path = (ticket.target, ("vault", ticket.vault), _SLOTS)
            ticket.queued_at = now
            if self.is_in_use:
                self._register_only_call()
                self._advance(ticket, ticket.path, now)
            else:
                ticket.started_at = now
                self._only_call = ticket

    def back_off(self, ticket: Ticket, now: float, failure: str) -> int:
        """Pass the slot on after a failed round. Return how many calls wait for the same retry budget."""
        with self._lock:
            self._register_only_call()
            self._record_outcome(ticket, failure, now)
            ticket.started_at = None
            self._release(ticket, ticket.path[-2:], now)
            return sum(len(self._gates[key].waiting) for key in ticket.path[:-2])

    def rejoin(self, ticket: Ticket, now: float) -> None:
        """Queue a call for its next round, after its backoff."""
        with self._lock:
            retries = ("retries", ticket.vault)
            self._release(ticket, (retries,), now)
            ticket.path = (ticket.target, retries, *ticket.path[-2:])
            ticket.queued_at = now
            # As the oldest call, it goes first if the target has recovered, and last if not.
            gate = self._gates[ticket.target]
            gate.waiting[ticket] = None
            gate.waiting.move_to_end(ticket, last=False)
            gate.holders.discard(ticket)
            self._admit([ticket.target], now)

    def leave(self, ticket: Ticket, now: float, failure: str | None = None) -> None:
        """Remove a call, wherever it is, and pass on all that it holds.

        Args:
            ticket: The call.
            now: The current time.
            failure: The name of the retriable error that ended the call, "" if a partition processed the
                call, or None if it has no outcome.
        """
        with self._lock:
            if ticket.started_at is not None and failure is not None:
                self._record_outcome(ticket, failure, now)
            if ticket is self._only_call:
                self._only_call = None
            else:
                self._release(ticket, ticket.path, now)

    def close(self) -> None:
        with self._lock:
            self.is_closed = True
            for gate in self._gates.values():
                for ticket in (*gate.holders, *gate.waiting):
                    ticket.wake()

    def not_sent_error(self, ticket: Ticket) -> Overloaded:
        message = (
            f"the client is overloaded: the call was not sent, because the {self.name} queued before it "
            "did not finish in time; send fewer calls at once, or increase timeout_seconds"
        )
        gate = self._gates.get(ticket.target)
        if failure := (gate and gate.failure) or self._last_failure:
            message += f" (the previous call failed with {failure})"
        return Overloaded(message, client_queue=self.name)

    def _register_only_call(self) -> None:
        if ticket := self._only_call:
            self._only_call = None
            self._advance(ticket, ticket.path, ticket.queued_at)

    def _record_outcome(self, ticket: Ticket, failure: str, now: float) -> None:
        assert ticket.started_at is not None
        seconds = now - ticket.started_at
        self._last_failure = failure
        if not failure:
            self._duration.add_sample(seconds)
        if gate := self._gates.get(ticket.target):
            gate.failure = failure

    def _has_room(self, key: _GateKey, gate: _Gate) -> bool:
        if key[0] != "target":
            return len(gate.holders) < self._limits[key[0]]
        if gate.failure:
            return len(gate.holders) < FAILING_CALLS_MAX
        vault = self._gates.get(("vault", key[1]))
        free = self._limits["vault"] - (len(vault.holders) if vault else 0)
        share = self._target_max * min(free - 1, self._headroom) // self._headroom
        # The last slot is only for a target's first call. That always passes, and its end admits the next.
        return len(gate.holders) < max(1, share)

    def _advance(self, ticket: Ticket, keys: tuple[_GateKey, ...], now: float) -> bool:
        """Move a call through gates until one is full. Return whether it has got a slot."""
        for key in keys:
            gate = self._gates.get(key)
            if gate is None:
                gate = _Gate()
                self._gates[key] = gate
            elif gate.waiting or not self._has_room(key, gate):
                gate.waiting[ticket] = None
                return False
            gate.holders.add(ticket)
        ticket.started_at = now
        return True

    def _release(self, ticket: Ticket, keys: tuple[_GateKey, ...], now: float) -> None:
        self._admit(self._remove(ticket, keys), now)

    def _remove(self, ticket: Ticket, keys: tuple[_GateKey, ...]) -> list[_GateKey]:
        """Remove a call from gates, and return those at which other calls are waiting."""
        contended = []
        for key in keys:
            if gate := self._gates.get(key):
                gate.holders.discard(ticket)
                gate.waiting.pop(ticket, None)
                if gate.waiting:
                    contended.append(key)
                elif not gate.holders:
                    del self._gates[key]
        return contended

    def _admit(self, keys: list[_GateKey], now: float) -> None:
        """Fill the gates from their waiting calls, and reject the calls that have too little time left."""
        while keys:
            key = keys[-1]
            gate = self._gates.get(key)
            if not (gate and gate.waiting and self._has_room(key, gate)):
                keys.pop()
                continue
            # Among failing calls, the newest goes first. The oldest has no time left for a backoff, so it
            # would make way for the next one at once, and the rate of retries would have no limit.
            ticket, _ = gate.waiting.popitem(last=bool(gate.failure) or key[0] == "retries")
            if not self._can_finish(ticket, now):
                ticket.is_rejected = True
                keys += self._remove(ticket, ticket.path)
                ticket.wake()
                continue
            gate.holders.add(ticket)
            if self._advance(ticket, ticket.path[ticket.path.index(key) + 1 :], now):
                ticket.wake()

    def _can_finish(self, ticket: Ticket, now: float) -> bool:
        """Return whether a call has enough time left to be sent.

        Under sustained overload, every call reaches the head of the queue just before its deadline. If those
        calls were sent, all would time out.
        """
        # The mean is doubled because a partition queues a call for at most half of its remaining time.
        needed = max(self._duration.late_seconds, 2 * self._duration.mean)
        # A few slow calls must not cause the rejection of calls that have hardly waited.
        return ticket.deadline - now > min(needed, now - ticket.queued_at)


class CallQueues:
    """All queues of one client."""

    def __init__(self, partitions: int) -> None:
        streamed = min(_STREAMED_CALLS_MAX, partitions * limits.STREAMED_CALLS_MAX)
        sizes = {**IN_FLIGHT_MAX, _STREAMED: streamed}
        self._queues = {name: CallQueue(name, size) for name, size in sizes.items()}

    @property
    def is_idle(self) -> bool:
        return not any(queue.is_in_use for queue in self._queues.values())

    def close(self) -> None:
        for queue in self._queues.values():
            queue.close()

    def select(self, call: Call[Any], *, streamed: bool) -> CallQueue:
        return self._queues[_STREAMED if streamed else _queue_name(call)]


def ticket_for(call: Call[Any], deadline: float, wake: Callable[[], object]) -> Ticket:
    request = call.request
    name: str = getattr(request, "name", "")
    if name:
        vault = name.split("/", 2)[1] if name.startswith("vaults/") else ""
    else:
        name = getattr(request, "key_id", "")
        vault = getattr(request, "vault", "")
    return Ticket(("target", vault, name, call.method), vault, deadline, wake)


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
