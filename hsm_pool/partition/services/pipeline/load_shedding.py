"""Load shedding: limits how many calls run or wait on one partition, across all its listeners.

Computation, store writes and operator calls have separate queues, so a flood in one class does not starve the
others. :mod:`hsm_pool.partition.core.cluster.fair_queue` does the scheduling.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from hsm_pool import limits
from hsm_pool.errors import Overloaded
from hsm_pool.partition.core.cluster.fair_queue import Bounds, FairQueue, Ticket, TicketState
from hsm_pool.partition.deadline import Deadline, WouldBlock, boot_time
from hsm_pool.partition.services.pipeline.operations import Load


def _three_quarters(running: int, waiting: int, paused: int = 0) -> Bounds:
    return Bounds(running, running * 3 // 4, waiting, paused)


BOUNDS: dict[Load, Bounds] = {
    Load.CONTROL: _three_quarters(limits.CONTROL_RUNNING_MAX, limits.CONTROL_WAITING_MAX),
    Load.MUTATION: _three_quarters(limits.MUTATIONS_RUNNING_MAX, limits.MUTATIONS_WAITING_MAX),
    Load.OPERATION: _three_quarters(
        limits.OPERATIONS_RUNNING_MAX, limits.OPERATIONS_WAITING_MAX, limits.OPERATIONS_PAUSED_MAX
    ),
    # One principal may use both threads, because others then wait only about a second.
    Load.RSA_KEY: Bounds(
        limits.RSA_KEYS_RUNNING_MAX, limits.RSA_KEYS_RUNNING_MAX, limits.RSA_KEYS_WAITING_MAX
    ),
}
_EXTRA_THREADS = 8
THREADS = (
    sum(
        bounds.running + bounds.waiting + bounds.paused
        for load, bounds in BOUNDS.items()
        if load is not Load.RSA_KEY
    )
    + limits.STREAMS_MAX
    + limits.CONTROL_STREAMS_MAX
    + limits.REQUESTS_READ_MAX
    + _EXTRA_THREADS
)
"""The number of threads that a listener for clients needs: one for each running or waiting call, plus a few
to admit and reject new calls.
"""


def _wait_seconds_max(load: Load, in_stream: bool) -> float:
    if in_stream:
        return limits.STREAM_WAIT_SECONDS
    return limits.RSA_KEY_WAIT_SECONDS if load is Load.RSA_KEY else limits.QUEUE_SECONDS_MAX


class QueueSlot:
    """Permission for one call to run under the partition's concurrency limit, held during a ``with`` block.

    While the call is blocked, it can give up this permission temporarily so that another call can run.
    """

    __slots__ = ("_deadline", "_in_stream", "_load", "_principal", "_queue", "_queues", "_ticket")

    def __init__(
        self, queues: CallQueues, principal: str, load: Load, deadline: Deadline, *, in_stream: bool
    ) -> None:
        self._queues = queues
        self._principal = principal
        self._load = load
        self._deadline = deadline
        self._in_stream = in_stream

    def __enter__(self) -> Deadline:
        """Wait until the concurrency limit allows the call to run.

        Return the call's ``Deadline`` object, which now holds a reference to this object. The deadline is
        passed to all code that may block, so that code can call :meth:`pause` before it blocks.

        Raises:
            Overloaded: The call could not start in time. The error includes a retry delay.
            RequestLost: The caller has stopped waiting.
        """
        self._deadline.require_caller()
        self._queue, self._ticket, event = self._queues.arrive(self._principal, self._load, self._in_stream)
        deadline = self._deadline
        try:
            if event is not None:
                deadline.may_block()
                # Wait for at most half the remaining time, so that a rejection still arrives before the
                # deadline.
                seconds = min(_wait_seconds_max(self._load, self._in_stream), deadline.remaining() / 2)
                deadline.wait_with_caller(event.wait, seconds)
            # Do not run a call whose deadline has passed: it would only delay others.
            if self._ticket.state is not TicketState.RUNNING or not deadline.remaining():
                raise self._queues.overloaded(self._queue)
        except BaseException:
            self._queues.leave(self._queue, self._ticket)
            raise
        return Deadline(deadline.at, self, deadline.inline, is_caller_waiting=deadline.is_caller_waiting)

    def __exit__(self, *_: object) -> None:
        self._queues.leave(self._queue, self._ticket)

    def pause(self) -> None:
        self._queues.pause(self._queue, self._ticket)

    def resume(self) -> None:
        self._queues.resume(self._queue, self._ticket)


class CallQueues:
    """The call queues of one partition, for computation, writes and operator calls. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._queues = {load: FairQueue(bounds) for load, bounds in BOUNDS.items()}
        # Streams that need no role have their own limit, so they cannot displace authorized callers.
        self._streams = {
            Load.OPERATION: FairQueue(_three_quarters(limits.STREAMS_MAX, 0)),
            Load.CONTROL: FairQueue(_three_quarters(limits.CONTROL_STREAMS_MAX, 0)),
        }
        self._waiting: dict[Ticket, threading.Event] = {}

    def check(self, principal: str, load: Load) -> None:
        """Reject a call early, before its request is read, if its queue is too full to accept it.

        Raises:
            Overloaded: The queue has no room for this caller.
        """
        queue = self._queues[load]
        with self._lock:
            if not queue.refuses(principal):
                return
            queue.refused += 1
        raise self.overloaded(queue)

    def slot(self, principal: str, load: Load, deadline: Deadline, *, in_stream: bool = False) -> QueueSlot:
        """Return a context manager that waits until the concurrency limit allows a call to run.

        The queue has its own maximum waiting time. A stream's message is exempt from its length limit.
        """
        return QueueSlot(self, principal, load, deadline, in_stream=in_stream)

    def arrive(
        self, principal: str, load: Load, in_stream: bool
    ) -> tuple[FairQueue, Ticket, threading.Event | None]:
        """Add a call to the call queue for its kind of work.

        Return the queue, the ticket that represents the call in it, and an event to wait on. The event is
        None if the call does not have to wait.
        """
        queue = self._queues[load]
        with self._lock:
            ticket, changed = queue.arrive(principal, boot_time(), in_stream=in_stream)
            if changed:
                self._wake(changed)
            event = None
            if ticket.state is TicketState.WAITING:
                event = self._waiting[ticket] = threading.Event()
        return queue, ticket, event

    def begin_inline(self, principal: str, load: Load) -> None:
        """Check that the concurrency limit allows a non-blocking call to run at once, without queuing.

        Such a call runs directly on the thread that received it, which handles one call at a time.

        Raises:
            WouldBlock: The call would have to wait.
        """
        if not self._queues[load].has_room(principal):
            raise WouldBlock

    def end_inline(self, principal: str, load: Load, seconds: float) -> None:
        """Add the duration of a call that ran without queuing to the caller's usage."""
        with self._lock:
            self._queues[load].charge(principal, seconds)

    def pause(self, queue: FairQueue, ticket: Ticket) -> None:
        """Stop counting a blocked call against the concurrency limit, so that another call can run."""
        with self._lock:
            self._wake(queue.pause(ticket, boot_time()))

    def resume(self, queue: FairQueue, ticket: Ticket) -> None:
        with self._lock:
            queue.resume(ticket, boot_time())

    @contextmanager
    def stream(self, principal: str, load: Load = Load.OPERATION) -> Iterator[None]:
        """Count a stream against the limit on open streams for the duration of the ``with`` block.

        Streams are limited because each one occupies a thread until its client closes it.

        Raises:
            Overloaded: Too many streams are open.
        """
        with self._lock:
            streams = self._streams[load]
            ticket, _ = streams.arrive(principal, boot_time())
        if ticket.state is not TicketState.RUNNING:
            raise Overloaded("too many streams are open at this partition").retry_after(
                limits.RETRY_SECONDS_MAX
            )
        try:
            yield
        finally:
            self.leave(streams, ticket)

    def counts(self, load: Load) -> tuple[int, int, int]:
        """Return how many calls in a queue are running, are waiting, and were rejected since startup."""
        queue = self._queues[load]
        with self._lock:
            return queue.running, queue.waiting, queue.refused

    def open_streams(self) -> int:
        return sum(streams.running for streams in self._streams.values())

    def leave(self, queue: FairQueue, ticket: Ticket) -> None:
        """Remove a call from its queue, and wake any waiting calls that can now run."""
        with self._lock:
            self._waiting.pop(ticket, None)
            self._wake(queue.leave(ticket, boot_time()))

    def _wake(self, changed: list[Ticket]) -> None:
        for ticket in changed:
            event = self._waiting.pop(ticket, None)
            if event:
                event.set()

    def overloaded(self, queue: FairQueue) -> Overloaded:
        """Build the Overloaded error for a rejected call, with an estimated retry delay."""
        with self._lock:
            seconds = queue.retry_seconds()
        return Overloaded("too many calls are in progress at this partition").retry_after(seconds)
