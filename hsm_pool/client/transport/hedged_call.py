"""The state machine that decides when one call is queued, sent, retried or hedged.

It does no I/O, so that the synchronous and asyncio clients can share it.

If a partition takes longer than usual to respond (:mod:`.hedging`), it may be paused or
unreachable, so the call tries another partition. A read-only call is cancelled and sent to the next
partition. A mutation is sent to a second partition *in parallel*, with the same request_id. An attempt that
has not returned yet may still take effect. A mutation is therefore reported as definitely failed only when
none of its attempts is still in progress.

A *sequential* client cannot run RPCs in the background (:mod:`.green_threads`). It cancels a mutation's slow
attempt like a read's, but later, because that leaves the attempt's outcome unknown. A mutation is also slow
at a healthy partition, which waits for the lease of a paused one. The client therefore checks the health of
the next partition before it gives that partition the whole timeout.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from hsm_pool.client import real_clock
from hsm_pool.client.calls import ATTEMPT_SECONDS, Call
from hsm_pool.client.errors import CallIndefinite, PoolClosed
from hsm_pool.client.transport.call_queue import CallQueues, ticket_for
from hsm_pool.client.transport.hedging import INITIAL_DELAY_SECONDS, HedgingPolicy
from hsm_pool.client.transport.retry import (
    Attempts,
    RetryCounts,
    Rotation,
    indicates_unhealthy_partition,
    retriable,
    shared_backoff_seconds,
)
from hsm_pool.errors import MHSMError, Overloaded

HEALTH_SECONDS = 0.3
_SEQUENTIAL_MUTATION_DELAY_SECONDS_MIN = 1.0
_CONCURRENT_ATTEMPTS_MAX = 2
_ATTEMPT_SECONDS_MIN = 0.05
"""Minimum timeout of an attempt, however close the call's deadline is."""


@dataclass(frozen=True, slots=True)
class Send:
    """Tells the client to send the call to a partition."""

    index: int
    seconds: float
    connect_seconds: float
    """How many of these seconds the client may wait for a new connection."""


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """Tells the client to start a background health check of a partition."""

    index: int
    decides_next_attempt: bool = False
    """Whether a sequential client must allow time for a new connection, although the check blocks it."""


class Balancer:
    """The queues, partition health and latencies, shared by all calls of a client. Thread-safe."""

    def __init__(self, partitions: int) -> None:
        self.lock = threading.Lock()
        self.partitions = partitions
        self.rotation = Rotation(partitions)
        self.hedging = HedgingPolicy()
        self.counts = RetryCounts()
        self.queues = CallQueues(partitions)

    def stay(self, index: int) -> None:
        """Prefer partition ``index``, which has just completed a call over a stream, for the next call."""
        with self.lock:
            self.rotation.stay(index)

    def record_healthy(self, index: int) -> None:
        with self.lock:
            self.rotation.healthy(index)

    def record_unhealthy(self, index: int) -> None:
        with self.lock:
            self.rotation.unhealthy(index, real_clock.monotonic())


class HedgedCall:
    """Decides when, and to which partition, one call is sent and resent.

    It owns the call's place in the queue, from :meth:`start` until :meth:`close`.
    Whenever :meth:`next` returns a :class:`Send`, the client must send the call, and then report the outcome
    with :meth:`record_response` or :meth:`record_failure`.

    ``deadline`` covers all attempts, and is in monotonic seconds. ``wake`` must end the client's wait.
    """

    def __init__(
        self,
        balancer: Balancer,
        call: Call[Any],
        deadline: float,
        wake: Callable[[], object],
        *,
        streamed: bool = False,
        sequential: bool = False,
    ) -> None:
        self._balancer = balancer
        self._method = call.method
        self._attempt_seconds = ATTEMPT_SECONDS[call.kind]
        is_idempotent_mutation = call.kind == "mutation" and bool(getattr(call.request, "request_id", ""))
        self._is_cancellable = call.kind in {"read", "crypto"} or is_idempotent_mutation
        self.allows_parallel = is_idempotent_mutation and not sequential
        self._checks_next_partition = is_idempotent_mutation and sequential
        self._checked: set[int] = set()
        self.streamed = streamed
        self._deadline = deadline
        self._queue = balancer.queues.select(call, streamed=streamed)
        self._ticket = ticket_for(call, deadline, wake)
        self._attempts = Attempts(deadline, call.kind == "mutation", balancer.counts)
        self._in_flight: dict[int, float] = {}
        self._short = False
        """Whether the current attempt has a shortened timeout, to leave time for another partition."""
        self._shortened = 0
        self._hedges = 0
        """The number of extra requests in this round."""
        self._silent: list[int] = []
        """The partitions that did not respond in this round. They are at fault only if another one does."""
        self._not_before = 0.0
        self._has_failed_round = False
        self._is_backing_off = False
        self._failure: str | None = None
        """The call's outcome, as :meth:`CallQueue.leave` takes it."""
        self._last_error: MHSMError | None = None
        self._final_error: MHSMError | None = None

    @property
    def is_queued(self) -> bool:
        """Whether the call waits for other calls, which will wake it."""
        return self._ticket.started_at is None and not self._is_backing_off

    @property
    def has_concurrent_calls(self) -> bool:
        """Before :meth:`start`, whether other calls are using the same queue."""
        return self._queue.is_in_use

    def start(self, now: float) -> None:
        self._queue.join(self._ticket, now)

    def close(self, now: float) -> None:
        """Leave the queue. The client must call this once, however the call ends."""
        self._queue.leave(self._ticket, now, self._failure)

    def next(self, now: float) -> Send | HealthCheck | float:
        """Return what the client must do next: send the call, check a partition's health, or wait.

        If the result is a number, the client must wait that many seconds, or until it is woken or one of the
        RPCs in progress completes.

        Raises:
            MHSMError: The call's time ran out in the queue, or the client was closed.
        """
        if self._ticket.started_at is None and (seconds := self._seconds_until_round(now)):
            return seconds
        balancer = self._balancer
        with balancer.lock:
            due = balancer.rotation.check_due(now)
            if due is not None:
                return HealthCheck(due)
            if now < self._not_before:
                return self._not_before - now
            left = max(_ATTEMPT_SECONDS_MIN, self._deadline - now)
            if self._in_flight:
                if not self._may_hedge(now):
                    return left
                self._hedges += 1
                balancer.counts.late += 1
            tried = self._attempts.tried | self._in_flight.keys()
            index = balancer.rotation.choose(tried, mutation=self._attempts.mutation)
            if self._checks_next_partition and self._silent and index not in self._checked:
                self._checked.add(index)
                balancer.rotation.unhealthy(index, now)  # until the check succeeds
                return HealthCheck(index, decides_next_attempt=True)
            seconds = min(self._attempt_seconds, left)
            delay = balancer.hedging.seconds(self._method)
            self._in_flight[index] = now
            if self.allows_parallel:
                self._not_before = now + delay
                return Send(index, seconds, min(seconds, delay))
            delay *= 2**self._shortened
            if self._attempts.mutation:
                delay = max(delay, _SEQUENTIAL_MUTATION_DELAY_SECONDS_MIN)
            self._short = self._is_cancellable and delay < seconds and self._may_cancel_after(delay)
            seconds = delay if self._short else seconds
            return Send(index, seconds, seconds)

    def record_response(self, index: int, now: float) -> None:
        """Record a successful response, which completes the call."""
        balancer = self._balancer
        with balancer.lock:
            delay = balancer.hedging.seconds(self._method)
            self._record_processed(index, now - self._in_flight.pop(index), now)
            for other, since in self._in_flight.items():
                if now - since >= delay:
                    balancer.rotation.unhealthy(other, now)

    def record_failure(self, index: int, error: MHSMError, now: float) -> None:
        """Record a failed attempt.

        Raises:
            MHSMError: No further attempt will be made; this is the error for the caller.
        """
        balancer = self._balancer
        self._last_error = error
        with balancer.lock:
            seconds = now - self._in_flight.pop(index)
            self._record_lateness(error)
            if not retriable(error):
                self._record_processed(index, seconds, now)
            elif isinstance(error, Overloaded):
                balancer.rotation.healthy(index)
            elif isinstance(error, CallIndefinite):
                self._silent.append(index)
            elif indicates_unhealthy_partition(error):
                balancer.rotation.unhealthy(index, now)
            try:
                pause = self._attempts.backoff(error, index, balancer.partitions, now)
            except MHSMError as last:
                self._final_error = self._final_error or last
            else:
                self._has_failed_round = self._has_failed_round or pause > 0
                self._not_before = max(self._not_before, now + pause) if self._in_flight else now + pause
        if self._in_flight:
            return
        if self._final_error:
            self._failure = type(self._final_error).__name__ if retriable(self._final_error) else ""
            raise self._attempts.open_outcome or self._final_error
        if self._has_failed_round:
            self._back_off(error, now)

    def _record_processed(self, index: int, seconds: float, now: float) -> None:
        self._balancer.hedging.record_response(self._method, seconds)
        for other in self._silent:
            self._balancer.rotation.unhealthy(other, now)
        self._balancer.rotation.healthy(index)
        if self._hedges:
            self._balancer.hedging.charge(self._hedges)
            self._hedges = 0
        self._failure = ""

    def _back_off(self, error: MHSMError, now: float) -> None:
        self._has_failed_round = False
        self._is_backing_off = True
        self._hedges = 0
        self._silent.clear()
        self._checked.clear()
        waiting_calls = self._queue.back_off(self._ticket, now, type(error).__name__)
        shared_end = min(self._deadline, now + shared_backoff_seconds(waiting_calls))
        self._not_before = max(self._not_before, shared_end)

    def _seconds_until_round(self, now: float) -> float:
        """Return how long a call without a slot must wait, or 0 if it has just got one."""
        if self._queue.is_closed:
            raise self._attempts.open_outcome or PoolClosed
        if self._is_backing_off:
            if now < self._not_before:
                return self._not_before - now
            self._is_backing_off = False
            self._queue.rejoin(self._ticket, now)
        if self._ticket.started_at is not None:
            return 0.0
        if now < self._deadline and not self._ticket.is_rejected:
            return self._deadline - now
        if self._last_error is None:
            raise self._queue.not_sent_error(self._ticket)
        raise self._attempts.timeout_error(self._balancer.partitions, self._last_error)

    def _may_hedge(self, now: float) -> bool:
        return (
            self.allows_parallel
            and self._final_error is None
            and len(self._in_flight) < _CONCURRENT_ATTEMPTS_MAX
            and now < self._deadline
            and self._can_try_other()
        )

    def _may_cancel_after(self, delay: float) -> bool:
        """Return whether an attempt may end early, in favour of another partition.

        A slow key is slow at every partition. Its round fails unless a working one gets the whole timeout.
        """
        if self._shortened and delay > INITIAL_DELAY_SECONDS:
            return False
        tried = self._attempts.tried | self._in_flight.keys()
        return self._balancer.hedging.has_credit and self._balancer.rotation.has_healthy(tried)

    def _can_try_other(self) -> bool:
        has_other = len(self._attempts.tried | self._in_flight.keys()) < self._balancer.partitions
        return has_other and self._balancer.hedging.has_credit

    def _record_lateness(self, error: MHSMError) -> None:
        """Count a hedge if an attempt has failed because its timeout was shortened."""
        # A partition rejects a call that would be queued for too long. Injected throttling is unrelated.
        is_queue_too_long = isinstance(error, Overloaded) and "fault_id" not in error.metadata
        if self._short and (isinstance(error, CallIndefinite) or is_queue_too_long):
            self._shortened += 1
            self._hedges += 1
            self._balancer.counts.late += 1
