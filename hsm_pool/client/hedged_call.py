"""The state machine that decides when one call is retried, or also sent to another partition (hedged).

It does no I/O, so that the synchronous and asyncio clients can share it.

If a partition takes longer than usual to respond (:mod:`hsm_pool.client.hedging`), it may be paused or
unreachable, so the call tries another partition. A read-only call is cancelled and sent to the next
partition. A mutation is sent to a second partition *in parallel*, with the same request_id. An attempt that
has not returned yet may still take effect. A mutation is therefore reported as definitely failed only when
none of its attempts is still in progress.
"""

from __future__ import annotations

import threading
from dataclasses import dataclass
from typing import Any

from hsm_pool.client.calls import ATTEMPT_SECONDS, Call
from hsm_pool.client.errors import CallIndefinite
from hsm_pool.client.hedging import HedgingPolicy
from hsm_pool.client.retry import Attempts, RetryBudget, RetryCounts, Rotation, retriable
from hsm_pool.errors import MHSMError, Overloaded

HEALTH_SECONDS = 0.3
_CONCURRENT_ATTEMPTS_MAX = 2
_ATTEMPT_SECONDS_MIN = 0.05
"""Minimum timeout of an attempt, however close the call's deadline is."""


@dataclass(frozen=True, slots=True)
class Send:
    """Tells the client to send the call to a partition."""

    index: int
    seconds: float


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """Tells the client to start a background health check of a partition."""

    index: int


class Balancer:
    """Partition health and latency state, shared by all calls of a client. Thread-safe."""

    def __init__(self, partitions: int) -> None:
        self.lock = threading.Lock()
        self.partitions = partitions
        self.rotation = Rotation(partitions)
        self.hedging = HedgingPolicy()
        self.counts = RetryCounts()
        self.retry_budget = RetryBudget()

    def stay(self, index: int) -> None:
        """Prefer partition ``index``, which has just completed a call over a stream, for the next call."""
        with self.lock:
            self.rotation.stay(index)

    def record_healthy(self, index: int) -> None:
        with self.lock:
            self.rotation.healthy(index)


class HedgedCall:
    """Decides when, and to which partition, one call is sent and resent.

    Whenever :meth:`next` returns a :class:`Send`, the client must send the call, and then report the outcome
    with :meth:`record_response` or :meth:`record_failure`.

    ``deadline`` covers all attempts, and is in monotonic seconds.
    """

    def __init__(self, balancer: Balancer, call: Call[Any], deadline: float) -> None:
        self._balancer = balancer
        self._method = call.method
        self._attempt_seconds = ATTEMPT_SECONDS[call.kind]
        self._is_read_only = call.kind in {"read", "crypto"}
        self.allows_parallel = call.kind == "mutation" and bool(getattr(call.request, "request_id", ""))
        self._deadline = deadline
        self._attempts = Attempts(deadline, call.kind == "mutation", balancer.counts, balancer.retry_budget)
        self._in_flight: dict[int, float] = {}
        self._short = False
        """Whether the current attempt has a shortened timeout, to leave time for another partition."""
        self._shortened = 0
        self._not_before = 0.0
        self._final_error: MHSMError | None = None

    def next(self, now: float) -> Send | HealthCheck | float:
        """Return what the client must do next: send the call, check a partition's health, or wait.

        If the result is a number, the client must wait that many seconds, or until one of the RPCs in
        progress completes if that is sooner.
        """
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
                balancer.counts.late += 1
            tried = self._attempts.tried | self._in_flight.keys()
            index = balancer.rotation.choose(tried, mutation=self._attempts.mutation)
            seconds = min(self._attempt_seconds, left)
            delay = balancer.hedging.seconds(self._method)
            self._in_flight[index] = now
            if self.allows_parallel:
                self._not_before = now + delay
            else:
                delay *= 2**self._shortened
                self._short = (
                    self._is_read_only and delay < seconds and self._has_other() and balancer.hedging.borrow()
                )
                seconds = delay if self._short else seconds
            return Send(index, seconds)

    def record_response(self, index: int, now: float) -> None:
        """Record a successful response, which completes the call."""
        balancer = self._balancer
        with balancer.lock:
            delay = balancer.hedging.seconds(self._method)
            balancer.hedging.record_response(self._method, now - self._in_flight.pop(index))
            balancer.retry_budget.record_success()
            self._settle(late=False)
            balancer.rotation.healthy(index)
            for other, since in self._in_flight.items():
                if now - since >= delay:
                    balancer.rotation.unhealthy(other, now)

    def record_failure(self, index: int, error: MHSMError, now: float) -> None:
        """Record a failed attempt.

        Raises:
            MHSMError: No further attempt will be made; this is the error for the caller.
        """
        balancer = self._balancer
        with balancer.lock:
            seconds = now - self._in_flight.pop(index)
            responded = not retriable(error)
            if responded:
                balancer.hedging.record_response(self._method, seconds)
            if responded or isinstance(error, Overloaded):
                balancer.rotation.healthy(index)
            else:
                balancer.rotation.unhealthy(index, now)
            self._settle(late=isinstance(error, CallIndefinite | Overloaded))
            try:
                pause = self._attempts.backoff(error, index, balancer.partitions, now)
            except MHSMError as last:
                self._final_error = self._final_error or last
            else:
                self._not_before = max(self._not_before, now + pause) if self._in_flight else now + pause
        if self._final_error and not self._in_flight:
            raise self._attempts.open_outcome or self._final_error

    def _may_hedge(self, now: float) -> bool:
        return (
            self.allows_parallel
            and self._final_error is None
            and len(self._in_flight) < _CONCURRENT_ATTEMPTS_MAX
            and now < self._deadline
            and self._has_other()
            and self._balancer.hedging.borrow()
        )

    def _has_other(self) -> bool:
        return len(self._attempts.tried | self._in_flight.keys()) < self._balancer.partitions

    def _settle(self, *, late: bool) -> None:
        """Update the retry credits after an RPC that was sent with a shortened timeout has finished.

        A read-only call gets a short timeout, so that there is time to try another partition if the first one
        is slow. The client has a limited number of credits for such extra requests, and shortening the
        timeout takes one credit in advance.

        If the attempt timed out (``late`` is true), the credit stays spent and the call is counted as late.
        Otherwise no extra request is needed, so the credit is refunded. If the timeout was not shortened,
        this method does nothing.
        """
        if self._short and late:
            self._shortened += 1
            self._balancer.counts.late += 1
        elif self._short:
            self._balancer.hedging.refund()
        self._short = False
