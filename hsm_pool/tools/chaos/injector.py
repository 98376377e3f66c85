"""Injects and reverts faults in random order. Each fault is used once before any is repeated."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from hsm_pool.client import real_clock
from hsm_pool.tools.chaos.faults.fault import ActiveFault, Fault, not_injected
from hsm_pool.tools.chaos.result import FaultRecord
from hsm_pool.tools.chaos.under_test import PoolUnderTest

_DURATION_SECONDS: Final = (0.5, 5.0)
"""Range of durations for faults that must be reverted."""


class FaultInjector:
    """Injects faults into a pool, one at a time. The pool must recover after each.

    Injecting requires at least one of ``faults``. ``seed`` decides the order, targets and timing. Setting
    ``stop`` ends the current fault early. ``healing`` is set from the end of a fault until the pool recovers.
    """

    def __init__(
        self,
        pool: PoolUnderTest,
        faults: Sequence[Fault],
        seed: int,
        stop: threading.Event,
        healing: threading.Event | None = None,
        now: Callable[[], float] = real_clock.monotonic,
    ) -> None:
        self._pool, self._faults, self._stop, self._now = pool, faults, stop, now
        self._healing = healing or threading.Event()
        self._rng = random.Random(f"{seed}/faults")  # noqa: S311 - no secret
        self._order: list[Fault] = []
        self.injected: list[FaultRecord] = []

    def wait(self, seconds: float) -> bool:
        """Wait for 0.5 to 1.5 times ``seconds``. Return True as soon as the ``stop`` event is set."""
        return self._stop.wait(seconds * self._rng.uniform(0.5, 1.5))

    def _next(self) -> Fault:
        """Return the next fault in a random order, skipping faults whose prerequisites are not met now.

        If no fault can be injected, return any.
        """
        for _ in range(len(self._order) + len(self._faults)):  # the rest of this order, and a whole new one
            if not self._order:
                self._order = self._rng.sample(self._faults, len(self._faults))
            fault = self._order.pop()
            if not fault.missing(self._pool):
                break
        return fault

    def inject(self) -> FaultRecord:
        """Inject and revert the next fault, then wait for the pool to recover, or raise RecoveryTimeout."""
        with self.active() as record:
            pass
        self.wait_for_recovery(record)
        return record

    @contextmanager
    def active(self) -> Iterator[FaultRecord]:
        """Inject the next fault and run the ``with`` block while it is active.

        Some faults, such as a paused process, last until they are reverted. Such a fault stays active for a
        random time after the block ends, and is then reverted. If the fault's effect was not observed by
        then, its record has no victims.
        """
        active, record = self._begin(self._next(), self._rng)
        is_observed = False
        try:
            yield record
            if active.lasts:
                self._stop.wait(self._rng.uniform(*_DURATION_SECONDS))
            is_observed = active.was_observed()
        finally:
            self._revert(active, record, is_observed=is_observed)
            if active.repair:
                active.repair()
        record.ended = self._now()

    def _begin(self, fault: Fault, rng: random.Random) -> tuple[ActiveFault, FaultRecord]:
        began = self._now()
        why = fault.missing(self._pool)
        active = not_injected(why) if why else fault.inject(self._pool, rng)
        record = FaultRecord(fault.name, active.victims, began)
        if not active.was_injected:
            record.discount(active.victims)
        self.injected.append(record)
        return active, record

    def _revert(self, active: ActiveFault, record: FaultRecord, *, is_observed: bool) -> None:
        if record.had_victims and not is_observed:
            record.discount(f"no effect was observed ({active.victims})")
        if active.revert:
            active.revert()

    def wait_for_recovery(self, record: FaultRecord) -> None:
        """Wait for the pool to recover from a fault that has ended, or raise RecoveryTimeout."""
        self._healing.set()
        try:
            self._pool.wait_for_all_regions()
        finally:
            self._healing.clear()
        record.recovered = self._now()
