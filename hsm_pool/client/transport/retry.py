"""Decides when a call is retried, and on which partition.

This module does no I/O, so that the synchronous and asynchronous clients can share it.

Every call is safe to retry. Reads and cryptographic operations change nothing, and all attempts of a mutation
carry the same request_id, so it is applied only once. If a partition is unavailable, the call is therefore
retried on the next partition until its deadline. Errors caused by the request or by an object's state are
raised at once, except VersionUnreadable, which may be the fault of one partition's firmware.
"""

from __future__ import annotations

import random
from collections.abc import Collection
from dataclasses import dataclass, field

from hsm_pool.client.errors import CallIndefinite, CallRefused, PoolUnreachable
from hsm_pool.errors import (
    AvailabilityError,
    CourierUnavailable,
    ExternalKeyManagerUnavailable,
    FaultInjected,
    InternalError,
    MHSMError,
    NotActivated,
    Overloaded,
    PoolLocked,
    VersionUnreadable,
    WriteNotVerified,
)

_FIRST_BACKOFF_SECONDS = 0.01
_LAST_BACKOFF_SECONDS = 0.5
_SHARED_BACKOFF_SECONDS_MAX = 1.0
_RETRY_ROUNDS_MAX = 4
"""The retry delay that a server requests (RetryInfo) is multiplied by the number of rounds through all
partitions so far, up to this maximum.
"""
STAYS_MAX = 15
"""The maximum number of consecutive streamed calls that are sent to the same partition as the previous call,
before round-robin selection moves on.
"""
UNHEALTHY_SECONDS = 1.0
"""The interval between health checks of an unresponsive partition. Until a check succeeds, calls try that
partition last.
"""
_ERRORS_OF_ONE_CALL = (
    CourierUnavailable,
    ExternalKeyManagerUnavailable,
    FaultInjected,
    InternalError,
    Overloaded,
    WriteNotVerified,
)


def retriable(error: MHSMError) -> bool:
    return isinstance(error, AvailabilityError | CallIndefinite | PoolUnreachable | InternalError)


def indicates_unhealthy_partition(error: MHSMError) -> bool:
    """Return whether calls for other objects would probably fail at the same partition too."""
    return retriable(error) and not isinstance(error, _ERRORS_OF_ONE_CALL)


def backoff_seconds(rounds: int) -> float:
    """Return the pause after a number of failed rounds."""
    return _with_jitter(min(_LAST_BACKOFF_SECONDS, _FIRST_BACKOFF_SECONDS * 2.0 ** min(rounds, 10)))


def shared_backoff_seconds(waiting_calls: int) -> float:
    """Return the minimum pause while calls take turns to retry, so that each has failed only a few rounds."""
    return _with_jitter(min(_SHARED_BACKOFF_SECONDS_MAX, _FIRST_BACKOFF_SECONDS * waiting_calls))


def _with_jitter(seconds: float) -> float:
    return seconds * (0.5 + random.random() / 2)  # noqa: S311


@dataclass(slots=True)
class Rotation:
    """Chooses the partition to which a call is sent next. Not thread-safe.

    Partitions are chosen round-robin, and unresponsive partitions are tried last.

    Mutations are not distributed round-robin: they go to partition 0 first, unless it is unresponsive. That
    partition can then combine concurrent mutations into one etcd transaction, whereas transactions from
    different partitions would conflict with each other.
    """

    count: int
    _next: int = 0
    _stays: int = 0
    _check_at: dict[int, float] = field(default_factory=dict)

    def choose(self, tried: Collection[int], *, mutation: bool = False) -> int:
        """Return the next partition, skipping those that the call has ``tried`` unless it has tried all."""
        first = 0 if mutation else self._next
        order = [(first + offset) % self.count for offset in range(self.count)]
        fresh = [index for index in order if index not in tried] or order
        index = next((index for index in fresh if index not in self._check_at), fresh[0])
        if not mutation:
            self._next = (index + 1) % self.count
        return index

    def has_healthy(self, tried: Collection[int]) -> bool:
        return any(index not in tried and index not in self._check_at for index in range(self.count))

    def stay(self, index: int) -> None:
        """Choose partition ``index``, which has just completed a call, for the next call too.

        Reusing a partition is faster because its data is still in the CPU cache. It is reused at most
        STAYS_MAX times in a row. Concurrent calls are still distributed over all partitions, because each
        call to :meth:`choose` advances to the next partition.
        """
        self._stays = (self._stays + 1) % (STAYS_MAX + 1)
        if self._stays:
            self._next = index

    def check_due(self, now: float) -> int | None:
        """Return the index of an unhealthy partition that is due for a health check, or None if none is."""
        for index, at in self._check_at.items():
            if at <= now:
                self._check_at[index] = now + UNHEALTHY_SECONDS
                return index
        return None

    def unhealthy(self, index: int, now: float) -> None:
        """Mark a partition as unresponsive or unable to serve."""
        self._check_at[index] = now + UNHEALTHY_SECONDS

    def healthy(self, index: int) -> None:
        self._check_at.pop(index, None)


@dataclass(slots=True)
class RetryCounts:
    """Counts how often a client was told to back off, or resent a call because a response was late."""

    overloaded: int = 0
    overload_pauses: int = 0
    """The number of pauses that honored the retry delay in an Overloaded response."""
    late: int = 0
    """The number of calls sent to another partition because a response was late."""


@dataclass(slots=True)
class Attempts:
    """The retry state of one call."""

    deadline: float
    mutation: bool
    counts: RetryCounts = field(default_factory=RetryCounts)
    tried: set[int] = field(default_factory=set)
    count: int = 0
    indefinite: MHSMError | None = None
    """The first error after which the call's outcome was unknown. It is kept even if a later attempt is
    rejected, because the earlier attempt may still have taken effect.
    """
    _last_response: MHSMError | None = None
    """The latest retriable error that a partition returned. It explains the failure better than the timeout
    of a last attempt, which the call's deadline may have cut short.
    """
    _pool_wide: dict[int, MHSMError] = field(default_factory=dict)
    """The latest error of each partition, if it is about the whole pool. Only a majority is believed: one
    partition can be locked while the others serve.
    """
    _unreadable: dict[int, MHSMError] = field(default_factory=dict)
    """The error of each partition that could not read the version."""
    _retry_seconds: float = 0.0
    """The longest retry delay that a partition requested in this round."""

    @property
    def open_outcome(self) -> MHSMError | None:
        """The error from an earlier attempt of this mutation, if that attempt's outcome is unknown.

        Such an attempt may still take effect, even if later attempts are rejected. The value is None if there
        was no such attempt, or if the call is not a mutation.
        """
        return self.indefinite if self.mutation else None

    def backoff(self, error: MHSMError, index: int, partitions: int, now: float) -> float:
        """Record a failed attempt and return the seconds to wait before the next one.

        Raises:
            MHSMError: The call must not be retried; this is the error for the caller.
        """
        self.count += 1
        if not error.definite and self.indefinite is None:
            self.indefinite = error
        if isinstance(error, AvailabilityError | InternalError | VersionUnreadable):
            self._last_response = error
        self.tried.add(index)
        if isinstance(error, Overloaded):
            self.counts.overloaded += 1
            self._retry_seconds = max(self._retry_seconds, error.retry_seconds)
        if isinstance(error, NotActivated | PoolLocked | CallRefused) or "expired_client" in error.metadata:
            self._pool_wide[index] = error
            is_final = len(self.tried) >= partitions and self._majority_error(partitions) is not None
        elif isinstance(error, VersionUnreadable):
            self._unreadable[index] = error
            is_final = False
        else:
            self._pool_wide.pop(index, None)
            is_final = not retriable(error)
        if is_final:
            # An earlier attempt of a mutation may still take effect after this rejection.
            raise self.open_outcome or error
        pause = 0.0
        if len(self.tried) >= partitions:
            if len(self._unreadable) > partitions // 2:
                raise self.open_outcome or next(iter(self._unreadable.values()))
            pause = self._end_round(partitions)
        if now + pause >= self.deadline:
            raise self.timeout_error(partitions, error)
        return pause

    def timeout_error(self, partitions: int, last_error: MHSMError) -> MHSMError:
        """Return the error for a call that has no time for another attempt."""
        return self.indefinite or self._majority_error(partitions) or self._last_response or last_error

    def _end_round(self, partitions: int) -> float:
        """Return the seconds to wait before the partitions are tried again."""
        self.tried.clear()
        rounds = self.count // max(1, partitions)
        pause = backoff_seconds(rounds)
        if self._retry_seconds:
            # Wait longer in later rounds, so that repeatedly throttled clients do not add load.
            requested = self._retry_seconds * min(rounds, _RETRY_ROUNDS_MAX)
            pause = max(pause, requested * (1 + random.random() / 2))  # noqa: S311
            self.counts.overload_pauses += 1
            self._retry_seconds = 0.0
        return pause

    def _majority_error(self, partitions: int) -> MHSMError | None:
        if len(self._pool_wide) <= partitions // 2:
            return None
        return next(iter(self._pool_wide.values()))
