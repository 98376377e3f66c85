"""Operator reports: work in progress, incomplete work and suggested next steps."""

from __future__ import annotations

from dataclasses import replace

import pytest

from fabric_controller.observe import (
    Failure,
    Observation,
    PoolSnapshot,
    State,
    Status,
    initial_snapshot,
    observe,
)
from fabric_controller.planner import INCARNATIONS_PER_ADMISSION, STALL_TIMEOUT_MS, Halt, plan
from fabric_controller.report import (
    drain_blocker,
    recovery_hints,
    resume_blocker,
    state_cell,
    suggestions,
    work_document,
    work_line,
)
from fabric_controller.work import REFUSED, Attempt, Replacement, RollOut, Verb, Work

NEW = Status(State.SERVING, True, 1, 3, 5, firmware_version=7)
OLD = replace(NEW, incarnation=4, firmware_version=4)
DRAINED = replace(OLD, state=State.DRAINED, fresh=False)
REPLACED = replace(DRAINED, state=State.REPLACED)
SILENT = Failure("UNAVAILABLE")
PATCH = RollOut((0, 1, 2), {0: 4, 1: 4, 2: 4}, 7)


def picture(*observations: Observation) -> PoolSnapshot:
    return observe(initial_snapshot(range(3)), dict(enumerate(observations)))[0]


def attempts(*verbs: Verb, partition: int, code: str = "OK") -> tuple[Attempt, ...]:
    return tuple(Attempt(number, verb, partition, 0, code) for number, verb in enumerate(verbs))


RESTARTED = attempts(Verb.STAGE, Verb.DRAIN, Verb.ACTIVATE, Verb.RESTART, partition=1)


def test_halted_work_hides_no_broken_partition() -> None:
    """Otherwise the advice is circular: resume halts again until the partition is replaced."""
    work = Work(goal=RollOut((0,), {0: 4}), halted="partition 0 does not serve: QUARANTINED")
    quarantined = replace(DRAINED, state=State.QUARANTINED)
    lines = suggestions(picture(quarantined, OLD, OLD), work)
    assert lines[1:3] == ["the pool's status says whether a replacement is safe", "mhsm status"]
    assert lines[-2:] == ["mhsm-fabric resume", "mhsm-fabric halt --abandon"]
    assert suggestions(picture(DRAINED, OLD, OLD), work)[:1] == [
        "remove the cause and resume, or drop the work"
    ]
    assert suggestions(picture(NEW, OLD, OLD), work) == [
        "the halted work has no steps left",
        "mhsm-fabric resume",
    ]


def test_a_running_patch_shows_goal_version_and_progress() -> None:
    work = Work(goal=PATCH, attempts=RESTARTED)
    document = work_document(picture(NEW, SILENT, OLD), work, 0)
    assert document == {
        "state": "running",
        "goal": "patch",
        "automatic_repair": None,
        "version": 7,
        "partitions": [0, 1, 2],
        "done": [0],
        "step": None,
        "reason": "waiting for partition 1 to serve again after its restart",
        "drained_by_operator": [],
        "half_replaced": [],
    }
    line = f"work: patch to version 7, running, 1 of 3 done: {document['reason']}"
    assert work_line(picture(NEW, SILENT, OLD), work, 0) == line
    begun = work_document(picture(OLD, OLD, OLD), Work(goal=PATCH), 0)
    assert (begun["step"], begun["reason"], begun["done"]) == ("stage 0", "", [])
    idle = work_document(picture(OLD, OLD, OLD), Work(), 0)
    assert (idle["state"], idle["goal"], idle["version"], idle["partitions"]) == ("idle", None, None, [])
    assert work_line(picture(OLD, OLD, OLD), Work(), 0) == ""


@pytest.mark.parametrize(
    ("status", "words"),
    [(replace(OLD, fresh=False), "without a lease"), (replace(OLD, healthy=False), "unhealthy")],
)
def test_a_serving_state_is_qualified_when_the_partition_does_not_serve(status: Status, words: str) -> None:
    reason = work_document(picture(status, OLD, OLD), Work(goal=PATCH), 0)["reason"]
    assert reason == f"partition 0 does not serve: SERVING, but {words}"


def test_a_rolled_back_patch_names_versions_and_log() -> None:
    gone_back = picture(NEW, replace(OLD, incarnation=9), OLD)
    reason = work_document(gone_back, Work(goal=PATCH, attempts=RESTARTED), 0)["reason"]
    assert "partition 1 failed to start version 7 and rolled back to version 4" in reason
    assert "nodes/1/logs/partition.1.log" in reason
    lines = suggestions(gone_back, Work(goal=PATCH, halted=reason))
    assert lines[0] == "the partitions run different firmware (1, 2: version 4; 0: version 7)"
    assert "publish a higher one and patch to it" in lines[1]
    assert lines[-2:] == ["mhsm-fabric resume", "mhsm-fabric halt --abandon"]
    # The patch is still incomplete after its goal is dropped.
    mixture, command, _, undo = suggestions(gone_back, Work())
    assert undo == "mhsm-fabric rollback"
    assert ("different firmware" in mixture, command) == (True, "mhsm-fabric patch 7")


def test_a_rejection_without_a_reason_points_to_the_log() -> None:
    refused = Work(goal=PATCH, attempts=attempts(Verb.STAGE, partition=0, code=REFUSED))
    reason = work_document(picture(OLD, OLD, OLD), refused, 0)["reason"]
    assert reason.startswith("partition 0 refuses to STAGE version 7: nodes/0/logs/partition.log says why")


def test_the_state_cell_shows_who_drained_a_partition() -> None:
    seen = picture(OLD, DRAINED, OLD)
    view = seen.view(1)
    assert state_cell(view, seen, Work()) == "DRAINED"
    assert state_cell(view, seen, Work(drained=frozenset({1}))) == "DRAINED (operator)"
    halted = Work(goal=RollOut((1,), {1: 4}), halted="x")
    assert state_cell(view, seen, halted) == "DRAINED (controller)"
    assert state_cell(view, seen, Work(begun=(Replacement(1, 4),))) == "DRAINED (half replaced)"


def test_a_half_done_replacement_shows_until_the_new_partition_is_there() -> None:
    """Even after the goal is dropped, the partition must not be reported as resumable (G5)."""
    work = Work(begun=(Replacement(1, 4),))
    seen = picture(OLD, DRAINED, OLD)
    assert work_document(seen, work, 0)["half_replaced"] == [1]
    assert suggestions(seen, work)[-1] == "mhsm-fabric replace 1"
    assert "replacement is incomplete" in resume_blocker(seen.view(1), work)
    new = replace(DRAINED, incarnation=INCARNATIONS_PER_ADMISSION + 1)
    seen = picture(OLD, new, OLD)
    assert work_document(seen, work, 0)["half_replaced"] == []
    assert suggestions(seen, work) == ["mhsm-fabric resume 1"]
    assert resume_blocker(seen.view(1), work) == ""


def test_the_blocker_of_halted_work_is_suggested_first() -> None:
    work = Work(goal=RollOut((0, 1, 2), PATCH.incarnations), halted="x", drained=frozenset({1}))
    lines = suggestions(picture(OLD, DRAINED, OLD), work)
    assert lines[0] == "mhsm-fabric resume 1"
    assert lines[-2:] == ["mhsm-fabric resume", "mhsm-fabric halt --abandon"]


PROVISIONED = replace(OLD, state=State.PROVISIONED, fresh=False)
LOCKED = replace(OLD, state=State.LOCKED, fresh=False)
QUARANTINED = replace(OLD, state=State.QUARANTINED, fresh=False)


@pytest.mark.parametrize(
    ("observations", "command"),
    [
        ((PROVISIONED, PROVISIONED, PROVISIONED), "mhsm status"),
        ((LOCKED, LOCKED, LOCKED), "mhsm status"),
        ((DRAINED, LOCKED, LOCKED), "mhsm-fabric resume 0"),
        ((OLD, OLD, LOCKED), "mhsm status"),
        ((OLD, OLD, QUARANTINED), "mhsm status"),
        ((OLD, OLD, DRAINED), "mhsm-fabric resume 2"),
        ((OLD, OLD, REPLACED), "mhsm-fabric replace 2"),
        ((OLD, OLD, replace(OLD, state=State.HEALING)), "mhsm-fabric status --watch"),
    ],
)
def test_each_state_suggests_its_remedy(observations: tuple[Observation, ...], command: str) -> None:
    assert suggestions(picture(*observations), Work())[-1] == command


def test_a_half_done_replacement_is_reported_without_the_journal() -> None:
    """The old partition cannot be resumed; the replacement must be completed."""
    seen = picture(OLD, OLD, REPLACED)
    assert state_cell(seen.view(2), seen, Work()) == "DRAINED (half replaced)"
    assert work_document(seen, Work(), 0)["half_replaced"] == [2]
    assert "its replacement is incomplete" in resume_blocker(seen.view(2), Work())


def test_a_healthy_pool_gets_no_suggestions() -> None:
    assert suggestions(picture(OLD, OLD, OLD), Work()) == []
    assert "nodes/2/logs/partition.log" in suggestions(picture(OLD, OLD, SILENT), Work())[0]


def test_blocked_drain_and_resume_give_a_reason() -> None:
    seen = picture(OLD, DRAINED, OLD)
    expected = "partition 2 cannot be drained while fewer than two others serve: partition 1 is DRAINED"
    assert drain_blocker(seen, 2) == expected
    assert drain_blocker(seen, 1) == "", "it is drained already"
    assert drain_blocker(picture(OLD, OLD, OLD), 2) == ""
    assert "is PROVISIONED" in drain_blocker(picture(PROVISIONED, OLD, OLD), 0)
    assert resume_blocker(seen.view(1), Work()) == ""
    assert resume_blocker(picture(PROVISIONED, OLD, OLD).view(0), Work()) == (
        "partition 0 is PROVISIONED: only a drained partition can be resumed"
    )


@pytest.mark.parametrize(("second", "is_advised"), [(OLD, True), (QUARANTINED, False)])
def test_a_silent_partition_is_offered_for_replacement_only_if_two_others_serve(second, is_advised):
    lines = recovery_hints(picture(OLD, second, None), Work(), None)
    assert ("if its disk was lost, replace it" in lines) == is_advised


def test_a_partition_that_starts_slowly_after_a_patch_is_not_called_lost() -> None:
    snapshot = observe(picture(NEW, OLD, OLD), {0: NEW, 1: SILENT, 2: OLD})[0]
    work = Work(goal=PATCH, attempts=RESTARTED)
    halt = plan(snapshot, work, STALL_TIMEOUT_MS + 1)
    assert halt == Halt("partition 1 has not started within 90 s of its restart")
    lines = suggestions(snapshot, replace(work, halted=halt.reason))
    assert "node-agent-1.log" in lines[0]
    assert "mhsm up --start-timeout 600" in lines
    assert not [line for line in lines if "network" in line or "disk" in line]
