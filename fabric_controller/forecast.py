"""Predicts which commands a restart, patch or replacement would send, for ``--dry-run``.

It runs the planner against a model of the pool in which every command succeeds. This module does no I/O.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from fabric_controller.observe import PartitionView, PoolSnapshot, State, Status
from fabric_controller.planner import INCARNATIONS_PER_ADMISSION, Act, Decision, plan
from fabric_controller.work import OK, Attempt, FailedImage, Goal, RollOut, Verb, Work

STEPS_MAX: Final = 100
"""Upper bound on simulated commands. A restart, patch or replacement needs at most five per partition."""


def forecast(
    snapshot: PoolSnapshot, goal: Goal, drained: frozenset[int], failed_images: tuple[FailedImage, ...] = ()
) -> tuple[tuple[Act, ...], Decision]:
    """Simulate a restart, patch or replacement; return its commands and outcome (Done, Wait or Halt).

    ``drained`` holds the partitions that an operator has drained.
    """
    snapshot = PoolSnapshot(tuple(map(_confirmed, snapshot.partitions)))
    work = Work(goal=goal, drained=drained, failed_images=failed_images)
    steps: tuple[Act, ...] = ()
    decision = plan(snapshot, work, 0)
    while isinstance(decision, Act) and len(steps) < STEPS_MAX:
        steps = (*steps, decision)
        snapshot = _apply_command(snapshot, decision, goal)
        attempt = Attempt(len(steps), decision.verb, decision.partition, 0, OK, decision.argument)
        work = replace(work, attempts=(*work.attempts, attempt))
        decision = plan(snapshot, work, 0)
    return steps, decision


def format_command(verb: str, partition: int, argument: int | None = None) -> str:
    if verb == Verb.HEAL:  # sent to a peer; the argument is the partition to replace
        return f"replace {argument} through {partition}"
    return f"{verb.lower()} {partition}"


def _confirmed(view: PartitionView) -> PartitionView:
    if view.status is None:
        return view
    return replace(view, status=replace(view.status, firmware_confirmed=True))


def _apply_command(snapshot: PoolSnapshot, act: Act, goal: Goal) -> PoolSnapshot:
    """Predict the pool's state after the command ``act`` has succeeded. No command is sent."""
    changed = act.argument if act.verb is Verb.HEAL and act.argument is not None else act.partition
    views = (
        PartitionView(view.index, _status(view, act, goal)) if view.index == changed else view
        for view in snapshot.partitions
    )
    return PoolSnapshot(tuple(views))


def _status(view: PartitionView, act: Act, goal: Goal) -> Status:
    status = view.status or Status(State.STARTING, False, 0, 0)
    match act.verb:
        case Verb.DRAIN:
            return replace(status, state=State.DRAINED, fresh=False)
        case Verb.RESUME:
            return replace(status, state=State.SERVING, fresh=True, healthy=True)
        case Verb.ACTIVATE if status.state is State.QUARANTINED:
            return Status(
                State.SERVING, True, 0, 0, status.incarnation + 1, firmware_version=act.argument or 0
            )
        case Verb.ACTIVATE if isinstance(goal, RollOut) and goal.rollback:
            return replace(status, incarnation=status.incarnation + 1, firmware_version=goal.version)
        case Verb.RESTART:
            version = goal.version if isinstance(goal, RollOut) else 0
            return replace(
                status,
                incarnation=status.incarnation + 1,
                firmware_version=version or status.firmware_version,
                firmware_failure=None,
            )
        case Verb.HEAL:
            incarnation = 0 if isinstance(goal, RollOut) else goal.incarnation
            admission = incarnation // INCARNATIONS_PER_ADMISSION + 1
            return replace(status, state=State.DRAINED, incarnation=admission * INCARNATIONS_PER_ADMISSION)
    return status
