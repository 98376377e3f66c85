"""How a service's probes and events are judged."""

from __future__ import annotations

import pytest

from hsm_pool.tools.chaos import Plan
from hsm_pool.tools.sweep.events import DEFAULT_EVENTS, event_names
from hsm_pool.tools.sweep.outcomes import Judgment, Outcome
from hsm_pool.tools.sweep.plan import SweepPlan
from hsm_pool.tools.sweep.probing import Phase
from hsm_pool.tools.sweep.service_result import EventCase, ServiceResult


@pytest.mark.parametrize(
    ("probes", "is_steady", "failing_seconds", "recovery_seconds"),
    [("+++", True, 0, 1), ("+--+++", True, 0, 3), ("++-++-++-", False, 9, 2), ("+++--", False, 2, 1)],
)
def test_a_probe_must_pass_three_times_in_a_row(probes, is_steady, failing_seconds, recovery_seconds):
    phase = Phase(100)
    for began, mark in enumerate(probes, start=100):
        phase.record(began, began + 1, passed=mark == "+")
    assert phase.is_steady == is_steady
    assert phase.failing_seconds(100 + len(probes)) == failing_seconds
    assert phase.recovery_seconds == recovery_seconds


@pytest.mark.parametrize(
    ("requests", "outcomes", "verdict"),
    [
        (5, ("coped", "skipped", "accepted"), "valid"),
        (0, ("coped",), "unknown"),
        (5, ("coped", "not reached"), "unknown"),
        (5, ("skipped",), "unknown"),
        (0, ("coped", "hung"), "invalid"),
    ],
)
def test_a_valid_verdict_needs_events_that_reached_the_service(requests, outcomes, verdict):
    plan = SweepPlan(Plan(("program",), (), program="true"), DEFAULT_EVENTS, service="true")
    cases = [EventCase("stall", Judgment(Outcome(outcome))) for outcome in outcomes]
    assert ServiceResult(plan, requests, cases).as_document()["verdict"] == verdict


@pytest.mark.parametrize("event", DEFAULT_EVENTS)
def test_the_replay_selects_only_its_event(event):
    plan = SweepPlan(Plan(("program",), (), program="true"), DEFAULT_EVENTS, service="true")
    replay = ServiceResult(plan).replay(EventCase(event, Judgment(Outcome.FAILED)))
    assert event_names((replay.partition("--faults ")[2],)) == (event,)


def test_selected_events_run_in_their_fixed_order():
    assert event_names(("stall", "patch", "expire-tokens")) == ("expire-tokens", "patch", "stall")
    assert event_names(("all",)) == (*event_names(()), "disable-old-versions")
