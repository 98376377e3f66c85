"""The results of a chaos run."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

from hsm_pool.tools.chaos.checkers.linearizability import Verdict
from hsm_pool.tools.chaos.faults.classes import CLASS_OF
from hsm_pool.tools.chaos.observations import Observations, percentile
from hsm_pool.tools.chaos.plan import Plan
from hsm_pool.tools.chaos.workloads.program import FailedRun

Timing = Literal["before", "during", "end"]
"""When a fault begins, relative to an idle period."""

_VAULT_WORKLOADS: Final = ("secrets", "certificates")
_STATEFUL_WORKLOADS: Final = ("keys", "writes", "changes", "roles", "regions", *_VAULT_WORKLOADS)
_CHECKED_BY: Final = {
    "acknowledged_writes_lost": {"writes", "events", "rest", "program", "regions", *_VAULT_WORKLOADS},
    "stale_operations": {*_STATEFUL_WORKLOADS},
    "wrong_answers": {"writes", "dates", "cryptography", "certificates", "events", "rest", "backups"},
    "unexpected_refusals": {"dates", "cryptography", "events", "rest", "backups", *_STATEFUL_WORKLOADS},
    "failed_programs": {"program"},
}
"""For each count of the report, the workloads that can raise it."""


class Overlap(NamedTuple):
    """The earlier fault that a fault overlaps."""

    number: int
    """Its number in the report, which counts from 1."""
    during: Literal["fault", "recovery"]


@dataclass(slots=True)
class FaultRecord:
    """One injected fault. Times are in seconds since the start of the run."""

    name: str
    victims: str
    began: float
    ended: float = 0.0
    """When the fault was reverted. The pool may recover later."""
    recovered: float = 0.0
    """When all partitions were serving again."""
    had_victims: bool = True
    """False if the fault could not be injected, or if it ended without an observed effect."""
    overlap: Overlap | None = None

    @property
    def title(self) -> str:
        """The fault's name, and which fault it overlaps."""
        if not self.overlap:
            return self.name
        period = "during" if self.overlap.during == "fault" else "in the recovery from"
        return f"{self.name} ({period} #{self.overlap.number})"

    def discount(self, reason: str) -> None:
        """Mark the fault as one without victims."""
        self.had_victims = False
        self.victims = f"nothing: {reason}"

    def overlaps(self, began: float, ended: float) -> bool:
        """Return whether a period overlaps the time from this fault until the pool's recovery."""
        return self.had_victims and self.began <= ended and began <= (self.recovered or math.inf)


@dataclass(slots=True)
class Arrivals:
    """The number of a program's requests that reached the pool."""

    total: int = 0
    during_faults: int = 0
    gaps: list[str] = field(default_factory=list)
    """Why the counts may be too low."""

    @property
    def summary(self) -> str:
        text = f"{self.total:,} arrived, {self.during_faults:,} during a fault"
        if self.gaps:
            return f"at least {text} ({self.gaps[0]})"
        return text


@dataclass(slots=True)
class IdleRecord:
    """One idle period. Times are in seconds since the start of the run."""

    began: float
    ended: float = 0.0
    """The time at which the workers resumed sending requests."""
    asleep: bool | None = None
    """Whether all partitions were seen asleep at the same time; None if their metrics cannot be read."""
    timing: Timing | None = None
    fault: FaultRecord | None = None

    @property
    def summary(self) -> str:
        """A one-line description of this pause in the load.

        It gives the length of the pause, whether the pool entered idle mode, and the injected fault, if any.
        """
        sleep = {True: "the pool slept", False: "the pool did not sleep", None: "sleep is not observable"}
        text = f"idle for {self.ended - self.began:.1f} s, {sleep[self.asleep]}"
        if not self.fault:
            return text
        when = "at the end" if self.timing == "end" else f"{self.timing} the pause"
        return f"{text}; {self.fault.name}, {self.fault.victims}, {when}"


@dataclass(slots=True)
class Sample:
    """A snapshot of the pool's health and resource use."""

    at: float
    serving: int
    memory_mib: int = 0
    """Private memory of all the pool's processes, or 0 if it was not measured in this sample."""
    open_files: int = 0


@dataclass(slots=True)
class Result:
    """The result of one run. ``verdict`` is VALID only if every checker completed and found no violation."""

    plan: Plan
    verdict: Verdict
    reasons: list[str]
    """Why the verdict is not VALID: the violations found, or why the run is inconclusive."""
    operations: int
    faults: list[FaultRecord]
    observations: Observations
    samples: list[Sample]
    findings: dict[str, int]
    """The number of findings of each kind."""
    details: dict[str, Any] = field(default_factory=dict)
    """Additional statistics from each workload."""
    skipped: dict[str, str] = field(default_factory=dict)
    """Requested faults that cannot be injected here, with the reason for each."""
    files: list[str] = field(default_factory=list)
    start_seconds: float = 0.0
    """Seconds from the start of the command to the start of the run, such as the time to create a pool.

    The report adds this offset, so that its times match those of the progress messages.
    """
    idle_periods: list[IdleRecord] = field(default_factory=list)
    incomplete: list[str] = field(default_factory=list)
    """The checks that the plan includes but that did not run."""
    pool: Path | None = None
    """The data directory of the pool, unless it was temporary."""
    arrivals: Arrivals | None = None
    """None if the run had no program, or ended before its requests could be counted."""
    failed_run: FailedRun | None = None
    planned_pairs: list[tuple[str, str]] = field(default_factory=list)
    """The ordered pairs of fault classes that could have overlapped."""
    partition_memory_mib: dict[str, list[int]] = field(default_factory=dict)
    """Each partition's private memory at the "start" and the "end" of a run with overlapping faults."""

    @property
    def faults_injected(self) -> int:
        return sum(fault.had_victims for fault in self.faults)

    @property
    def not_checked(self) -> list[str]:
        """What the run did not check: the names of the report's counts, and descriptions of other checks."""
        names = [name for name, workloads in _CHECKED_BY.items() if workloads.isdisjoint(self.plan.workloads)]
        if self.idle_periods and all(period.asleep is None for period in self.idle_periods):
            names.append("idle_periods_asleep")
        if not self.faults_injected:
            names.append("recovery from faults")
        else:
            names += [f"recovery from {name}" for name in never_observed(self.faults)]
            if self.arrivals and not self.arrivals.during_faults:
                names.append("the program's requests during a fault")
        return list(dict.fromkeys([*names, *self.incomplete]))

    @property
    def periods_asleep(self) -> int:
        """The number of pauses in the load during which all partitions were seen in idle mode (asleep)."""
        return sum(period.asleep is True for period in self.idle_periods)

    @property
    def counted(self) -> str:
        """A short text that says how many operations ran and how many faults were injected."""
        load = f"{self.operations:,} operations"
        if self.plan.workloads == ("program",):
            load = f"{self.details['program']['runs']:,} runs of the program"
        noun = "fault" if self.faults_injected == 1 else "faults"
        text = f"{load}, {self.faults_injected} {noun}"
        if self.plan.overlap:
            pairs = overlapping_pairs(self.faults)
            covered = f"{len(pairs)} of {len(self.planned_pairs)} pairs of classes"
            text += f" ({2 * pairs.total()} overlapping, in {covered})"
        if "idle_periods_asleep" in self.not_checked:
            return f"{text}, {len(self.idle_periods)} idle periods (sleep not checked)"
        if self.idle_periods:
            return f"{text}, {len(self.idle_periods)} idle periods ({self.periods_asleep} asleep)"
        return text

    def _faults_during(self, run: FailedRun) -> list[int]:
        """Return the faults' numbers in the report, which count from 1."""
        return [number for number, fault in enumerate(self.faults, 1) if fault.overlaps(run.began, run.ended)]

    @property
    def failed_run_summary(self) -> str:
        """When the program failed, in the terminal's times, and during which faults; "" if it did not."""
        run = self.failed_run
        if not run:
            return ""
        began = self.start_seconds + run.began
        ended = self.start_seconds + run.ended
        text = f"run {run.number} of the program began at {began:.1f} s and failed at {ended:.1f} s"
        earlier = {
            number: f"fault {number} ({fault.name}, {fault.victims})"
            for number, fault in enumerate(self.faults, 1)
            if fault.had_victims and fault.began <= run.ended
        }
        if during := self._faults_during(run):
            return f"{text}, during {' and '.join(earlier[number] for number in during)}"
        if earlier:
            return f"{text}, after the pool had recovered from {earlier[max(earlier)]}"
        return f"{text}, before any fault"

    def _program_fields(self) -> dict[str, Any]:
        fields: dict[str, Any] = {"program_requests": None, "failed_run": None}
        if arrivals := self.arrivals:
            fields["program_requests"] = {
                "arrived": arrivals.total,
                "during_faults": arrivals.during_faults,
                "gaps": arrivals.gaps,
            }
        if run := self.failed_run:
            fields["failed_run"] = {
                "number": run.number,
                "exit_code": run.exit_code,
                "began_seconds": round(run.began, 2),
                "ended_seconds": round(run.ended, 2),
                "faults": [
                    {"number": number, "fault": self.faults[number - 1].name}
                    for number in self._faults_during(run)
                ],
            }
        return fields

    def _overlap_fields(self) -> dict[str, Any]:
        if not self.plan.overlap:
            return {}
        pairs = overlapping_pairs(self.faults)
        return {
            "overlapping_faults": 2 * pairs.total(),
            "class_pairs": {"+".join(pair): pairs[pair] for pair in self.planned_pairs},
            "partition_memory_mib": self.partition_memory_mib,
        }

    def as_document(self) -> dict[str, Any]:
        """Return the run's summary as a dict, which ``mhsm chaos --json`` prints as its last line."""
        seen = self.observations
        latencies = {kind: seen.latencies_ms(kind) for kind in seen.seconds}
        return {
            "verdict": self.verdict.value,
            "operations": self.operations,
            "faults": self.faults_injected,
            "faults_without_effect": len(self.faults) - self.faults_injected,
            **self._overlap_fields(),
            "idle_periods": len(self.idle_periods),
            "idle_periods_asleep": self.periods_asleep,
            "acknowledged_writes_lost": self.findings.get("lost write", 0),
            "stale_operations": self.findings.get("stale operation", 0),
            "wrong_answers": self.findings.get("wrong answer", 0),
            "unexpected_refusals": self.findings.get("unexpected refusal", 0),
            "broken_invariants": self.findings.get("broken invariant", 0),
            "failed_programs": self.findings.get("failed program", 0),
            **self._program_fields(),
            "not_checked": self.not_checked,
            "reasons": self.reasons,
            "seconds": round(seen.now(), 1),
            "seed": self.plan.seed,
            "replay": self.plan.command(self.pool),
            "latency_ms": {
                kind: {
                    "count": len(ordered),
                    "median": round(percentile(ordered, 0.5), 1),
                    "p99": round(percentile(ordered, 0.99), 1),
                    "longest": round(ordered[-1], 1) if ordered else 0.0,
                    "longest_gap": seen.longest_gap_ms(kind),
                }
                for kind, ordered in latencies.items()
            },
            "availability": {
                kind: round(sum(seconds.values()) / len(seconds), 5)
                for kind in latencies
                if (seconds := seen.availability(kind))
            },
            "without_success": dict(seen.errors.most_common()),
            "workloads": self.details,
            "skipped_faults": self.skipped,
            "files": self.files,
        }


def overlapping_pairs(faults: Sequence[FaultRecord]) -> Counter[tuple[str, str]]:
    """Count, by their classes, the pairs of faults that overlapped and that both had an effect."""
    pairs = [(faults[fault.overlap.number - 1], fault) for fault in faults if fault.overlap]
    return Counter(
        (CLASS_OF[first.name], CLASS_OF[second.name])
        for first, second in pairs
        if first.had_victims and second.had_victims
    )


def never_observed(faults: Collection[FaultRecord]) -> list[str]:
    """Return the kinds of fault that were tried, but never had an observed effect."""
    return sorted({fault.name for fault in faults} - {fault.name for fault in faults if fault.had_victims})


def count_text(document: Mapping[str, Any], name: str) -> str:
    """Return a count of a run's summary as text, or "not checked" if nothing could have raised it."""
    if name in document["not_checked"] and not document[name]:
        return "not checked"
    return f"{document[name]:,}"


def others_not_checked(document: Mapping[str, Any], shown: Collection[str]) -> str:
    """Return what a run did not check as text, without the counts that are ``shown`` separately."""
    omitted = {*shown, "failed_programs"}  # only a run with a program is expected to check this
    names = [name for name in document["not_checked"] if name not in omitted and not document.get(name)]
    return ", ".join(names).replace("_", " ")
