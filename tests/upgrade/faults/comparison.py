"""Finds the actions whose outcome differs between a release and a later version."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping
from fnmatch import fnmatchcase
from typing import NamedTuple

from tests.upgrade.faults.actions import Outcome
from tests.upgrade.released import VERSION_1_4, VERSION_1_5, Release

COMPARED = (VERSION_1_4, VERSION_1_5)
_RUNS_MAX = 3

Observe = Callable[[int], Mapping[str, Outcome]]
"""Returns the outcomes of a version's run with this number, each on a new pool."""


class Change(NamedTuple):
    """An intended difference between a release and the checkout. States and actions are glob patterns."""

    release: Release
    states: tuple[str, ...]
    actions: tuple[str, ...]
    before: str
    after: str
    changelog: str
    """Words of the changelog's entry."""

    def covers(self, state: str, action: str) -> bool:
        is_state = any(fnmatchcase(state, pattern) for pattern in self.states)
        return is_state and any(fnmatchcase(action, pattern) for pattern in self.actions)


INTENDED = ()


def expected_result(release: Release, state: str, action: str, result: str) -> str:
    """Return what the checkout must give for an action that gave ``result`` on a release."""
    for change in INTENDED:
        if (change.release, change.before) == (release, result) and change.covers(state, action):
            return change.after
    return result


def differences(
    release: Observe, later: Observe, expected: Callable[[str, str], str] = lambda _, result: result
) -> dict[str, str]:
    """Describe each action for which most runs of the later version give a result that the release does not.

    In an outage, timing can decide between two errors. Both versions therefore run again while they differ.
    ``expected`` maps an action and its result on the release to the result that the later version must give.
    """
    allowed: defaultdict[str, set[str]] = defaultdict(set)
    observed: defaultdict[str, list[Outcome]] = defaultdict(list)
    for number in range(_RUNS_MAX):
        for action, outcome in release(number).items():
            allowed[action].add(expected(action, outcome.result))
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
