"""The results of a chaos run."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Literal

from hsm_pool.tools.chaos.checkers.linearizability import Verdict
from hsm_pool.tools.chaos.observations import Observations, percentile
from hsm_pool.tools.chaos.plan import Plan

Timing = Literal["before", "during", "end"]
"""When a fault begins, relative to an idle period."""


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

    @property
    def periods_asleep(self) -> int:
        """The number of pauses in the load during which all partitions were seen in idle mode (asleep)."""
        return sum(period.asleep is True for period in self.idle_periods)

    @property
    def counted(self) -> str:
        """A short text that says how many operations ran and how many faults were injected."""
        what = "runs of the program" if self.plan.workloads == ("program",) else "operations"
        idle = f", {len(self.idle_periods)} idle periods ({self.periods_asleep} asleep)"
        return f"{self.operations:,} {what}, {len(self.faults)} faults{idle if self.idle_periods else ''}"

    def as_document(self) -> dict[str, Any]:
        """Return the run's summary as a dict, which ``mhsm chaos --json`` prints as its last line."""
        seen = self.observations
        latencies = {kind: seen.latencies_ms(kind) for kind in seen.seconds}
        return {
            "verdict": self.verdict.value,
            "operations": self.operations,
            "faults": len(self.faults),
            "idle_periods": len(self.idle_periods),
            "idle_periods_asleep": self.periods_asleep,
            "acknowledged_writes_lost": self.findings.get("lost write", 0),
            "stale_operations": self.findings.get("stale operation", 0),
            "wrong_answers": self.findings.get("wrong answer", 0),
            "unexpected_refusals": self.findings.get("unexpected refusal", 0),
            "broken_invariants": self.findings.get("broken invariant", 0),
            "failed_programs": self.findings.get("failed program", 0),
            "reasons": self.reasons,
            "seconds": round(seen.now(), 1),
            "seed": self.plan.seed,
            "replay": self.plan.command(),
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
