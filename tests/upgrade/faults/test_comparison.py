"""Programs keep working under faults: each action ends as it did on the last releases."""

from __future__ import annotations

import functools

import pytest

from tests.support.retries import report_retry
from tests.upgrade.faults import recordings
from tests.upgrade.faults.actions import Outcome, observe, phases
from tests.upgrade.faults.comparison import INTENDED, allowed_results, differences
from tests.upgrade.faults.states import STATES
from tests.upgrade.released import CURRENT, LATEST, VERSION_1_4, VERSION_1_5, VERSION_1_7, VERSION_1_8

RECORDED = {release: recordings.read(release) for release in recordings.recorded_releases()}


def on_pools(test):
    for mark in (pytest.mark.pool, pytest.mark.slow, pytest.mark.independent, pytest.mark.timeout(1800)):
        test = mark(test)
    return test


def actions_in(state):
    return {name for phase in phases(state) for chain in phase for name in chain}


def assert_no_differences(state, only=()):
    @functools.cache
    def outcomes(number):
        if number:
            report_retry(f"{state} after a difference")
        return observe(CURRENT, state, only)

    lines = []
    for release, recording in RECORDED.items():
        found = differences(allowed_results(release, state, recording.get(state, {})), outcomes)
        lines += [f"since {release.version}, {action}: {text}" for action, text in found.items()]
    assert not lines, "\n".join(lines)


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
def test_a_sample_of_actions_ends_as_on_the_releases(state, only):
    assert_no_differences(state, only)


@on_pools
@pytest.mark.full
@pytest.mark.parametrize(
    "state", [pytest.param(name, marks=pytest.mark.pool(count=1 + ("regions" in name))) for name in STATES]
)
def test_every_action_ends_as_on_the_releases(state):
    assert_no_differences(state)


@pytest.mark.parametrize(
    ("earlier", "later", "state", "action"),
    [
        (VERSION_1_4, VERSION_1_5, "all-paused", "mhsm run -- true"),
        (VERSION_1_4, VERSION_1_5, "fault-latency", "program AsyncPool burst"),
        (VERSION_1_4, VERSION_1_5, "paused-in-turn", "program Pool sign-dated"),
        (VERSION_1_7, VERSION_1_8, "drained", "mhsm audit verify"),
        (VERSION_1_7, VERSION_1_8, "stopped", "mhsm audit export --output export"),
    ],
    ids=lambda value: getattr(value, "version", value),
)
def test_the_recordings_show_the_known_changes_between_releases(earlier, later, state, action):
    def outcomes(_number):
        return {name: Outcome(results[0]) for name, results in RECORDED[later][state].items()}

    assert action in differences(RECORDED[earlier][state], outcomes)


@pytest.mark.parametrize("release", RECORDED, ids=lambda release: release.version)
def test_the_releases_do_not_contradict_each_other(release):
    """Otherwise no checkout could pass. Either timing has decided a result, or a change is missing."""
    conflicts = []
    for state, recorded in RECORDED[release].items():
        latest = allowed_results(LATEST, state, RECORDED[LATEST][state])
        allowed = allowed_results(release, state, recorded)
        conflicts += [(state, name, each) for name, each in allowed.items() if each.isdisjoint(latest[name])]
    assert conflicts == []


@pytest.mark.parametrize(
    ("recorded", "runs", "differs"),
    [
        ("a", "a", False),
        ("a", "bbb", True),
        ("a", "bab", True),
        ("a", "baa", False),
        ("ab", "b", False),
        ("ab", "ccc", True),
    ],
)
def test_a_result_differs_if_most_runs_give_it_and_the_release_never_did(recorded, runs, differs):
    found = differences({"action": set(recorded)}, lambda number: {"action": Outcome(runs[number])})
    assert bool(found) is differs


def test_every_action_is_recorded_for_the_last_release():
    recorded = {state: set(results) for state, results in RECORDED[LATEST].items()}
    assert recorded == {state: actions_in(state) for state in STATES}


@pytest.mark.parametrize("release", RECORDED, ids=lambda release: release.version)
def test_every_recorded_action_still_runs(release):
    for state, results in RECORDED[release].items():
        assert set(results) <= actions_in(state), state


@pytest.mark.parametrize("change", INTENDED, ids=lambda change: change.reason[:40])
def test_each_pattern_of_an_intended_difference_matches_a_recorded_result(change):
    results = [
        (state, action, result)
        for release in change.releases
        for state, recorded in RECORDED[release].items()
        for action, results in recorded.items()
        for result in results
    ]
    parts = [change._replace(states=(pattern,)) for pattern in change.states]
    parts += [change._replace(actions=(pattern,)) for pattern in change.actions]
    assert [part for part in parts if not any(part.successor(*each) for each in results)] == []
