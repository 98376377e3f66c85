"""Finds the actions whose outcome differs from the table."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping

from tests.upgrade.faults.actions import Outcome

_RUNS_MAX = 3

Observe = Callable[[int], Mapping[str, Outcome]]
"""Returns the outcomes of the run with this number. Each run has a new pool."""
_AT_THE_DEADLINE = frozenset(
    {
        *("exit 5", "exit 5, definite", "exit 7, indefinite"),
        *("exit 5 NOT_FRESH, definite", "exit 5 OVERLOADED, definite"),
        *("exit 1 no response", "exit 1 NotFresh", "exit 1 Overloaded", "exit 1 CallIndefinite"),
    }
)
"""Without a quorum, a call is retried until its deadline, which falls within an attempt or between two."""


def differences(state: str, expected: Mapping[str, str], observe: Observe) -> dict[str, str]:
    """Describe each action for which most runs give another result than the expected one.

    In an outage, timing can decide between two errors, so a run with a difference is repeated.
    """
    observed: defaultdict[str, list[Outcome]] = defaultdict(list)
    for number in range(_RUNS_MAX):
        for action, outcome in observe(number).items():
            observed[action].append(outcome)
        found = {}
        for action, outcomes in observed.items():
            others = [each for each in outcomes if not _is_same(state, each.result, expected[action])]
            if 2 * len(others) >= len(outcomes):
                found[action] = f"{others[-1].result}, instead of {expected[action]}: {others[-1].errors}"
        if not found:
            break
    return found


def _is_same(state: str, result: str, expected: str) -> bool:
    return result == expected or (state == "no-quorum" and {result, expected} <= _AT_THE_DEADLINE)
