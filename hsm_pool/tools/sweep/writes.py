"""Compares the writes of a run with those of the runs without its fault. Does no I/O."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container
from dataclasses import dataclass, field

from hsm_pool.tools.sweep.cases import CleanRuns, Row
from hsm_pool.tools.sweep.requests import Request, Run


@dataclass(slots=True)
class Differences:
    """Patterns of writes."""

    missing: list[Request] = field(default_factory=list)
    repeated: list[Request] = field(default_factory=list)
    unexpected: list[Request] = field(default_factory=list)


def compare(one: Run, other: Run, run: Run, fixed_names: Container[str]) -> Differences:
    """Compare a run with two runs that show which writes to expect."""
    first, second, actual = (_count(each, fixed_names) for each in (one, other, run))
    differences = Differences()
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


def _count(run: Run, fixed_names: Container[str]) -> defaultdict[Request, Counter[str]]:
    """Count the committed writes by pattern and object."""
    writes: defaultdict[Request, Counter[str]] = defaultdict(Counter)
    for request in run.writes:
        writes[request.pattern(fixed_names)][request.target] += 1
    return writes


def violations(
    clean: CleanRuns, row: Row, run: Run, writes: Differences, *, was_abandoned: bool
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
        "it changed an object that existed before the run": _damage(clean, run),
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
    return {
        sent.pattern(fixed_names).target
        for sent in (*run.before_fault, run.attempts[0])
        if sent.committed and (sent.vault, sent.name) not in clean.seeded
    }


def _damage(clean: CleanRuns, run: Run) -> list[Request]:
    """Return the writes to what existed before the run, unless a clean run has the same write."""
    expected = {(str(write), write.role_id) for write in (*clean.first.writes, *clean.second.writes)}
    own_roles = {write.role_id for write in run.writes if write.traits.creates_role}

    def existed(write: Request) -> bool:
        if write.role_id:
            return write.role_id not in own_roles
        # A write without a target changes the Managed HSM itself.
        return not write.target or (write.vault, write.name) in clean.seeded

    damaging = (
        write for write in run.writes if existed(write) and (str(write), write.role_id) not in expected
    )
    return list(dict.fromkeys(write.pattern(clean.seeded_names) for write in damaging))


def abandoned_clean_up(clean: CleanRuns, row: Row, first: Run, run: Run) -> list[Request]:
    """Return the writes with which the program handled the first fault, and which the second prevented."""
    missing = compare(first, first, run, clean.fixed_names_in(run) & first.names).missing
    if first.exit_code:
        return missing
    # The program had recovered from the first fault. It may omit the rest of its work if it reports an error.
    if row.pattern in missing and row.pattern not in clean.count(clean.first):
        return [row.pattern]
    return []


def duplicates(writes: Differences, run: Run, fixed_names: Container[str]) -> list[Request]:
    """Return the writes that a retry applied again.

    A program that gives up may write an object again to restore its old value. That is not a retry.
    """
    faulted = {sent.pattern(fixed_names) for sent in run.requests if sent.faulted}
    return [
        write
        for write in writes.repeated
        if not write.traits.idempotent and (run.exit_code == 0 or write in faulted)
    ]
