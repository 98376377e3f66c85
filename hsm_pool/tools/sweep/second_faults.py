"""Chooses the second faults of a thorough sweep. Does no I/O.

A fault makes a program send requests that the clean runs lack: a retry, a check whether a write arrived, or
a clean-up. That code runs only after a fault, so only a second fault tests it.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from hsm_pool import limits
from hsm_pool.tools.sweep.cases import CleanRuns, Row, Skip, caused_row
from hsm_pool.tools.sweep.plan import (
    FORBIDDEN,
    LATE_RESPONSE,
    LOST_REQUEST,
    LOST_RESPONSE,
    OUTAGE,
    SLOW,
    UNREACHABLE,
)
from hsm_pool.tools.sweep.requests import Run

_SYMPTOMS: Final = {
    LOST_RESPONSE: "broken connection",
    LATE_RESPONSE: "timeout",
    "429": "error status",
    "503": "error status",
    LOST_REQUEST: "broken connection",
    SLOW: "timeout",
    OUTAGE: "outage",
    FORBIDDEN: "denial",
    UNREACHABLE: "no connection",
}
"""What the caller sees of each first fault. Of two that look alike, the earlier one gets the second faults.

The faults that let a write commit come first, because a wrong reaction to them does more harm.
"""
_OF_RETRY: Final = (LATE_RESPONSE,)
"""An outage has already rejected the retry, so only its deadline and its request ID are left to test."""
_OF_READ: Final = (LOST_REQUEST, OUTAGE, LATE_RESPONSE)
_OF_WRITE: Final = (LOST_REQUEST, SLOW, LATE_RESPONSE)
"""No program can finish a write in an outage."""


class FirstFault(NamedTuple):
    """A case with one fault, and its run."""

    row: Row
    fault: str
    run: Run

    def __str__(self) -> str:
        return f"{self.fault} at {self.row.label}"


class Planned(NamedTuple):
    row: Row
    fault: str
    first: FirstFault | None = None
    """The case whose fault is injected too, and causes the row's request."""


def caused_rows(clean: CleanRuns, first: FirstFault) -> list[Row]:
    """Return a row for each kind of request that the fault caused, at its first occurrence."""
    run = first.run
    extra = clean.count(run) - (clean.count(clean.first) | clean.count(clean.second))
    rows: dict[str, Row] = {}
    for position, request in enumerate(run.after_fault, len(run.before_fault) + 1):
        pattern = request.pattern(clean.fixed_names)
        # A program that gives up is on its error path, even with a request that the clean runs have too.
        if not request.faulted and (pattern in extra or run.exit_code) and str(pattern) not in rows:
            row = caused_row(request, pattern, run.requests[:position], str(first))
            if len(rows) >= limits.SWEEP_CAUSED_REQUESTS_MAX:
                return [*rows.values(), replace(row, skip=Skip.CAUSED_LIMIT)]
            rows[str(pattern)] = row
    return list(rows.values())


def plan(clean: CleanRuns, coped: Sequence[FirstFault], without_deadline: Sequence[Row]) -> Iterator[Planned]:
    """Yield the cases with two faults, without those that are equivalent to an earlier one.

    ``coped`` are the cases without a failure or warning. The retries of the requests ``without_deadline``
    are not tested for a deadline again.
    """
    rows = list(dict.fromkeys(first.row.label for first in coped))
    seen = set()
    for first in sorted(
        coped, key=lambda each: (rows.index(each.row.label), list(_SYMPTOMS).index(each.fault))
    ):
        for row in caused_rows(clean, first):
            situation, faults = _classify(first, row)
            if situation not in seen and not (faults is _OF_RETRY and first.row in without_deadline):
                seen.add(situation)
                yield from (Planned(row, fault, first) for fault in faults)


def _classify(first: FirstFault, row: Row) -> tuple[Hashable, tuple[str, ...]]:
    """Return what equivalent requests have in common, and the faults that such a request gets."""
    if row.pattern == first.row.pattern:
        return (first.row.label, _SYMPTOMS[first.fault]), _OF_RETRY
    faults = _OF_WRITE if row.request.committed else _OF_READ
    if first.run.exit_code:  # one clean-up usually serves all errors
        return row.pattern, faults
    return (first.row.label, row.pattern), faults
