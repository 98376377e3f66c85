"""The outcomes of a sweep's cases, and its verdict."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from hsm_pool.tools.sweep.cases import Row, Skip
from hsm_pool.tools.sweep.outcomes import Judgment, Outcome
from hsm_pool.tools.sweep.plan import FAULTS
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
    def is_clean(self) -> bool:
        return self.judgment.outcome is Outcome.COPED and not self.judgment.warning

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
    skipped: dict[tuple[Request, str, Skip], Skipped] = field(default_factory=dict)
    run_seconds: list[float] = field(default_factory=list)
    """The duration of each run of the program, including those without faults."""

    def skip(self, row: Row, reason: Skip) -> None:
        skipped = self.skipped.setdefault((row.pattern, row.after, reason), Skipped(row, row, reason))
        skipped.last = max(skipped.last, row, key=lambda each: each.occurrence)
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
        handled = {case.row.label for case in self.cases if case.judgment.reached_handler}
        outlasted = (case.row for case in self.cases if case.judgment.outlasted_fault and not case.row.after)
        if labels := dict.fromkeys(row.label for row in outlasted if row.label not in handled):
            yield (
                f"the retries of {', '.join(labels)} outlasted the faults, so the error handling never ran; "
                "limit the retries, or raise --timeout"
            )
        reasons = {skipped.reason for skipped in self.skipped.values()}
        if Skip.VARIES in reasons:
            yield "the program's requests differ between runs, so some were not tested"
        if Skip.LIMIT in reasons:
            yield f"only the first {count_of(self.plan.cases_max, 'case')} ran; raise --max-cases"

    def not_tested(self) -> Iterator[str]:
        if any(case.row.request.over_rest for case in self.cases):
            yield "sign-in got no faults"
        if self.plan.thorough:
            if not all(case.is_clean for case in self.cases if not case.row.after):
                yield "second faults after the cases that have a failure or a warning"
            yield "a failover to another partition; hold a fault at next-request (mhsm help chaos)"

    def skip_reasons(self) -> Iterable[str]:
        return map(str, self.skipped.values())

    def legend(self) -> Mapping[str, str]:
        names = (*self.plan.faults, *(case.fault for case in self.cases))
        return {name: FAULTS[name].description for name in names}

    def tables(self) -> Iterator[list[list[str]]]:
        rows: dict[str, dict[str, str]] = {}
        second_faults = []
        for case in self.cases:
            if case.row.after:
                second_faults.append([case.row.after, f"{case.fault} at {case.row.pattern}", case.cell])
            else:
                cells = rows.setdefault(case.row.label, dict.fromkeys(self.plan.faults, Outcome.SKIPPED))
                cells[case.fault] = case.cell
        if rows:
            yield [
                ["request", *self.plan.faults],
                *([label, *cells.values()] for label, cells in rows.items()),
            ]
        if second_faults:
            yield [["first fault", "second fault", "result"], *second_faults]

    def replay(self, case: Case) -> str:
        only = replace(
            self.plan, request=case.row.label, faults=(case.fault,), accepted=(), thorough=False, jobs=1
        )
        return only.command()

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
            "first_fault": case.row.after or None,
            "cause": case.judgment.cause or None,
            "difference": list(case.judgment.difference),
            "exit_code": case.exit_code,
        }
