"""The outcomes of a sweep's cases, and its verdict."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any, Final

from hsm_pool.tools.chaos.checkers.linearizability import Verdict
from hsm_pool.tools.sweep.cases import Row, Skip
from hsm_pool.tools.sweep.outcomes import Judgment, Outcome
from hsm_pool.tools.sweep.plan import SweepPlan
from hsm_pool.tools.sweep.requests import Request

FAILURES: Final = (Outcome.FAILED, Outcome.HUNG)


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
        if self.judgment.outcome is Outcome.COPED and self.exit_code:
            return "coped (gave up)"
        if self.judgment.warning:
            return "coped (warning)"
        return self.judgment.outcome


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
        return f"{self.label} ({_cases(self.cases)}): {self.reason.value}"


@dataclass(slots=True)
class SweepResult:
    plan: SweepPlan
    requests: int = 0
    cases: list[Case] = field(default_factory=list)
    skipped: dict[tuple[Request, Skip], Skipped] = field(default_factory=dict)
    doubts: list[str] = field(default_factory=list)
    """Reasons to distrust the sweep, other than its cases' outcomes."""
    run_seconds: list[float] = field(default_factory=list)
    """The duration of each run of the program, including those without faults."""
    was_interrupted: bool = False

    def skip(self, row: Row, reason: Skip) -> None:
        skipped = self.skipped.setdefault((row.pattern, reason), Skipped(row, row, reason))
        skipped.last = row
        skipped.cases += 1

    def with_outcome(self, *outcomes: Outcome) -> list[Case]:
        return [case for case in self.cases if case.judgment.outcome in outcomes]

    @property
    def counts(self) -> Counter[Outcome]:
        counts = Counter(case.judgment.outcome for case in self.cases)
        counts[Outcome.SKIPPED] = sum(skipped.cases for skipped in self.skipped.values())
        return counts

    @property
    def counted(self) -> str:
        counts = self.counts
        parts = [f"{counts[outcome]} {outcome}" for outcome in Outcome if counts[outcome]]
        return ", ".join([_cases(counts.total()), *parts])

    def gaps(self) -> Iterator[str]:
        """Yield the reasons why the sweep proves less than it should."""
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
            yield f"the fault did not reach its request in {_cases(len(not_reached))}"
        reasons = {reason for _, reason in self.skipped}
        if Skip.VARIES in reasons:
            yield "the program's requests differ between runs, so some were not tested"
        if Skip.LIMIT in reasons:
            yield f"only the first {_cases(self.plan.cases_max)} ran; raise --max-cases"

    @property
    def verdict(self) -> Verdict:
        if self.with_outcome(*FAILURES):
            return Verdict.INVALID
        if any(self.gaps()):
            return Verdict.UNKNOWN
        return Verdict.VALID

    def table(self) -> list[list[str]]:
        """Return the label of each tested request, followed by a cell for each fault."""
        rows: dict[str, dict[str, str]] = {}
        for case in self.cases:
            cells = rows.setdefault(case.row.label, dict.fromkeys(self.plan.faults, Outcome.SKIPPED))
            cells[case.fault] = case.cell
        return [[label, *cells.values()] for label, cells in rows.items()]

    def replay(self, case: Case) -> str:
        return replace(self.plan, request=case.row.label, faults=(case.fault,)).command()

    def as_document(self) -> dict[str, Any]:
        failures = [f"{case}: {case.judgment.reason}" for case in self.with_outcome(*FAILURES)]
        return {
            "verdict": self.verdict.value,
            "reasons": [*failures, *self.gaps()],
            "requests": self.requests,
            "counts": {outcome.name.lower(): self.counts[outcome] for outcome in Outcome},
            "cases": [self._case_document(case) for case in self.cases],
            "skipped": [
                {"request": each.label, "cases": each.cases, "reason": each.reason.value}
                for each in self.skipped.values()
            ],
            "runs": len(self.run_seconds),
            "program_seconds": round(sum(self.run_seconds), 2),
            "replay": self.plan.command(),
        }

    def _case_document(self, case: Case) -> dict[str, Any]:
        return {
            "request": case.row.label,
            "fault": case.fault,
            "outcome": case.judgment.outcome.name.lower(),
            "reason": case.judgment.reason or None,
            "warning": case.judgment.warning or None,
            "exit_code": case.exit_code,
            "output": case.output,
            "replay": self.replay(case),
        }


def _cases(count: int) -> str:
    if count == 1:
        return "1 case"
    return f"{count} cases"
