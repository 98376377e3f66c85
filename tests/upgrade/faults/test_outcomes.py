"""Programs keep working under faults: each action ends as the table says."""

from __future__ import annotations

import pytest

from tests.support.retries import report_retry
from tests.upgrade.faults import table
from tests.upgrade.faults.actions import Outcome, observe, phases
from tests.upgrade.faults.comparison import differences
from tests.upgrade.faults.states import STATES
from tests.upgrade.released import CURRENT

TABLE = table.read()


def on_pools(test):
    for mark in (pytest.mark.pool, pytest.mark.slow, pytest.mark.independent, pytest.mark.timeout(1800)):
        test = mark(test)
    return test


def actions_in(state):
    return {name for phase in phases(state) for chain in phase for name in chain}


def assert_no_differences(state, only=()):
    def outcomes(number):
        if number:
            report_retry(f"{state} after a difference")
        return observe(CURRENT, state, only)

    found = differences(state, TABLE[state], outcomes)
    assert not found, "\n".join(f"{action}: {text}" for action, text in found.items())


@on_pools
@pytest.mark.parametrize(
    ("state", "only"),
    [
        ("all-paused", ("mhsm run -- true",)),
        ("fault-401", ("mhsm apply seed.yaml", "program Pool get", "program sdk get")),
        ("drained", ("mhsm status", "mhsm audit query --partition 0", "mhsm audit verify")),
    ],
    ids=["all-paused", "fault-401", "drained"],
)
def test_a_sample_of_actions_ends_as_in_the_table(state, only):
    assert_no_differences(state, only)


@on_pools
@pytest.mark.full
@pytest.mark.sampled
@pytest.mark.parametrize(
    "state", [pytest.param(name, marks=pytest.mark.pool(count=1 + ("regions" in name))) for name in STATES]
)
def test_every_action_ends_as_in_the_table(state):
    assert_no_differences(state)


@pytest.mark.parametrize(("runs", "differs"), [("a", False), ("bbb", True), ("bab", True), ("baa", False)])
def test_a_result_differs_if_most_runs_give_another(runs, differs):
    found = differences("healthy", {"action": "a"}, lambda number: {"action": Outcome(runs[number])})
    assert bool(found) is differs


@pytest.mark.parametrize(
    ("state", "result", "differs"),
    [
        ("no-quorum", "exit 1 NotFresh", False),
        ("no-quorum", "ok", True),
        ("drained", "exit 1 NotFresh", True),
    ],
)
def test_the_errors_at_a_deadline_are_the_same_result_only_without_a_quorum(state, result, differs):
    found = differences(state, {"action": "exit 1 no response"}, lambda _: {"action": Outcome(result)})
    assert bool(found) is differs


def test_the_table_has_exactly_the_actions_of_each_state():
    listed = {state: set(results) for state, results in TABLE.items()}
    assert listed == {state: actions_in(state) for state in STATES}
