"""Programs keep working under faults: each action ends as it did on the last releases."""

from __future__ import annotations

import functools
from functools import partial
from pathlib import Path

import pytest

from tests.support.retries import report_retry
from tests.upgrade.faults.actions import Outcome, observe, phases
from tests.upgrade.faults.comparison import COMPARED, INTENDED, differences, expected_results
from tests.upgrade.faults.states import STATES
from tests.upgrade.pool_cache import cache_key
from tests.upgrade.released import CURRENT, LATEST, VERSION_1_4, VERSION_1_5

REGRESSIONS_OF_1_5 = {
    "all-paused": ("mhsm run -- true",),
    "fault-latency": ("program AsyncPool burst",),
    "paused-in-turn": ("program Pool sign-dated",),
}
_HARNESS = ("actions.py", "fixture_suite.py", "runner.py", "states.py", "user_programs.py")


def on_pools(test):
    for mark in (pytest.mark.pool, pytest.mark.slow, pytest.mark.independent, pytest.mark.timeout(3600)):
        test = mark(test)
    return test


@pytest.fixture
def observer(request, program_of):
    """Return a function that observes a release, with a cache, or the checkout for None."""
    sources = [Path(__file__).with_name(name).read_text() for name in _HARNESS]
    cache = getattr(request.config, "cache", None)

    @functools.cache
    def outcomes(release, state, only, number):
        if number:
            report_retry(f"{state} on {release.version if release else 'the checkout'} after a difference")
        if release is None:
            return observe(CURRENT, state, only)
        digest = cache_key([*sources, phases(state), only])
        key = f"released-outcomes/{release.version}-{state}-{number}-{digest}"
        found = cache and cache.get(key, None)
        if not found:
            found = observe(program_of(release), state, only)
            if cache:
                cache.set(key, found)
        return {action: Outcome(*outcome) for action, outcome in found.items()}

    return lambda release, state, only=(): partial(outcomes, release, state, only)


def assert_no_differences(observer, releases, state, only=()):
    lines = []
    for release in releases:
        expected = partial(expected_results, release, state)
        found = differences(observer(release, state, only), observer(None, state, only), expected)
        lines += [f"since {release.version}, {action}: {text}" for action, text in found.items()]
    assert not lines, "\n".join(lines)


@on_pools
@pytest.mark.parametrize(
    ("release", "state", "only"),
    [
        (VERSION_1_4, "all-paused", REGRESSIONS_OF_1_5["all-paused"]),
        (LATEST, "fault-401", ("mhsm apply seed.yaml", "program Pool get", "program sdk get")),
    ],
    ids=["all-paused", "fault-401"],
)
def test_a_sample_of_actions_ends_as_on_a_release(observer, release, state, only):
    assert_no_differences(observer, [release], state, only)


@on_pools
@pytest.mark.full
@pytest.mark.parametrize(
    "state", [pytest.param(name, marks=pytest.mark.pool(count=1 + ("regions" in name))) for name in STATES]
)
def test_every_action_ends_as_on_the_releases(observer, state):
    assert_no_differences(observer, COMPARED, state)


@on_pools
@pytest.mark.full
@pytest.mark.parametrize(("state", "only"), REGRESSIONS_OF_1_5.items(), ids=REGRESSIONS_OF_1_5)
def test_the_comparison_finds_the_regressions_of_1_5(observer, state, only):
    found = differences(observer(VERSION_1_4, state, only), observer(VERSION_1_5, state, only))
    assert tuple(found) == only


@pytest.mark.parametrize(
    ("before", "after", "differs"),
    [
        ("a", "a", False),
        ("aaa", "bbb", True),
        ("aaa", "bab", True),
        ("aaa", "baa", False),
        ("aab", "bbb", False),
        ("aba", "ccc", True),
    ],
)
def test_a_result_differs_if_most_runs_give_it_and_the_release_never_does(before, after, differs):
    def runs(results):
        return lambda number: {"action": Outcome(results[number], "")}

    assert bool(differences(runs(before), runs(after))) is differs


def test_the_last_release_is_compared():
    assert LATEST in COMPARED


@pytest.mark.parametrize("change", INTENDED, ids=lambda change: change.reason[:40])
def test_each_pattern_of_an_intended_difference_matches_a_compared_action(change):
    assert change.release in COMPARED
    actions = [
        (state, name) for state in STATES for phase in phases(state) for chain in phase for name in chain
    ]
    parts = [change._replace(states=(pattern,)) for pattern in change.states]
    parts += [change._replace(actions=(pattern,)) for pattern in change.actions]
    assert [part for part in parts if not any(part.covers(*action) for action in actions)] == []
