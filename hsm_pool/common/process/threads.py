"""Threads for servers that must keep running when the system cannot start another one.

That happens at a cgroup's task limit, such as systemd's TasksMax, and at RLIMIT_NPROC.
"""

from __future__ import annotations

import queue
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any, Final, TypeVar

from hsm_pool.common import logs

NO_THREAD: Final = "the system cannot start another thread"

_T = TypeVar("_T")
_Inbox = queue.SimpleQueue[Callable[[], None] | None]
"""Holds the next task of one thread. None tells the thread to exit."""

_log = logs.ProblemLogger()


def try_start(thread: threading.Thread) -> bool:
    """Start a thread. Return False, and log a warning, if the system has none left."""
    try:
        thread.start()
    except RuntimeError:
        _log.warning(f"{NO_THREAD}; raise its limit on tasks", thread=thread.name)
        return False
    return True


class WorkerPool(ThreadPoolExecutor):
    """A thread pool for servers. It subclasses ThreadPoolExecutor only because gRPC requires that.

    - ``reserved`` threads always run, so a task for which no thread can start waits for one of them. If none
      is reserved, the caller's thread runs it. The base class raises an error, but still runs the task later.
    - After a failed start, the pool shrinks to half its size for ``idle_seconds``. That leaves room for etcd
      and gRPC's core, which abort if they cannot start a thread.
    - Other threads exit after ``idle_seconds`` without a task.
    - The most recently used idle thread gets the next task, because its memory may still be in the CPU cache.

    The caller must limit the number of unfinished tasks.
    """

    def __init__(self, threads: int, name: str, reserved: int = 1, idle_seconds: float = 60.0) -> None:
        super().__init__(threads)  # its own threads are never started
        self.unfinished = 0
        """The number of tasks that run or wait."""
        self._name = name
        self._reserved = reserved
        self._size_max = threads
        self._size_limit = threads
        self._limited_until = 0.0
        self._idle_seconds = idle_seconds
        self._lock = threading.Lock()
        self._workers: dict[_Inbox, threading.Thread] = {}
        self._idle: list[_Inbox] = []
        self._waiting: deque[Callable[[], None]] = deque()
        self._is_closed = False
        self._cancels_waiting = False
        with self._lock:
            if not all(self._grow() for _ in range(reserved)):
                raise RuntimeError(NO_THREAD)

    def prepare_thread(self) -> bool:
        """Start a thread for the next task if necessary. Return False if the system has none for it."""
        if self._idle:
            return True
        with self._lock:
            return bool(self._idle) or len(self._workers) == self._size_max or self._grow()

    def execute(self, task: Callable[[], None]) -> None:
        """Like :meth:`submit`, without the cost of a future. The task must not raise an exception."""
        with self._lock:
            if self._is_closed:
                raise RuntimeError("the thread pool is shut down")
            if self._idle or self._grow():
                self.unfinished += 1
                self._idle.pop().put(task)
                return
            if self._reserved or len(self._workers) == self._size_max:
                self.unfinished += 1
                self._waiting.append(task)
                return
        task()

    def submit(self, function: Callable[..., _T], /, *arguments: Any, **named: Any) -> Future[_T]:
        future: Future[_T] = Future()
        self.execute(partial(self._complete, future, partial(function, *arguments, **named)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        with self._lock:
            self._is_closed = True
            self._cancels_waiting = cancel_futures
            workers = list(self._workers.values())
            while self._idle:
                self._retire(self._idle.pop())
        if wait:
            for worker in workers:
                worker.join()

    def _complete(self, future: Future[_T], function: Callable[[], _T]) -> None:
        if self._cancels_waiting:
            future.cancel()
        if not future.set_running_or_notify_cancel():
            return
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 - the future raises it again
            future.set_exception(error)
            del future, function  # the traceback refers to this frame

    def _grow(self) -> bool:
        """Try to add an idle thread. The caller holds the lock."""
        now = time.monotonic()
        if now >= self._limited_until:
            self._size_limit = self._size_max
        if self._is_closed or len(self._workers) >= self._size_limit:
            return False
        inbox: _Inbox = queue.SimpleQueue()
        worker = threading.Thread(target=self._work, args=(inbox,), name=self._name, daemon=True)
        if not try_start(worker):
            self._size_limit = max(self._reserved, len(self._workers) // 2)
            self._limited_until = now + self._idle_seconds
            return False
        self._workers[inbox] = worker
        self._idle.append(inbox)
        return True

    def _retire(self, inbox: _Inbox) -> None:
        del self._workers[inbox]
        inbox.put(None)

    def _work(self, inbox: _Inbox) -> None:
        while True:
            try:
                task = inbox.get(timeout=self._idle_seconds)
            except queue.Empty:
                with self._lock:
                    if inbox.empty() and len(self._workers) > self._reserved:
                        self._idle.remove(inbox)
                        self._retire(inbox)
                continue
            if task is None:
                return
            task()
            del task  # frees its arguments, such as a gRPC call
            with self._lock:
                self.unfinished -= 1
                if self._waiting:
                    inbox.put(self._waiting.popleft())
                elif self._is_closed or len(self._workers) > self._size_limit:
                    self._retire(inbox)
                else:
                    self._idle.append(inbox)
