"""Finds the actions whose outcome differs between a release and a later version."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from fnmatch import fnmatchcase
from typing import NamedTuple

from tests.upgrade.faults.actions import Outcome
from tests.upgrade.released import VERSION_1_4, VERSION_1_5, VERSION_1_6, VERSION_1_7, VERSION_1_8, Release

COMPARED = (VERSION_1_4, VERSION_1_5, VERSION_1_6, VERSION_1_7, VERSION_1_8)
_RUNS_MAX = 3

Observe = Callable[[int], Mapping[str, Outcome]]
"""Returns the outcomes of a version's run with this number, each on a new pool."""


class Change(NamedTuple):
    """An intended difference between a release and the checkout. States and actions are glob patterns."""

    release: Release
    states: tuple[str, ...]
    actions: tuple[str, ...]
    before: tuple[str, ...]
    reason: str
    after: str = "ok"

    def covers(self, state: str, action: str) -> bool:
        is_state = any(fnmatchcase(state, pattern) for pattern in self.states)
        return is_state and any(fnmatchcase(action, pattern) for pattern in self.actions)


_OUTAGES = ("all-*", "no-quorum", "machines-paused")
_SIGN_IN = "Sign-in no longer needs a serving partition"
_DATED = "A partition that was paused or restarted while the others were down rejected keys with dates"
INTENDED = (
    Change(
        VERSION_1_5,
        _OUTAGES,
        ("mhsm run *", "mhsm env --proxy", "mhsm token *", "mhsm policy report", "fixtures managed_hsm"),
        ("exit 5", "exit 1 NoIssuer"),
        _SIGN_IN,
    ),
    Change(
        VERSION_1_5,
        ("fault-latency",),
        ("* burst",),
        ("exit 1 Overloaded",),
        "The client rejected part of a burst to one slow key",
    ),
    Change(
        VERSION_1_5,
        ("paused-in-turn", "restarted-alone"),
        ("* sign-dated", "program sdk sign"),
        ("exit 1 NotFresh", "exit 1 HttpResponseError 503", "exit 1 no response"),
        _DATED,
    ),
)
_AT_THE_DEADLINE = frozenset(
    {
        *("exit 5", "exit 5 NOT_FRESH", "exit 5 OVERLOADED", "exit 7"),
        *("exit 1 no response", "exit 1 NotFresh", "exit 1 Overloaded", "exit 1 CallIndefinite"),
    }
)
"""Without a quorum, a call is retried until its deadline, which falls within an attempt or between two."""


def expected_results(release: Release, state: str, action: str, result: str) -> Collection[str]:
    """Return what the checkout may give for an action that gave ``result`` on a release."""
    for change in INTENDED:
        if change.release == release and result in change.before and change.covers(state, action):
            return {change.after}
    if state == "no-quorum" and result in _AT_THE_DEADLINE:
        return _AT_THE_DEADLINE
    return {result}


def differences(
    release: Observe,
    later: Observe,
    expected: Callable[[str, str], Collection[str]] = lambda _, result: {result},
) -> dict[str, str]:
    """Describe each action for which most runs of the later version give a result that the release does not.

    In an outage, timing can decide between two errors. Both versions therefore run again while they differ.
    ``expected`` maps an action and its result on the release to those that the later version may give.
    """
    allowed: defaultdict[str, set[str]] = defaultdict(set)
    observed: defaultdict[str, list[Outcome]] = defaultdict(list)
    for number in range(_RUNS_MAX):
        for action, outcome in release(number).items():
            allowed[action].update(expected(action, outcome.result))
        for action, outcome in later(number).items():
            observed[action].append(outcome)
        assert allowed.keys() == observed.keys()
        found = {}
        for action, outcomes in observed.items():
            others = [outcome for outcome in outcomes if outcome.result not in allowed[action]]
            if 2 * len(others) >= len(outcomes):
                last = others[-1]
                found[action] = (
                    f"{last.result}, instead of {' or '.join(sorted(allowed[action]))}: {last.errors}"
                )
        if not found:
            break
    return found
