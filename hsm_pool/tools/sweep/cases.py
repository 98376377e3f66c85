"""Turns the requests of two runs without faults into the rows of a sweep. Does no I/O.

The second run shows which names and requests vary by themselves, and so say nothing about a fault.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum
from functools import cached_property
from typing import Final

from hsm_pool import limits
from hsm_pool.client.builders.testing_calls import FaultFields
from hsm_pool.partition.services.testing import fault_targets
from hsm_pool.tools.sweep.plan import AFTER
from hsm_pool.tools.sweep.requests import ANY_NAME, Request, Run

_TESTED_OF_LOOP: Final = 3


class Skip(Enum):
    """Why a case does not run."""

    REPEAT = "it repeats a tested request (see --max-repeats)"
    UNSUPPORTED = "the fault cannot be injected into this request"
    DENIED = "it gets a 403 without faults too"
    VARIES = "only one of the two runs without faults sent it"
    FEWER_REPEATS = "the run repeated it less often than the runs without faults, as a poll does"
    CAUSED_LIMIT = (
        f"only the first {limits.SWEEP_CAUSED_REQUESTS_MAX} requests that a fault causes are tested"
    )
    LIMIT = "the sweep reached --max-cases"
    INTERRUPTED = "the sweep was interrupted"


@dataclass(frozen=True)
class CleanRuns:
    first: Run
    second: Run
    seeded: frozenset[tuple[str, str]] = frozenset()
    """The vault and name of each object that exists before a run. A vault itself has an empty name."""

    @cached_property
    def seeded_names(self) -> frozenset[str]:
        return frozenset(name for target in self.seeded for name in target)

    @cached_property
    def fixed_names(self) -> frozenset[str]:
        return (self.first.names & self.second.names) | self.seeded_names

    def fixed_names_in(self, run: Run) -> frozenset[str]:
        """A name with a time or counter in it can be equal in both clean runs, and still change later."""
        unchanged = {
            name for name in self.fixed_names if name in run.names or not any(map(str.isdigit, name))
        }
        return self.seeded_names | unchanged

    def has_same_cases(self, other: CleanRuns) -> bool:
        """Return whether the rows of one pool's clean runs mean the same requests in the other's pool."""
        return self.fixed_names == other.fixed_names and self._steady_patterns == other._steady_patterns

    @property
    def _steady_patterns(self) -> set[Request]:
        return set(self.count(self.first) & self.count(self.second))

    def count(self, run: Run) -> Counter[Request]:
        return Counter(request.pattern(self.fixed_names) for request in run.requests)


@dataclass(frozen=True, slots=True)
class Row:
    """One request of the program."""

    request: Request
    pattern: Request
    occurrence: int
    """Its position among the requests with the same pattern, from 1."""
    selectors: tuple[FaultFields, ...]
    """The filters of a fault for this request, to be tried in order."""
    skip: Skip | None
    after: str = ""
    """The name of the case whose fault caused this request, if the clean runs do not send it."""

    @property
    def label(self) -> str:
        if self.after:
            return f"{self.pattern}{AFTER}{self.after}"
        if self.occurrence == 1:
            return str(self.pattern)
        return f"{self.pattern} #{self.occurrence}"


def rows_of(clean: CleanRuns, repeats_max: int) -> list[Row]:
    in_both = clean.count(clean.first) & clean.count(clean.second)
    rows: dict[str, Row] = {}
    for run in (clean.first, clean.second):
        occurrences: Counter[Request] = Counter()
        earlier: Counter[Request] = Counter()
        for request in run.requests:
            pattern = request.pattern(clean.fixed_names)
            occurrences[pattern] += 1
            skip = _why_skipped(request, occurrences[pattern], in_both[pattern], repeats_max)
            row = Row(request, pattern, occurrences[pattern], _selectors(pattern, earlier), skip)
            rows.setdefault(row.label, row)
            if request.injectable:
                earlier.update(_filters_matching(request))
    return list(rows.values())


def caused_row(request: Request, pattern: Request, earlier: Iterable[Request], after: str) -> Row:
    """Return the row of a request that followed the ``earlier`` ones in the case ``after``."""
    counted: Counter[Request] = Counter()
    for each in earlier:
        if each.injectable and not each.faulted:  # only the oldest matching fault counts a request
            counted.update(_filters_matching(each))
    skip = None if request.injectable else Skip.UNSUPPORTED
    return Row(request, pattern, 1, _selectors(pattern, counted), skip, after)


def _why_skipped(request: Request, occurrence: int, repeats: int, repeats_max: int) -> Skip | None:
    if not request.injectable:
        return Skip.UNSUPPORTED
    if not repeats:
        return Skip.VARIES
    if repeats > repeats_max:
        repeats = min(_TESTED_OF_LOOP, repeats_max)
    if occurrence > repeats:
        return Skip.REPEAT
    return None


def _filters_matching(request: Request) -> set[Request]:
    """As in a fault, an empty vault or name matches any."""
    return {
        Request(request.operation, vault, name)
        for vault in ("", request.vault)
        for name in ("", request.name)
    }


def _selectors(pattern: Request, earlier: Counter[Request]) -> tuple[FaultFields, ...]:
    """Select by name if possible, because concurrent requests arrive in any order.

    The fallback is the position among the requests of the operation. It is needed if the name is only in the
    request's body, as in a restore, or has changed since the runs without faults, as a time of day does.
    """
    filters = [Request(pattern.operation)]
    if pattern.operation in fault_targets.OBJECT_OPERATIONS:
        vault = pattern.vault.removeprefix(ANY_NAME)
        name = pattern.name.removeprefix(ANY_NAME)
        if vault or name:
            filters.insert(0, Request(pattern.operation, vault, name))
    return tuple(
        FaultFields(operations=each.operation, vault=each.vault, name=each.name, skip=earlier[each])
        for each in filters
    )
