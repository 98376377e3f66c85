"""Judges a run with a fault by its exit code, and by comparing it with the clean runs. Does no I/O."""

from __future__ import annotations

import signal
from collections import Counter, defaultdict
from collections.abc import Container, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from hsm_pool.tools.sweep import suspicions
from hsm_pool.tools.sweep.cases import CleanRuns, Row
from hsm_pool.tools.sweep.requests import ANY_NAME, Delay, Request, Run

_NAMED_WRITES_MAX: Final = 5
_FATAL_SIGNALS: Final = {
    128 + signal.Signals[f"SIG{name}"]: f"SIG{name}"
    for name in ("ABRT", "BUS", "FPE", "ILL", "KILL", "SEGV", "SYS", "TRAP")
}
"""By the exit code with which a shell reports them. Programs use other codes above 127 for their errors."""
_IDEMPOTENT: Final = frozenset(
    {
        *("KeyUpdate", "KeyRotationPolicySet", "SecretUpdate", "ManagedHsmSettingsUpdate", "VaultPut"),
        *("CertificateUpdate", "CertificatePolicyUpdate", "CertificatePendingUpdate", "VaultPatch"),
        *("CertificateContactsSet", "CertificateIssuerSet", "CertificateIssuerUpdate", "UpdateEkmConnection"),
    }
)
"""A retry of these writes sets the same values again, so it needs no request ID or check."""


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
    cause: str = ""
    """What the requests of a failed run show about the program's reaction to the fault."""


@dataclass(slots=True)
class _Differences:
    """Patterns of writes."""

    missing: list[Request] = field(default_factory=list)
    repeated: list[Request] = field(default_factory=list)
    unexpected: list[Request] = field(default_factory=list)


def judge(
    clean: CleanRuns, row: Row, run: Run, *, may_give_up: bool = False, first: Run | None = None
) -> Judgment:
    """With ``may_give_up``, the fault outlasts the retries, so an error exit is a correct response.

    If the fault is a second one, ``first`` is the run that had only the first.
    """
    fixed_names = clean.fixed_names_in(run)
    faulted = run.faulted
    if faulted is None or (first and len(run.fault_ids) == 1) or _is_other_object(faulted, row, fixed_names):
        return Judgment(Outcome.NOT_REACHED, f"the fault did not reach this request; {describe_exit(run)}")
    pattern = faulted.pattern(fixed_names)
    baselines = [first] if first else [clean.first, clean.second]
    was_abandoned = _was_abandoned(pattern, baselines, run, fixed_names)
    if run.exit_code is None:
        return Judgment(Outcome.HUNG, describe_exit(run), cause=_cause(row, run, was_abandoned=was_abandoned))
    # A deadline is the time at which the caller has chosen to give up.
    may_give_up = may_give_up or (was_abandoned and faulted.delay is Delay.RESPONSE)
    writes = _compare_writes(clean.first, clean.second, run, fixed_names)
    problems = _wrong_writes(clean, row, run, writes, was_abandoned=was_abandoned)
    if first and not may_give_up:
        problem = "it abandoned a clean-up that it finishes after the first fault alone"
        problems[problem] = _abandoned_writes(clean, row, first, run)
        may_give_up = was_abandoned or first.exit_code != 0
    if reason := _failure(run, problems, may_give_up=may_give_up):
        return Judgment(Outcome.FAILED, reason, cause=_cause(row, run, was_abandoned=was_abandoned))
    warnings = list(suspicions.about_attempts(clean, run, fixed_names))
    if was_abandoned and run.exit_code == 0:
        warnings.append(f"the program exited with 0, although {pattern} never got its response")
    if twice := _duplicates(writes.repeated, run, fixed_names):
        warnings.append(
            f"a write happened twice: {_name(twice)}{_why_duplicated(run) if pattern in twice else ''}"
        )
    difference = suspicions.output_difference(clean, run)
    if difference:
        warnings.append("the program exited with 0, but lacks output that both clean runs printed")
    return Judgment(Outcome.COPED, "", "; ".join(warnings), difference, was_retried=not was_abandoned)


def _wrong_writes(
    clean: CleanRuns, row: Row, run: Run, writes: _Differences, *, was_abandoned: bool
) -> dict[str, list[Request]]:
    """Return the writes that break each rule, by the rule's message."""
    fixed_names = clean.fixed_names_in(run)
    unexpected = writes.unexpected
    overwrites = []
    if was_abandoned:
        own = _created_before_fault(clean, run)
        unexpected = [write for write in unexpected if write.target not in own]  # those are a clean-up
    if was_abandoned and not row.request.committed:
        target = run.attempts[0].pattern(fixed_names).target
        overwrites = [write for write in (*writes.repeated, *unexpected) if write.target == target]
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
            write for write in unexpected if write.target not in rewritten
        ]
    return problems


def _created_before_fault(clean: CleanRuns, run: Run) -> set[str]:
    """Return the targets, as patterns, that the run has written up to the fault and that are not seeded."""
    fixed_names = clean.fixed_names_in(run)
    earlier = run.requests[: len(run.requests) - len(run.after_fault)]
    return {
        sent.pattern(fixed_names).target
        for sent in earlier
        if sent.committed and (sent.vault, sent.name) not in clean.seeded
    }


def _abandoned_writes(clean: CleanRuns, row: Row, first: Run, run: Run) -> list[Request]:
    """Return the writes with which the program handled the first fault, and which the second prevented."""
    missing = _compare_writes(first, first, run, clean.fixed_names_in(run) & first.names).missing
    if first.exit_code:
        return missing
    # The program had recovered from the first fault. It may omit the rest of its work if it reports an error.
    if row.pattern in missing and row.pattern not in clean.count(clean.first):
        return [row.pattern]
    return []


def _duplicates(repeated: list[Request], run: Run, fixed_names: Container[str]) -> list[Request]:
    """A program that gives up may write an object again to restore its old value. That is not a retry."""
    faulted = {sent.pattern(fixed_names) for sent in run.requests if sent.faulted}
    return [
        write
        for write in repeated
        if write.operation not in _IDEMPOTENT and (run.exit_code == 0 or write in faulted)
    ]


def _why_duplicated(run: Run) -> str:
    faulted = run.attempts[0]
    if sum(sent.committed and str(sent) == str(faulted) for sent in run.requests) == 1 and faulted.committed:
        return ", whose retry used another name"
    if not faulted.over_rest:
        return ", whose retry had a new request ID"
    return ""


def _failure(run: Run, problems: dict[str, list[Request]], *, may_give_up: bool) -> str:
    for problem, patterns in problems.items():
        if patterns:
            conjunction = "and" if run.exit_code else "but"
            return f"{describe_exit(run)}, {conjunction} {problem}: {_name(patterns)}"
    if run.exit_code and (run.exit_code < 0 or run.exit_code in _FATAL_SIGNALS or not may_give_up):
        return describe_exit(run)
    return ""


def _cause(row: Row, run: Run, *, was_abandoned: bool) -> str:
    faulted = run.attempts[0]
    retries = [sent for sent in run.after_fault if str(sent) == str(faulted)]
    if run.exit_code is None and len(run.attempts) > 1:
        return f"the program kept retrying {row.pattern}"
    if run.exit_code is None and not run.after_fault:
        return f"the program neither retried {row.pattern} nor gave up"
    if was_abandoned and len(run.attempts) > 1:
        return f"the program did not stop when all {len(run.attempts):,} attempts of {row.pattern} had failed"
    if was_abandoned and not retries:
        return f"the program did not retry {row.pattern}"
    if was_abandoned:
        return f"the program did not retry {row.pattern}, or omitted a later request of that kind"
    if _was_applied(run) and retries and not retries[-1].succeeded:
        remedy = "treat that as a success" if faulted.over_rest else "retry with the same request ID"
        return f"{row.pattern} had already been applied, so its retry got {retries[-1].status}; {remedy}"
    if run.exit_code and any(retry.has_response and retry.succeeded for retry in retries):
        return (
            f"the program failed after its retry had succeeded; it may have cached the error of {row.pattern}"
        )
    return ""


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


def _is_other_object(faulted: Request, row: Row, fixed_names: Container[str]) -> bool:
    """A rejected request may have no name in its record, because its body was not parsed."""
    name = faulted.pattern(fixed_names).name
    return name not in {"", ANY_NAME, row.request.name}


def _was_abandoned(pattern: Request, baselines: Sequence[Run], run: Run, fixed_names: Container[str]) -> bool:
    """Return whether the program went on, or exited, without a real response to the request."""

    def responses(requests: Sequence[Request]) -> int:
        return sum(sent.has_response and sent.pattern(fixed_names) == pattern for sent in requests)

    faulted = run.attempts[0]
    if faulted.has_response:
        return False
    # A write that was applied needs no response if the program has used its object, or listed the objects.
    seen = {sent.target for sent in run.after_fault if sent.has_response}
    if run.exit_code == 0 and _was_applied(run) and seen & {faulted.target, faulted.vault}:
        return False
    expected = {responses(each.requests) for each in baselines}
    if len(expected) > 1:  # the count varies without the fault too, as that of a poll does
        return not responses(run.after_fault)
    return responses(run.requests) < expected.pop()


def _was_applied(run: Run) -> bool:
    """Return whether an attempt that got one of the faults was committed."""
    request = str(run.attempts[0])
    return any(sent.faulted and sent.committed and str(sent) == request for sent in run.requests)


def _writes(run: Run, fixed_names: Container[str]) -> defaultdict[Request, Counter[str]]:
    """Count the committed writes by pattern and object."""
    writes: defaultdict[Request, Counter[str]] = defaultdict(Counter)
    for request in run.requests:
        if request.committed:
            writes[request.pattern(fixed_names)][request.target] += 1
    return writes


def _compare_writes(one: Run, other: Run, run: Run, fixed_names: Container[str]) -> _Differences:
    """Compare a run with two runs that show which writes to expect."""
    first, second, actual = (_writes(each, fixed_names) for each in (one, other, run))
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
