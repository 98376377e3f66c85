"""The outcomes of a sweep's cases, and its verdict."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from hsm_pool.tools.sweep.cases import Row, Skip
from hsm_pool.tools.sweep.outcomes import Judgment, Outcome
from hsm_pool.tools.sweep.plan import FAULTS, OUTAGE
from hsm_pool.tools.sweep.requests import Request
from hsm_pool.tools.sweep.table import Table, cell_of, count_of


@dataclass(frozen=True, slots=True)
class Case:
    row: Row
    fault: str
    judgment: Judgment
    exit_code: int | None = None
    output: str = ""

    def __str__(self) -> str:
        return f"{self.fault} at {self.row.label}"

    @property
    def cell(self) -> str:
        if self.judgment.outcome is Outcome.COPED and self.exit_code and not self.judgment.warning:
            return "coped (gave up)"
        return cell_of(self.judgment)


@dataclass(slots=True)
class Skipped:
    """The cases of equal requests that did not run for the same reason."""

    first: Row
    last: Row
    reason: Skip
    cases: int = 0

    @property
    def label(self) -> str:
        if self.first is self.last:
            return self.first.label
        return f"{self.first.pattern} #{self.first.occurrence} to #{self.last.occurrence}"

    def __str__(self) -> str:
        return f"{self.label} ({count_of(self.cases, 'case')}): {self.reason.value}"


@dataclass
class SweepResult(Table[Case]):
    skipped: dict[tuple[Request, Skip], Skipped] = field(default_factory=dict)
    run_seconds: list[float] = field(default_factory=list)
    """The duration of each run of the program, including those without faults."""

    def skip(self, row: Row, reason: Skip) -> None:
        skipped = self.skipped.setdefault((row.pattern, reason), Skipped(row, row, reason))
        skipped.last = row
        skipped.cases += 1

    @property
    def counts(self) -> Counter[Outcome]:
        counts = super().counts
        counts[Outcome.SKIPPED] = sum(skipped.cases for skipped in self.skipped.values())
        return counts

    def gaps(self) -> Iterator[str]:
        yield from self.doubts
        if self.was_interrupted:
            yield Skip.INTERRUPTED.value
        if not self.requests:
            yield (
                "no request of the program reached the pool: check that its tests are not skipped or mocked, "
                "and that it does not use another endpoint or start its own pool"
            )
        elif not self.cases:
            yield "no fault could be injected"
        if not_reached := self.with_outcome(Outcome.NOT_REACHED):
            yield f"the fault did not reach its request in {count_of(len(not_reached), 'case')}"
        reasons = {reason for _, reason in self.skipped}
        if Skip.VARIES in reasons:
            yield "the program's requests differ between runs, so some were not tested"
        if Skip.LIMIT in reasons:
            yield f"only the first {count_of(self.plan.cases_max, 'case')} ran; raise --max-cases"

    def not_tested(self) -> Iterator[str]:
        coped = self.with_outcome(Outcome.COPED)
        is_absorbed = len(coped) == len(self.cases) and all(case.judgment.was_retried for case in coped)
        if coped and is_absorbed and OUTAGE not in self.plan.faults:
            command = replace(self.plan, faults=(*self.plan.faults, OUTAGE)).command()
            yield (
                "retries absorbed every fault, so the program's own error handling never ran; "
                f"to test it: {command}"
            )
        if any(case.row.request.over_rest for case in self.cases):
            yield "sign-in got no faults"

    def skip_reasons(self) -> Iterable[str]:
        return map(str, self.skipped.values())

    def legend(self) -> Mapping[str, str]:
        return {name: FAULTS[name].description for name in self.plan.faults}

    def table(self) -> list[list[str]]:
        rows: dict[str, dict[str, str]] = {}
        for case in self.cases:
            cells = rows.setdefault(case.row.label, dict.fromkeys(self.plan.faults, Outcome.SKIPPED))
            cells[case.fault] = case.cell
        return [["request", *self.plan.faults], *([label, *cells.values()] for label, cells in rows.items())]

    def replay(self, case: Case) -> str:
        return replace(self.plan, request=case.row.label, faults=(case.fault,), accepted=()).command()

    def as_document(self) -> dict[str, Any]:
        return {
            **super().as_document(),
            "skipped": [
                {"request": each.label, "cases": each.cases, "reason": each.reason.value}
                for each in self.skipped.values()
            ],
            "runs": len(self.run_seconds),
            "program_seconds": round(sum(self.run_seconds), 2),
        }

    def case_document(self, case: Case) -> dict[str, Any]:
        return {
            "request": case.row.label,
            "fault": case.fault,
            **super().case_document(case),
            "difference": list(case.judgment.difference),
            "exit_code": case.exit_code,
        }
