"""Judges a run with a fault by its exit code, and by its writes compared with the clean runs. No I/O."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from hsm_pool.tools.sweep.cases import CleanRuns, Row
from hsm_pool.tools.sweep.requests import ANY_NAME, Request, Run

_NAMED_WRITES_MAX: Final = 5


class Outcome(StrEnum):
    COPED = "coped"
    FAILED = "failed"
    HUNG = "hung"
    NOT_REACHED = "not reached"
    SKIPPED = "skipped"


@dataclass(frozen=True, slots=True)
class Judgment:
    outcome: Outcome
    reason: str = ""
    warning: str = ""


@dataclass(slots=True)
class _Differences:
    """Patterns of writes."""

    missing: list[Request] = field(default_factory=list)
    repeated: list[Request] = field(default_factory=list)
    unexpected: list[Request] = field(default_factory=list)


def judge(clean: CleanRuns, row: Row, run: Run, *, may_give_up: bool = False) -> Judgment:
    """With ``may_give_up``, the fault outlasts the usual retries, so an error exit is a correct response."""
    # A name with a time or counter in it can be equal in both clean runs, and still change later.
    fixed_names = {name for name in clean.fixed_names if name in run.names or not _has_digit(name)}
    faulted = run.faulted
    if faulted is None or _is_other_object(faulted, row, fixed_names):
        return Judgment(Outcome.NOT_REACHED, f"the fault did not reach this request; {describe_exit(run)}")
    if run.exit_code is None:
        return Judgment(Outcome.HUNG, describe_exit(run))
    if run.exit_code and not may_give_up:
        return Judgment(Outcome.FAILED, describe_exit(run))
    writes = _compare_writes(clean, run, fixed_names)
    overwrites = []
    if not row.request.committed and _was_abandoned(faulted, clean, run, fixed_names):
        target = faulted.pattern(fixed_names).target
        overwrites = [write for write in (*writes.repeated, *writes.unexpected) if write.target == target]
    problems = {"it wrote an object that it could not read": overwrites}
    if run.exit_code == 0:
        # A program that starts again may first delete what its failed attempt created.
        rewritten = {write.target for write in writes.repeated}
        problems["a write is missing"] = writes.missing
        problems["it made a write that it does not make without faults"] = [
            write for write in writes.unexpected if write.target not in rewritten
        ]
    for problem, patterns in problems.items():
        if patterns:
            return Judgment(Outcome.FAILED, f"{describe_exit(run)}, but {problem}: {_name(patterns)}")
    if writes.repeated:
        return Judgment(Outcome.COPED, warning=f"a write happened twice: {_name(writes.repeated)}")
    return Judgment(Outcome.COPED)


def describe_exit(run: Run) -> str:
    if run.exit_code is None:
        return f"the program did not exit within {run.seconds:.0f} s"
    if run.exit_code < 0:
        return f"signal {-run.exit_code} ended the program"
    return f"the program exited with {run.exit_code}"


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
