"""A lock with a condition variable that wakes only the threads that can continue."""

from __future__ import annotations

import threading
from collections.abc import Callable


class Monitor:
    """Like :class:`threading.Condition`, but the notifying thread evaluates the waiters' predicates.

    A replica changes five times for each write, and a waiter needs at most one of those changes. Evaluating
    its predicate costs much less than waking it.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._waiters: dict[threading.Condition, Callable[[], bool]] = {}
        """The predicate of each waiting thread, by the condition that wakes only that thread."""

    def __enter__(self) -> None:
        self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def wait_for(self, predicate: Callable[[], bool], timeout_seconds: float) -> bool:
        """Release the lock until ``predicate`` is true; return False on timeout.

        The caller must hold the lock. The predicate runs with the lock held, on this thread and on notifying
        threads, so it must not block or have side effects. Its exceptions are raised only on this thread.
        """
        if predicate():
            return True
        waiter = threading.Condition(self._lock)
        self._waiters[waiter] = predicate
        try:
            return waiter.wait_for(predicate, timeout_seconds)
        finally:
            del self._waiters[waiter]

    def notify_ready(self) -> None:
        """Wake each waiter whose predicate is true. The caller must hold the lock."""
        for waiter, predicate in self._waiters.items():
            try:
                ready = predicate()
            except Exception:  # noqa: BLE001 - the waiter evaluates the predicate again, and gets the error
                ready = True
            if ready:
                waiter.notify()
