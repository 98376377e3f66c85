"""``threading``, ``queue`` and ``time`` as the product's modules see them in a simulation.

With them its own threads, locks and waits run under the :class:`~tests.simulation.scheduler.Scheduler`.
"""

from __future__ import annotations

import queue as real_queue
import threading as real_threading
import time as real_time
from collections import deque
from collections.abc import Callable, Iterable
from types import GenericAlias, ModuleType
from typing import Any

from greenlet import getcurrent

from tests.simulation.scheduler import Machine, Scheduler, Task

_scheduler = Scheduler(0)
_nowhere = Machine("outside of any schedule")


def use(scheduler: Scheduler) -> None:
    """Switch the stand-ins to this schedule's scheduler."""
    global _scheduler
    _scheduler = scheduler


def machine() -> Machine:
    """Return the machine on which the caller runs."""
    return getattr(getcurrent(), "machine", _nowhere)


def point() -> None:
    """Mark a preemption point between two statements."""
    scheduler = _scheduler
    scheduler.until_pause -= 1
    if scheduler.until_pause <= 0:
        scheduler.preempt()


def stalling_point(module: str) -> Callable[[], None]:
    """Return the :func:`point` of a module that a schedule may choose as its slow module."""

    def between_statements() -> None:
        if _scheduler.slow_module == module:
            _scheduler.stall()
        point()

    return between_statements


class Lock:
    """Replaces threading.Lock. It is reentrant, which could only hide a deadlock that the product lacks."""

    def __init__(self) -> None:
        self._owner: Any = None
        self._depth = 0
        self._blocked: deque[Task] = deque()

    def acquire(self, blocking: bool = True) -> bool:
        me = getcurrent()
        if self._owner is not me:
            while self._owner is not None:
                if not blocking:
                    return False
                self._blocked.append(me)
                _scheduler.suspend()
            self._owner = me
        self._depth += 1
        return True

    def release(self) -> None:
        self._depth -= 1
        if not self._depth:
            self._owner = None
            if self._blocked:
                _scheduler.wake(self._blocked.popleft())

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()


class Condition:
    """Replaces threading.Condition."""

    def __init__(self, lock: Lock | None = None) -> None:
        self._lock = lock or Lock()
        self._waiting: list[Task] = []

    def __enter__(self) -> bool:
        return self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def wait(self, timeout: float | None = None) -> bool:
        me, depth = getcurrent(), self._lock._depth
        assert self._lock._owner is me, "waits without the lock"
        self._waiting.append(me)
        self._lock._depth = 1
        self._lock.release()
        woken = _scheduler.suspend(None if timeout is None else max(0.0, timeout) / me.machine.rate)
        if not woken and me in self._waiting:
            self._waiting.remove(me)
        self._lock.acquire()
        self._lock._depth = depth
        return woken

    def wait_for(self, predicate: Callable[[], Any], timeout: float | None = None) -> Any:
        ends_at = None if timeout is None else monotonic() + timeout
        while not (result := predicate()):
            remaining = None if ends_at is None else ends_at - monotonic()
            if remaining is not None and remaining <= 0:
                break
            self.wait(remaining)
        return result

    def notify_all(self) -> None:
        assert self._lock._owner is getcurrent(), "notifies without the lock"
        waiting, self._waiting = self._waiting, []
        for task in waiting:
            _scheduler.wake(task)

    def notify(self, n: int = 1) -> None:
        assert self._lock._owner is getcurrent(), "notifies without the lock"
        for task in self._waiting[:n]:
            _scheduler.wake(task)
        del self._waiting[:n]


class Event:
    """Replaces threading.Event."""

    def __init__(self) -> None:
        self._set = False
        self.waiting: list[Task] = []

    def is_set(self) -> bool:
        return self._set

    def set(self) -> None:
        self._set = True
        waiting, self.waiting = self.waiting, []
        for task in waiting:
            _scheduler.wake(task)

    def clear(self) -> None:
        self._set = False

    def wait(self, timeout: float | None = None) -> bool:
        if not self._set:
            me = getcurrent()
            self.waiting.append(me)
            if not _scheduler.suspend(None if timeout is None else max(0.0, timeout) / me.machine.rate):
                if me in self.waiting:
                    self.waiting.remove(me)
                return self._set
        return True


class Thread:
    """Replaces threading.Thread with a task on the machine that starts it."""

    def __init__(
        self,
        target: Callable[..., Any],
        name: str = "thread",
        args: Iterable[Any] = (),
        daemon: bool = False,
    ) -> None:
        self._run = lambda: target(*args)
        self.name = name
        self.daemon = daemon
        self._task: Task | None = None

    def start(self) -> None:
        self._task = _scheduler.spawn(machine(), self._run, self.name)

    def is_alive(self) -> bool:
        return self._task is not None and not self._task.dead

    def join(self, timeout: float | None = None) -> None:
        while self.is_alive() and timeout is None:
            _scheduler.sleep(0.001)


class Timer(Thread):
    """Replaces threading.Timer."""

    def __init__(self, seconds: float, function: Callable[..., Any], args: Iterable[Any] = ()) -> None:
        cancelled = Event()
        super().__init__(lambda: cancelled.wait(seconds) or function(*args), "timer")
        self.cancel = cancelled.set


class Omitted:
    """Replaces a component that the simulation leaves out: each of its methods returns None."""

    def __init__(self, *_: Any) -> None:
        pass

    def __getattr__(self, name: str) -> Any:
        return lambda *_, **__: None


class Queue:
    """A queue with a bound."""

    __class_getitem__ = classmethod(GenericAlias)

    def __init__(self, maxsize: int = 0) -> None:
        self._maxsize = maxsize
        self._items: deque[Any] = deque()
        self._filled = Event()

    def put_nowait(self, item: Any) -> None:
        if self._maxsize and len(self._items) >= self._maxsize:
            raise real_queue.Full
        self._items.append(item)
        self._filled.set()

    def get_nowait(self) -> Any:
        if not self._items:
            raise real_queue.Empty
        return self._items.popleft()

    def get(self, timeout: float | None = None) -> Any:
        if not self._items:
            self._filled.clear()
            # Lengthen the timeout: a consumer loop need not wake five times a second for an empty queue.
            self._filled.wait(None if timeout is None else timeout + 10)
        return self.get_nowait()

    def qsize(self) -> int:
        return len(self._items)

    def empty(self) -> bool:
        return not self._items


def monotonic(_: int = 0) -> float:
    """Return the machine's monotonic clock."""
    here = getattr(getcurrent(), "machine", _nowhere)
    return here.booted_at + _scheduler.now * here.rate


def wall_time() -> float:
    """Return the machine's wall clock."""
    here = machine()
    return 1.8e9 + _scheduler.now * here.rate + here.skew_seconds


class _StandIn(ModuleType):
    """A module in which some names are replaced."""

    def __init__(self, real: ModuleType, **replaced: Any) -> None:
        super().__init__(real.__name__)
        self.__dict__.update({**vars(real), **replaced})


MODULES = (
    _StandIn(
        real_threading,
        Lock=Lock,
        RLock=Lock,
        Condition=Condition,
        Event=Event,
        Thread=Thread,
        Timer=Timer,
        current_thread=getcurrent,
    ),
    _StandIn(real_queue, Queue=Queue, SimpleQueue=Queue),
    _StandIn(
        real_time,
        clock_gettime=monotonic,
        monotonic=monotonic,
        monotonic_ns=lambda: int(1e9 * monotonic()),
        time=wall_time,
        time_ns=lambda: int(1e9 * wall_time()),
        sleep=lambda seconds: _scheduler.sleep(seconds / machine().rate),
    ),
)
