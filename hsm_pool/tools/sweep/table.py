"""What the results of a sweep and of a service's test share: cases, counts and a verdict."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, Generic, Protocol, TypeVar

from hsm_pool.tools.chaos.checkers.linearizability import Verdict
from hsm_pool.tools.chaos.timeline import Timeline
from hsm_pool.tools.sweep.outcomes import Judgment, Outcome
from hsm_pool.tools.sweep.plan import SweepPlan

FAILURES: Final = (Outcome.FAILED, Outcome.HUNG)


class JudgedCase(Protocol):
    """Its ``str`` is its name in messages and for ``--accept``."""

    @property
    def judgment(self) -> Judgment: ...

    @property
    def output(self) -> str: ...


C = TypeVar("C", bound=JudgedCase)


def accept(judgment: Judgment) -> Judgment:
    """Return the judgment of a case that ``--accept`` names."""
    if judgment.outcome in FAILURES:
        return replace(judgment, outcome=Outcome.ACCEPTED)
    if judgment.outlasted_fault:
        return Judgment(Outcome.ACCEPTED, judgment.warning)
    return judgment


@dataclass
class Table(ABC, Generic[C]):
    plan: SweepPlan
    requests: int = 0
    cases: list[C] = field(default_factory=list)
    doubts: list[str] = field(default_factory=list)
    """Reasons to distrust the test, other than its cases' outcomes."""
    was_interrupted: bool = False
    timeline: Timeline | None = None
    """The cases of a sweep have no common timeline."""

    @abstractmethod
    def tables(self) -> Iterator[list[list[str]]]:
        """Yield the headings of each table, followed by its rows."""

    @abstractmethod
    def legend(self) -> Mapping[str, str]:
        """Return the description of each fault in the table."""

    @abstractmethod
    def gaps(self) -> Iterator[str]:
        """Yield the reasons why the test proves less than it should. Any makes the verdict unknown."""

    @abstractmethod
    def not_tested(self) -> Iterator[str]:
        """Yield what even a valid verdict does not cover."""

    @abstractmethod
    def skip_reasons(self) -> Iterable[str]:
        """Return a line for each case, or group of cases, that did not run."""

    @abstractmethod
    def replay(self, case: C) -> str:
        """Return the command that runs only this case."""

    def with_outcome(self, *outcomes: Outcome) -> list[C]:
        return [case for case in self.cases if case.judgment.outcome in outcomes]

    @property
    def counts(self) -> Counter[Outcome]:
        return Counter(case.judgment.outcome for case in self.cases)

    @property
    def warned(self) -> list[C]:
        return [case for case in self.with_outcome(Outcome.COPED) if case.judgment.warning]

    @property
    def counted(self) -> str:
        counts = self.counts
        parts = [f"{counts[outcome]} {outcome}" for outcome in Outcome if counts[outcome]]
        if self.warned:
            parts.append(count_of(len(self.warned), "warning"))
        return ", ".join([count_of(counts.total(), "event" if self.plan.service else "case"), *parts])

    @property
    def verdict(self) -> Verdict:
        if self.with_outcome(*FAILURES):
            return Verdict.INVALID
        if any(self.gaps()):
            return Verdict.UNKNOWN
        return Verdict.VALID

    def remarks(self) -> Iterator[tuple[str, tuple[str, ...]]]:
        """Yield each accepted failure, and each distinct warning with the output that it refers to."""
        for case in self.with_outcome(Outcome.ACCEPTED):
            yield f"accepted: {case}: {case.judgment.reason}", ()
        groups: dict[str, list[C]] = {}
        for case in self.warned:
            groups.setdefault(case.judgment.warning, []).append(case)
        for warning, (case, *others) in groups.items():
            more = f" and {count_of(len(others), 'more case')}" if others else ""
            yield f"warning: {case}{more}: {warning}", case.judgment.difference
            if self.plan.thorough:  # the whole sweep takes minutes
                yield f"to reproduce: {self.replay(case)}", ()

    def as_document(self) -> dict[str, Any]:
        failures = [f"{case}: {case.judgment.reason}" for case in self.with_outcome(*FAILURES)]
        return {
            "verdict": self.verdict.value,
            "reasons": [*failures, *self.gaps()],
            "not_tested": list(self.not_tested()),
            "counts": {
                **{outcome.name.lower(): self.counts[outcome] for outcome in Outcome},
                "warnings": len(self.warned),
            },
            "cases": [self.case_document(case) for case in self.cases],
            "replay": self.plan.command(),
            "requests": self.requests,
        }

    def case_document(self, case: C) -> dict[str, Any]:
        return {
            "outcome": case.judgment.outcome.name.lower(),
            "reason": case.judgment.reason or None,
            "warning": case.judgment.warning or None,
            "output": case.output,
            "replay": self.replay(case),
        }


def cell_of(judgment: Judgment) -> str:
    if judgment.outcome is Outcome.COPED and judgment.warning:
        return "coped (warning)"
    return judgment.outcome


def count_of(count: int, noun: str) -> str:
    if count == 1:
        return f"1 {noun}"
    return f"{count} {noun}s"
