"""Runs short calls in turn on very few threads, because more would only compete for the interpreter.

A call that is about to wait, or to compute for long, leaves the lane. It keeps its thread, and another thread
takes its place. Some waits cannot be foreseen, such as for a request that the client withholds. So if the
lane stalls or grows too long, its oldest calls get their own threads. The call queues then decide fairly
which of those calls run.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from hsm_pool import limits

Task = Callable[[], None]

THREADS: Final = limits.OPERATIONS_RUNNING_MAX * 3 // 4
"""As many as one principal's queued calls may use, because RSA runs without the interpreter's lock."""
_STALL_SECONDS: Final = 0.01
_WAIT_SECONDS_MAX: Final = 0.25
WAITING_MAX: Final = limits.CLIENT_CALLS_MAX // 2
"""The lane is not fair, so it must not fill its listener."""
_RELEASED_AT_ONCE: Final = limits.REQUESTS_READ_MAX // 2
"""Many more calls would exceed the limit on concurrent reads, and be rejected."""


class Lane:
    """Thread-safe. ``execute`` runs a task on another thread. Tasks must not raise an exception."""

    def __init__(
        self,
        execute: Callable[[Task], None],
        stall_seconds: float = _STALL_SECONDS,
        wait_seconds_max: float = _WAIT_SECONDS_MAX,
    ) -> None:
        self.waiting: deque[tuple[Task, float]] = deque()
        """The tasks that have no thread yet, and when each arrived."""
        self._execute = execute
        self._stall_seconds = stall_seconds
        self._wait_seconds_max = wait_seconds_max
        self._lock = threading.Lock()
        self._places: set[object] = set()
        """One token for each thread in the lane."""
        self._own = threading.local()
        """The token that the current thread had last."""
        self._advanced_at = 0.0
        self._has_waiting = threading.Event()
        self._closed = threading.Event()
        self._watcher = threading.Thread(target=self._watch, name="lane-watch", daemon=True)
        self._watcher.start()

    def add(self, task: Task) -> None:
        with self._lock:
            if len(self._places) < THREADS:
                self._occupy_place(task)
                return
            self.waiting.append((task, time.monotonic()))
            if len(self.waiting) > WAITING_MAX:
                self._release(1)
            if not self._has_waiting.is_set():
                self._has_waiting.set()

    def has_current_thread(self) -> bool:
        return getattr(self._own, "place", None) in self._places

    def leave(self) -> None:
        """Let other tasks pass the current one. It has no effect outside the lane."""
        if not self.has_current_thread():
            return
        with self._lock:
            self._places.discard(self._own.place)
            if self.waiting and len(self._places) < THREADS:
                self._occupy_place(self.waiting.popleft()[0])

    def close(self) -> None:
        """Give the waiting tasks their own threads. No task may be added afterwards."""
        with self._lock:
            self._release(len(self.waiting))
            self._closed.set()
            self._has_waiting.set()
        self._watcher.join()

    def _occupy_place(self, task: Task) -> None:
        place = object()
        self._places.add(place)
        self._advanced_at = time.monotonic()
        self._execute(partial(self._run, place, task))

    def _run(self, place: object, task: Task | None) -> None:
        self._own.place = place
        while task:
            task()
            task = self._next(place)

    def _next(self, place: object) -> Task | None:
        with self._lock:
            if self.waiting and place in self._places:
                self._advanced_at = time.monotonic()
                return self.waiting.popleft()[0]
            self._places.discard(place)
        return None

    def _watch(self) -> None:
        while self._has_waiting.wait() and not self._closed.wait(self._stall_seconds):
            with self._lock:
                now = time.monotonic()
                if self.waiting and (
                    now - self._advanced_at >= self._stall_seconds
                    or now - self.waiting[0][1] >= self._wait_seconds_max
                ):
                    self._places.clear()
                    self._release(_RELEASED_AT_ONCE)
                if not self.waiting and not self._closed.is_set():
                    self._has_waiting.clear()

    def _release(self, count: int) -> None:
        """Give the oldest tasks their own threads."""
        for _ in range(min(count, len(self.waiting))):
            self._execute(self.waiting.popleft()[0])
