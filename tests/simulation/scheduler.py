"""One thread of control, virtual time, and an order of events that a seed decides.

Tasks are greenlets. Exactly one runs at a time, until it waits or, between two statements, the seed lets
another one run or time pass. Time stands still while anything can run.
"""

from __future__ import annotations

import heapq
import itertools
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from greenlet import GreenletExit, getcurrent, greenlet

Killed = GreenletExit
"""Ends the tasks of a machine that was killed, like SIGKILL: no handler of errors sees it."""


class Machine:
    """A group of tasks that pause and die together, with its own clocks."""

    def __init__(
        self, name: str, rate: float = 1.0, booted_at: float = 0.0, skew_seconds: float = 0.0
    ) -> None:
        self.name = name
        self.rate = rate
        """Seconds of its clocks in a second of virtual time."""
        self.booted_at = booted_at
        self.skew_seconds = skew_seconds
        """How far its wall clock is ahead."""
        self.alive = True
        self.paused = False
        self.tasks: dict[Task, None] = {}
        """In the order in which they began."""
        self.held: list[Task] = []
        """Tasks that could run if it were not paused."""


class Task(greenlet):  # type: ignore[misc]
    """A thread of a machine."""

    def __init__(self, run: Callable[[], Any], hub: greenlet, machine: Machine, name: str) -> None:
        super().__init__(run, hub)
        self.machine = machine
        self.name = name
        self.waits = 0
        """How many times it has waited; this identifies the wait that a wake-up belongs to."""
        self.waiting = False
        self.woken = False


class Scheduler:
    """Runs the tasks of one schedule."""

    def __init__(self, seed: int) -> None:
        self.draw = random.Random(seed)
        self.now = 0.0
        self.failure: BaseException | None = None
        self.steps = 0
        self._ready: list[Task] = []
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self._hub = getcurrent()
        self._pause_every = self.draw.choice([50, 300, 3000])
        self.until_pause = 1
        """How many statements still run before the next preemption."""
        self.preempted_until = 0.0
        """When the last of the preempted tasks runs again."""
        self.slow_module = ""
        """A module in which threads often stall for long, which widens every race window in it."""
        self.stall_probability = 0.0
        """For each statement of that module."""

    # -- called by tasks only --------------------------------------------------------------

    def preempt(self) -> None:
        """Preempt the running task, briefly or for a long time."""
        draw = self.draw
        self.until_pause = draw.randrange(1, 2 * self._pause_every)
        task = getcurrent()
        if task is self._hub or not task.machine.alive:
            return
        luck = draw.random()
        if luck < 0.75:
            self._ready.append(task)
            self._leave(task)
        else:
            seconds = draw.expovariate(1000 if luck < 0.95 else 10 if luck < 0.995 else 0.7)
            self.preempted_until = max(self.preempted_until, self.now + seconds)
            self.sleep(seconds)

    def stall(self) -> None:
        """Sometimes suspend the running task, which is between two statements of the slow module."""
        task = getcurrent()
        if task is not self._hub and task.machine.alive and self.draw.random() < self.stall_probability:
            self.sleep(self.draw.expovariate(10))

    @contextmanager
    def uninterrupted(self, machine: Machine) -> Iterator[None]:
        """Run code that does not wait without preemption, and with the clocks of a given machine."""
        task = getcurrent()
        saved = self.until_pause, self.slow_module, task.machine
        self.until_pause, self.slow_module, task.machine = 1 << 60, "", machine
        try:
            yield
        finally:
            self.until_pause, self.slow_module, task.machine = saved

    def suspend(self, seconds: float | None = None) -> bool:
        """Wait until woken or until ``seconds`` of virtual time pass; return whether the task was woken."""
        task = getcurrent()
        task.waits += 1
        task.waiting, task.woken = True, False
        if seconds is not None:
            this_time = task.waits
            self.after(seconds, lambda: self._time_out(task, this_time))
        self._leave(task)
        return bool(task.woken)

    def sleep(self, seconds: float) -> None:
        """Let virtual time pass."""
        self.suspend(seconds)

    def _leave(self, task: Task) -> None:
        self._hub.switch()
        if not task.machine.alive:
            raise Killed

    # -- called from anywhere --------------------------------------------------------------

    def tick(self) -> int:
        """Return a strictly increasing number, which orders events."""
        return next(self._order)

    def after(self, seconds: float, call: Callable[[], None]) -> None:
        """Schedule a callback, which must not block."""
        heapq.heappush(self._timers, (self.now + seconds, next(self._order), call))

    def spawn(self, machine: Machine, run: Callable[[], Any], name: str) -> Task:
        """Start a task."""

        def guarded() -> None:
            try:
                run()
            except Killed:
                pass
            except BaseException as error:  # noqa: BLE001 - an exception that ends a thread is a failure
                self.failure = self.failure or error
            finally:
                machine.tasks.pop(task, None)

        task = Task(guarded, self._hub, machine, name)
        machine.tasks[task] = None
        self._ready.append(task)
        return task

    def wake(self, task: Task) -> None:
        """Wake a task if it is waiting."""
        if task.waiting:
            task.waiting, task.woken = False, True
            self._ready.append(task)

    def _time_out(self, task: Task, this_time: int) -> None:
        if task.waiting and task.waits == this_time:
            task.waiting = False
            self._ready.append(task)

    def pause(self, machine: Machine) -> None:
        """Suspend a machine's tasks; its clocks keep running."""
        machine.paused = True

    def resume(self, machine: Machine) -> None:
        """Resume a paused machine's tasks."""
        machine.paused = False
        held, machine.held = machine.held, []
        self._ready += held

    def kill(self, machine: Machine) -> None:
        """Terminate a machine's tasks. Must not be called from a task; use :meth:`after`."""
        machine.alive = False
        for task in list(machine.tasks):
            task.throw(Killed)
        machine.held.clear()
        machine.tasks.clear()

    def run(self, task: Task, seconds: float) -> None:
        """Run everything until a task has ended.

        Raises:
            TimeoutError: The task did not end within ``seconds`` of virtual time.
        """
        ready, draw = self._ready, self.draw
        until = self.now + seconds
        while not task.dead:
            if self.failure is not None:
                raise self.failure
            if ready:
                position = int(draw.random() * len(ready))
                ready[position], ready[-1] = ready[-1], ready[position]
                chosen = ready.pop()
                if not chosen.machine.alive or chosen.dead:
                    continue
                if chosen.machine.paused:
                    chosen.machine.held.append(chosen)
                    continue
                self.steps += 1
                chosen.switch()
                continue
            if not self._timers or self._timers[0][0] > until:
                raise TimeoutError(f"no progress within {seconds} s of virtual time")
            self.now, _, call = heapq.heappop(self._timers)
            call()
        if self.failure is not None:
            raise self.failure
