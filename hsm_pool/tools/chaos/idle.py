"""Adds idle periods to a chaos run: the load pauses so that the pool enters its idle mode (sleep).

Each idle period is combined with one fault, which is injected just before the pause, during the pause, or at
the end of the pause.
"""

from __future__ import annotations

import itertools
import random
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from hsm_pool.tools.chaos.gate import Gate
from hsm_pool.tools.chaos.injector import FaultInjector
from hsm_pool.tools.chaos.observations import Observations
from hsm_pool.tools.chaos.plan import Plan
from hsm_pool.tools.chaos.result import IdleRecord, Timing

_TIMINGS: Final[tuple[Timing, ...]] = ("end", "during", "before")
_POLL_SECONDS: Final = 0.5
_LENGTH_FACTORS: Final = (1.0, 3.0)
"""Range of the random factor by which the plan's idle time is multiplied for each pause.

A sleeping pool wakes once, some time after the last request, for its audit checkpoints. Varying the length
covers the times before and after that.
"""
_EXTENSION_SECONDS: Final = 45.0
_DRAIN_SECONDS: Final = 330.0
"""How long to wait for workers to finish their steps. One run of a user's program may take five minutes."""
_AFTER_FAULT_SECONDS: Final = (0.0, 5.0)
"""Range of the delay between the end of a fault in mid-pause and the first request.

The pool may still be recovering when that request arrives.
"""
_BEFORE_LOAD_SECONDS: Final = (0.0, 1.0)
"""Range of the delay between the start of a fault at the end of a pause and the first request."""


class LoadNotPaused(Exception):
    """The load could not be paused, because a worker thread did not finish its current operation in time."""


class IdlePeriods:
    """Pauses the load of a chaos run so that the pool goes to sleep, then wakes the pool with requests.

    One fault is injected for each pause. Successive pauses cycle through three timings for that fault: at the
    end of the pause, during the pause, and just before the pause.

    Args:
        plan: Provides the minimum length of a pause and the random seed.
        gate: Closed to pause the load. Every thread that sends requests must pass through it.
        observations: Records each pause, so that it is not counted as an outage.
        stop: An event that ends the current period early when it is set.
        is_asleep: Returns whether all partitions sleep, or None if that is unknown. It must not wake them.
        first_requests: Sends and checks the first requests after a pause, before the workers continue.
    """

    def __init__(
        self,
        plan: Plan,
        gate: Gate,
        observations: Observations,
        stop: threading.Event,
        is_asleep: Callable[[], bool | None],
        first_requests: Callable[[random.Random], None],
    ) -> None:
        self._seconds = plan.idle_seconds
        self._gate, self._observations, self._stop = gate, observations, stop
        self._is_asleep, self._first_requests = is_asleep, first_requests
        self._rng = random.Random(f"{plan.seed}/idle")  # noqa: S311 - no secret
        self._timings = itertools.cycle(_TIMINGS)
        self.records: list[IdleRecord] = []

    def run(self, injector: FaultInjector | None) -> IdleRecord:
        """Pause the load for one idle period. If ``injector`` is given, also inject its next fault.

        The pool's recovery from the fault is checked only after the load has resumed, because that check
        sends status requests, which would wake the sleeping pool.

        Raises:
            LoadNotPaused: A worker did not finish its step.
            RecoveryTimeout: The pool did not recover in time.
        """
        record = IdleRecord(self._observations.now())
        self.records.append(record)
        try:
            if injector:
                record.timing = next(self._timings)
                self._run_with_fault(record, injector)
            else:
                self._pause()
                self._wait_for_sleep(record)
                self._wake(record)
        finally:
            self._resume(record)
        if injector and record.fault:
            injector.wait_for_recovery(record.fault)
        return record

    def _run_with_fault(self, record: IdleRecord, injector: FaultInjector) -> None:
        if record.timing == "before":
            with injector.active() as record.fault:
                self._pause()
            self._wait_for_sleep(record)
            self._wake(record)
            return
        self._pause()
        self._wait_for_sleep(record)
        if self._stop.is_set():
            return
        if record.timing == "during":
            with injector.active() as record.fault:
                pass
            self._stop.wait(self._rng.uniform(*_AFTER_FAULT_SECONDS))
            self._wake(record)
            return
        # Another thread sends the first requests, so that the fault can end while they wait.
        with ThreadPoolExecutor(1, "first-requests") as thread, injector.active() as record.fault:
            self._stop.wait(self._rng.uniform(*_BEFORE_LOAD_SECONDS))
            waking = thread.submit(self._wake, record)
        waking.result()

    def _pause(self) -> None:
        self._gate.close()
        self._observations.pause()

    def _wait_for_sleep(self, record: IdleRecord) -> None:
        """Wait for the workers to pause, and then keep the pool idle for a random time.

        If the partitions have not gone to sleep by the end of that time, keep waiting until they do, up to a
        limit.
        """
        if not self._gate.wait_until_empty(_DRAIN_SECONDS):
            raise LoadNotPaused(f"the load did not pause within {_DRAIN_SECONDS:.0f} s")
        planned_end = self._observations.now() + self._seconds * self._rng.uniform(*_LENGTH_FACTORS)
        while not self._stop.wait(_POLL_SECONDS):
            record.asleep = record.asleep or self._is_asleep()
            extension = _EXTENSION_SECONDS if record.asleep is False else 0.0
            if self._observations.now() >= planned_end + extension:
                return

    def _wake(self, record: IdleRecord) -> None:
        if not self._stop.is_set():
            self._first_requests(self._rng)
        self._resume(record)

    def _resume(self, record: IdleRecord) -> None:
        if not record.ended:
            record.ended = self._observations.now()
            self._observations.resume()
            self._gate.open()
