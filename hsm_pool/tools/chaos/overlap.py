"""Injects faults in pairs: the second begins while the first is active, or while the pool recovers."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from hsm_pool import limits
from hsm_pool.tools.chaos.faults.classes import CLASS_OF, DISK_LOSSES, OUTAGES
from hsm_pool.tools.chaos.faults.fault import ActiveFault, Fault
from hsm_pool.tools.chaos.injector import FaultInjector
from hsm_pool.tools.chaos.result import FaultRecord, Overlap
from hsm_pool.tools.harness.local_pool import PARTITIONS

_SHORT_SECONDS: Final = (0.3, 1.5)
_LONG_SECONDS: Final = (4.5, 6.0)
"""Enough for an election and the expiry of a lease, after which writes succeed without the victim."""
_LONG_SHARE: Final = 0.3
_REPAIR_SECONDS: Final = (0.0, 3.0)
"""How far an operator's repair gets before the second fault begins."""
_RETURN_SECONDS_MAX: Final = 20.0
_POLL_SECONDS: Final = 0.25
_RECOVERY_SHARE: Final = 0.25
"""How often the first fault ends before the second begins."""
_ATTEMPTS_MAX: Final = 4
"""How many faults are tried to find one whose target is not down already."""


def class_pairs(faults: Sequence[Fault]) -> list[tuple[str, str]]:
    """Return the ordered pairs of classes that these faults can form."""
    pairs = itertools.product(faults, repeat=2)
    return sorted({(CLASS_OF[a.name], CLASS_OF[b.name]) for a, b in pairs if _may_overlap(a.name, b.name)})


def _may_overlap(first: str, second: str) -> bool:
    return not (first in DISK_LOSSES and second in DISK_LOSSES)


@dataclass(slots=True)
class _Injected:
    active: ActiveFault
    record: FaultRecord
    is_observed: bool = False
    has_ended: bool = False
    repairing: Future[object] | None = None

    def observe(self) -> None:
        if not (self.is_observed or self.has_ended):
            self.is_observed = self.active.was_observed()


class OverlapInjector(FaultInjector):
    """Tries every ordered pair of fault classes before it repeats one. The pool must recover after each."""

    @cached_property
    def _pairs(self) -> Iterator[tuple[str, str]]:
        pairs = class_pairs(self._faults)
        return (pair for _ in itertools.count() for pair in self._rng.sample(pairs, len(pairs)))

    def inject_pair(self) -> list[FaultRecord]:
        """Inject and end two faults, then wait for the pool to recover, or raise RecoveryTimeout."""
        classes = next(self._pairs)
        # The number of draws depends on the pool's state, which must not change the seed's later pairs.
        rng = random.Random(self._rng.getrandbits(64))  # noqa: S311 - no secret
        pair: list[_Injected] = []
        self._pool.wrong_clock = rng.choice(PARTITIONS)
        # A repair may need the other fault to end or to be repaired first, so each has its own thread.
        with ThreadPoolExecutor(2, "repair") as operators, ExitStack() as endings:
            try:
                self._overlap(classes, pair, rng, operators)
            finally:
                order = rng.sample(pair, len(pair))
                if classes[0] == "power":  # an outage ends first, so that it decides the order of the starts
                    order.sort(key=lambda fault: fault.record.name in OUTAGES)
                for fault in order:
                    endings.callback(self._end, fault, operators)
        for fault in pair:
            if fault.repairing:
                fault.repairing.result()
        first, second = (fault.record for fault in pair)
        self.wait_for_recovery(first)
        second.recovered = first.recovered
        return [first, second]

    def _overlap(
        self,
        classes: tuple[str, str],
        pair: list[_Injected],
        rng: random.Random,
        operators: ThreadPoolExecutor,
    ) -> None:
        """Inject a fault of each class, and add it to ``pair`` so that the caller can end it."""
        first = self._begin_class(classes[0], "", rng)
        pair.append(first)
        number = len(self.injected)
        if first.active.lasts:
            self._hold(rng, is_long=classes[1] == "disk")  # a disk matters most while another one lags
        first.observe()  # the second fault may hide the effect
        overlap: Overlap | None = Overlap(number, "fault")
        lacks_target = first.record.name in OUTAGES and classes[1] not in {"link", "clock"}
        if classes == ("power", "drain"):  # the pool rejects every drain while a host is off
            lacks_target = True
        if not first.active.lasts or rng.random() < _RECOVERY_SHARE or lacks_target:
            self._end(first, operators)
            if first.record.name in DISK_LOSSES:
                self._stop.wait(rng.uniform(*_REPAIR_SECONDS))
            # A process that was killed a moment ago cannot be back, and asking would give it the time.
            has_recovered = first.active.lasts and self._pool.is_healthy()
            overlap = None if has_recovered else Overlap(number, "recovery")
        second = self._begin_class(classes[1], first.record.name, rng)
        pair.append(second)
        second.record.overlap = overlap
        if second.active.lasts or not first.has_ended:
            self._hold(rng)
        second.observe()
        if classes.count("clock") == 1:
            clock, other = pair if classes[0] == "clock" else reversed(pair)
            if not clock.has_ended:  # a wrong clock matters most when a partition returns
                self._end(other, operators)
                self._wait_for_partitions()

    def _wait_for_partitions(self) -> None:
        """Wait until all partitions have loaded the store, and then for their first lease renewals."""
        deadline = self._now() + _RETURN_SECONDS_MAX
        while not self._stop.wait(_POLL_SECONDS) and self._now() < deadline:
            if all(status and status.applied_sequence for status in self._pool.statuses()):
                break
        self._stop.wait(2 * limits.RENEWAL_SECONDS)

    def _hold(self, rng: random.Random, *, is_long: bool = False) -> None:
        seconds = _LONG_SECONDS if is_long or rng.random() < _LONG_SHARE else _SHORT_SECONDS
        self._stop.wait(rng.uniform(*seconds))

    def _begin_class(self, name: str, beside: str, rng: random.Random) -> _Injected:
        faults = [f for f in self._faults if CLASS_OF[f.name] == name and _may_overlap(beside, f.name)]
        for _ in range(_ATTEMPTS_MAX):
            active, record = self._begin(rng.choice(faults), rng)
            if active.was_injected:
                break
        return _Injected(active, record)

    def _end(self, fault: _Injected, operators: ThreadPoolExecutor) -> None:
        """Revert a fault and start its repair, unless it has ended already."""
        if fault.has_ended:
            return
        try:
            fault.observe()
        finally:
            fault.has_ended = True
            self._revert(fault.active, fault.record, is_observed=fault.is_observed)
            if fault.active.repair:
                fault.repairing = operators.submit(fault.active.repair)
        fault.record.ended = self._now()
