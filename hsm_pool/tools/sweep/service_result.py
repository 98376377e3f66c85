"""The outcomes of the events in a service's test."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from hsm_pool.tools.sweep.events import EVENTS
from hsm_pool.tools.sweep.outcomes import Judgment, Outcome
from hsm_pool.tools.sweep.table import Table, cell_of, count_of


@dataclass(frozen=True, slots=True)
class EventCase:
    event: str
    judgment: Judgment
    probes: int = 0
    failed_probes: int = 0
    recovery_seconds: float | None = None
    """The longest time until a probe passed, while it was required to. None if it did not recover."""
    output: str = ""
    """The end of the service's output, and of the last probe's."""

    def __str__(self) -> str:
        return self.event

    @property
    def cells(self) -> list[str]:
        probes = f"{self.failed_probes} of {self.probes}" if self.probes else "-"
        recovery = "-" if self.recovery_seconds is None else f"{self.recovery_seconds:.1f} s"
        return [self.event, cell_of(self.judgment), probes, recovery]


class ServiceResult(Table[EventCase]):
    def tables(self) -> Iterator[list[list[str]]]:
        yield [["event", "result", "failed probes", "time to recover"], *(case.cells for case in self.cases)]

    def legend(self) -> Mapping[str, str]:
        return {name: EVENTS[name].description for name in self.plan.faults}

    def gaps(self) -> Iterator[str]:
        yield from self.doubts
        if not self.requests:
            yield (
                "the service sent no request to the pool: check that the probe makes it use a key or secret, "
                "and that it does not use another endpoint"
            )
        elif not_reached := self.with_outcome(Outcome.NOT_REACHED):
            yield f"{count_of(len(not_reached), 'event')} did not reach the service"
        elif len(self.with_outcome(Outcome.SKIPPED)) == len(self.cases):
            yield "no event ran"

    def not_tested(self) -> Iterator[str]:
        if others := [name for name in EVENTS if name not in self.plan.faults]:
            yield f"{', '.join(others)}; select events with --faults"

    def skip_reasons(self) -> Iterable[str]:
        return [f"{case}: {case.judgment.reason}" for case in self.with_outcome(Outcome.SKIPPED)]

    def replay(self, case: EventCase) -> str:
        return replace(self.plan, faults=(case.event,), accepted=()).command()

    def case_document(self, case: EventCase) -> dict[str, Any]:
        return {
            "event": case.event,
            **super().case_document(case),
            "probes": case.probes,
            "failed_probes": case.failed_probes,
            "recovery_seconds": case.recovery_seconds,
        }
