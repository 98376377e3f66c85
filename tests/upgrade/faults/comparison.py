"""Finds the actions whose outcome differs between a release and a later version."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from fnmatch import fnmatchcase
from functools import partial
from typing import NamedTuple

from tests.upgrade.faults.actions import Outcome
from tests.upgrade.faults.recordings import Results
from tests.upgrade.released import VERSION_1_4, VERSION_1_5, VERSION_1_6, VERSION_1_7, VERSION_1_8, Release

_RUNS_MAX = 3

Observe = Callable[[int], Mapping[str, Outcome]]
"""Returns the outcomes of the run with this number. Each run has a new pool."""


class Change(NamedTuple):
    """An intended difference between some releases and the checkout. States and actions are glob patterns."""

    releases: tuple[Release, ...]
    states: tuple[str, ...]
    actions: tuple[str, ...]
    before: str
    """A regular expression for the releases' result. ``after`` can refer to its groups."""
    reason: str
    after: str = "ok"

    def successor(self, state: str, action: str, result: str) -> str | None:
        """Return what the checkout gives instead of a release's result, or None if this does not apply."""
        is_state = any(fnmatchcase(state, pattern) for pattern in self.states)
        is_action = any(fnmatchcase(action, pattern) for pattern in self.actions)
        match = re.fullmatch(self.before, result)
        return match.expand(self.after) if match and is_state and is_action else None


_BEFORE_1_7 = (VERSION_1_4, VERSION_1_5, VERSION_1_6)
_BEFORE_1_8 = (*_BEFORE_1_7, VERSION_1_7)
_OUTAGES = ("all-*", "no-quorum", "machines-paused")
_ONE_OUT = ("one-*", "two-*", "machine-off")
_definite_after_a_change = partial(Change, _BEFORE_1_7, before="(.*), definite", after=r"\1, indefinite")
INTENDED = (
    Change(
        (VERSION_1_5,),
        _OUTAGES,
        ("mhsm run *", "mhsm env --proxy", "mhsm token *", "mhsm policy report", "fixtures managed_hsm"),
        "exit 5|exit 5, definite|exit 1 NoIssuer",
        "Sign-in no longer needs a serving partition",
    ),
    Change(
        (VERSION_1_5,),
        ("fault-latency",),
        ("* burst",),
        "exit 1 Overloaded",
        "The client rejected part of a burst to one slow key",
    ),
    Change(
        (VERSION_1_5,),
        ("paused-in-turn", "restarted-alone"),
        ("* sign-dated", "program sdk sign"),
        "exit 1 (NotFresh|HttpResponseError 503|no response)",
        "A partition that was paused or restarted while the others were down rejected keys with dates",
    ),
    _definite_after_a_change(
        (*_ONE_OUT, "all-*", "drained", "no-quorum", "locked", "inactive"),
        ("mhsm backup create --output backup", "mhsm backup create * --partition [01]"),
        reason="A failed backup leaves the directory that it has created, so that it can be resumed",
    ),
    _definite_after_a_change(
        ("one-*", "two-killed", "machine-off"),
        ("mhsm compat clear",),
        reason="The partitions that respond have already cleared their findings",
    ),
    _definite_after_a_change(
        ("fault-401", "fault-403"), ("mhsm apply *",), reason="The seed's vault is created before its secret"
    ),
    Change(
        _BEFORE_1_8,
        ("stopped",),
        ("mhsm audit export *", "mhsm audit query *", "mhsm audit verify export *"),
        "exit [25], definite",
        "The audit commands read the files of a stopped pool",
    ),
    Change(
        (VERSION_1_8,),
        (*_ONE_OUT, "drained"),
        ("mhsm audit verify",),
        "exit 5, indefinite",
        "A verification changes nothing",
        "exit 5, definite",
    ),
)
_AT_THE_DEADLINE = frozenset(
    {
        *("exit 5", "exit 5, definite", "exit 7, indefinite"),
        *("exit 5 NOT_FRESH, definite", "exit 5 OVERLOADED, definite"),
        *("exit 1 no response", "exit 1 NotFresh", "exit 1 Overloaded", "exit 1 CallIndefinite"),
    }
)
"""Without a quorum, a call is retried until its deadline, which falls within an attempt or between two."""


def allowed_results(release: Release, state: str, recorded: Results) -> dict[str, set[str]]:
    """Return what a later version may give for each action, given the recorded results of a release."""
    return {
        action: {each for result in results for each in _successors(release, state, action, result)}
        for action, results in recorded.items()
    }


def _successors(release: Release, state: str, action: str, result: str) -> Collection[str]:
    for change in INTENDED:
        if release in change.releases and (successor := change.successor(state, action, result)):
            return {successor}
    if state == "no-quorum" and result in _AT_THE_DEADLINE:
        return _AT_THE_DEADLINE
    return {result}


def differences(allowed: Mapping[str, Collection[str]], observe: Observe) -> dict[str, str]:
    """Describe each action for which most runs give a result that is not allowed.

    In an outage, timing can decide between two errors, so a run with a difference is repeated. An action
    that is newer than the recording is not in ``allowed``, and is not compared.
    """
    observed: defaultdict[str, list[Outcome]] = defaultdict(list)
    for number in range(_RUNS_MAX):
        for action, outcome in observe(number).items():
            if action in allowed:
                observed[action].append(outcome)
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
