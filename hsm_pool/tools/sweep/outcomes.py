"""Judges a run with a fault by its exit code, and by comparing it with the clean runs. Does no I/O."""

from __future__ import annotations

import signal
from collections import Counter, defaultdict
from collections.abc import Container
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from hsm_pool.tools.sweep import suspicions
from hsm_pool.tools.sweep.cases import CleanRuns, Row
from hsm_pool.tools.sweep.requests import ANY_NAME, Request, Run

_NAMED_WRITES_MAX: Final = 5
_FATAL_SIGNALS: Final = {
    128 + signal.Signals[f"SIG{name}"]: f"SIG{name}"
    for name in ("ABRT", "BUS", "FPE", "ILL", "KILL", "SEGV", "SYS", "TRAP")
}
"""By the exit code with which a shell reports them. Programs use other codes above 127 for their errors."""


class Outcome(StrEnum):
    COPED = "coped"
    FAILED = "failed"
    HUNG = "hung"
    ACCEPTED = "accepted"
    NOT_REACHED = "not reached"
    SKIPPED = "skipped"


@dataclass(frozen=True, slots=True)
class Judgment:
    outcome: Outcome
    reason: str = ""
    warning: str = ""
    difference: tuple[str, ...] = ()
    """Lines of output that the run lacks, marked with "-", and those that it has instead, marked with "+"."""
    was_retried: bool = True
    """Whether the program got a real response to its request after the fault."""


@dataclass(slots=True)
class _Differences:
    """Patterns of writes."""

    missing: list[Request] = field(default_factory=list)
    repeated: list[Request] = field(default_factory=list)
    unexpected: list[Request] = field(default_factory=list)


def judge(clean: CleanRuns, row: Row, run: Run, *, may_give_up: bool = False) -> Judgment:
    """With ``may_give_up``, the fault outlasts the retries, so an error exit is a correct response."""
    # A name with a time or counter in it can be equal in both clean runs, and still change later.
    fixed_names = {name for name in clean.fixed_names if name in run.names or not _has_digit(name)}
    fixed_names |= clean.seeded_names
    faulted = run.faulted
    if faulted is None or _is_other_object(faulted, row, fixed_names):
        return Judgment(Outcome.NOT_REACHED, f"the fault did not reach this request; {describe_exit(run)}")
    if run.exit_code is None:
        return Judgment(Outcome.HUNG, describe_exit(run))
    writes = _compare_writes(clean, run, fixed_names)
    was_abandoned = _was_abandoned(faulted, clean, run, fixed_names)
    overwrites = []
    if was_abandoned and not row.request.committed:
        target = faulted.pattern(fixed_names).target
        overwrites = [write for write in (*writes.repeated, *writes.unexpected) if write.target == target]
    problems = {
        "it wrote an object that it could not read": overwrites,
        "it changed an object that existed before the run": [
            write for write in writes.unexpected if _existed_before(write, clean, run)
        ],
    }
    if run.exit_code == 0:
        # A program that starts again may first delete what its failed attempt created.
        rewritten = {write.target for write in writes.repeated}
        problems["a write is missing"] = writes.missing
        problems["it made a write that it does not make without faults"] = [
            write for write in writes.unexpected if write.target not in rewritten
        ]
    for problem, patterns in problems.items():
        if patterns:
            conjunction = "and" if run.exit_code else "but"
            reason = f"{describe_exit(run)}, {conjunction} {problem}: {_name(patterns)}"
            return Judgment(Outcome.FAILED, reason)
    if run.exit_code and (run.exit_code < 0 or run.exit_code in _FATAL_SIGNALS or not may_give_up):
        return Judgment(Outcome.FAILED, describe_exit(run))
    warnings = list(suspicions.about_attempts(clean, run, fixed_names))
    if writes.repeated:
        warnings.append(f"a write happened twice: {_name(writes.repeated)}")
    difference = suspicions.output_difference(clean, run)
    if difference:
        warnings.append("the program exited with 0, but lacks output that both clean runs printed")
    return Judgment(Outcome.COPED, "", "; ".join(warnings), difference, was_retried=not was_abandoned)


def describe_exit(run: Run, subject: str = "the program") -> str:
    if run.exit_code is None:
        return f"{subject} did not exit within {run.seconds:.0f} s"
    if run.exit_code < 0:
        return f"signal {-run.exit_code} ended {subject}"
    if run.exit_code in _FATAL_SIGNALS:
        return f"{subject} exited with {run.exit_code} ({_FATAL_SIGNALS[run.exit_code]})"
    return f"{subject} exited with {run.exit_code}"


def _existed_before(write: Request, clean: CleanRuns, run: Run) -> bool:
    if write.name or write.operation.startswith("Vault"):
        return (write.vault, write.name) in clean.seeded
    if "Role" not in write.operation and "Settings" not in write.operation:
        return False
    # Roles and settings have no name here, so assume that a run removes only the kinds that it created.
    kind = write.operation.removeprefix("Create").removeprefix("Delete")
    return not any(sent.committed and sent.operation == f"Create{kind}" for sent in run.requests)


def _has_digit(name: str) -> bool:
    return any(map(str.isdigit, name))


def _is_other_object(faulted: Request, row: Row, fixed_names: Container[str]) -> bool:
    """A rejected request may have no name in its record, because its body was not parsed."""
    name = faulted.pattern(fixed_names).name
    return name not in {"", ANY_NAME, row.request.name}


def _was_abandoned(faulted: Request, clean: CleanRuns, run: Run, fixed_names: Container[str]) -> bool:
    """Return whether the program got fewer real responses to this request than in the clean runs."""
    pattern = faulted.pattern(fixed_names)

    def responses(each: Run) -> int:
        return sum(not sent.faulted and sent.pattern(fixed_names) == pattern for sent in each.requests)

    return responses(run) < min(responses(clean.first), responses(clean.second))


def _writes(run: Run, fixed_names: Container[str]) -> defaultdict[Request, Counter[str]]:
    """Count the committed writes by pattern and object."""
    writes: defaultdict[Request, Counter[str]] = defaultdict(Counter)
    for request in run.requests:
        if request.committed:
            writes[request.pattern(fixed_names)][request.target] += 1
    return writes


def _compare_writes(clean: CleanRuns, run: Run, fixed_names: Container[str]) -> _Differences:
    first, second, actual = (_writes(each, fixed_names) for each in (clean.first, clean.second, run))
    differences = _Differences()
    for pattern in first | second | actual:
        expected = first[pattern]
        found = actual[pattern]
        if expected.total() != second[pattern].total():
            # The count varies without faults too, so only a complete absence proves something.
            if expected and second[pattern] and not found:
                differences.missing.append(pattern)
        elif not expected:
            differences.unexpected.append(pattern)
        # With random names, a repeated write to one object must not make up for another object.
        elif found.total() < expected.total() or len(found) < len(expected):
            differences.missing.append(pattern)
        elif found.total() > expected.total():
            differences.repeated.append(pattern)
    return differences


def _name(patterns: list[Request]) -> str:
    text = ", ".join(map(str, patterns[:_NAMED_WRITES_MAX]))
    if len(patterns) > _NAMED_WRITES_MAX:
        text += f" and {len(patterns) - _NAMED_WRITES_MAX} more"
    return text
