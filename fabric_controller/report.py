"""Describes the current maintenance, what blocks it and the suggested next steps, as text or JSON.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from fabric_controller import canary, repair_rule
from fabric_controller.command_lines import command
from fabric_controller.forecast import format_command
from fabric_controller.observe import Condition, FirmwareFailure, PartitionView, PoolSnapshot, State
from fabric_controller.planner import (
    SERVING_MIN,
    Act,
    Halt,
    Wait,
    blocking_failure,
    canary_rollback,
    capacity_blocker,
    firmware_fault,
    firmware_name,
    has_rolled_back,
    has_unreadable_record,
    is_admitted,
    is_finished,
    is_still_starting,
    plan,
)
from fabric_controller.repair_rule import Healing, Verdict
from fabric_controller.work import Goal, Replacement, RollOut, Work

_RECOVER: Final = ["if the patch does not help, recover the pool from a backup", "mhsm help recovery"]
_REMEDIES: Final[dict[FirmwareFailure, Sequence[str]]] = {
    FirmwareFailure.NO_REPOSITORY: ["mhsm firmware release"],
    FirmwareFailure.NOT_PUBLISHED: ["mhsm firmware list", *canary.RELEASE_STEPS],
    FirmwareFailure.EXPIRED: [
        "if the root of your own repository has expired, first run mhsm firmware renew-root",
        "mhsm firmware renew",
        "mhsm-fabric resume",
    ],
    FirmwareFailure.OLDER: canary.RELEASE_STEPS,
    FirmwareFailure.SELF_TEST: canary.PATCH.steps,
    FirmwareFailure.FAULTY: canary.PATCH.steps,
    FirmwareFailure.TIMED_OUT: [*canary.EXTEND_LIMITS.steps, "mhsm-fabric resume"],
}
"""The next steps after the firmware failures that resuming the patch cannot overcome by itself."""


def partitions_of(goal: Goal | None) -> tuple[int, ...]:
    """Return the partitions that a restart, patch or replacement affects, in processing order."""
    match goal:
        case RollOut():
            return goal.partitions
        case Replacement():
            return (goal.partition,)
    return ()


def goal_name(goal: Goal | None) -> str | None:
    match goal:
        case Replacement():
            return "replace"
        case RollOut(rollback=True):
            return "rollback"
        case RollOut():
            return "patch" if goal.version else "restart"
    return None


def format_goal(goal: Goal) -> str:
    """Describe a restart, patch or replacement in a few words, such as "patch to version 3"."""
    if isinstance(goal, Replacement):
        return f"{'automatic ' if goal.cause else ''}replacement of partition {goal.partition}"
    if goal.rollback:
        return f"rollback of partition {goal.partitions[0]} to {firmware_name(goal.version)}"
    if goal.version:
        return f"patch to version {goal.version}"
    return f"restart of {', '.join(map(str, goal.partitions))}"


def work_document(snapshot: PoolSnapshot, work: Work, now_ms: int) -> dict[str, Any]:
    """Describe the current maintenance as a JSON-serializable object, for status.json and ``status --json``.

    ``state`` is idle, running or halted; ``goal`` is patch, rollback, restart, replace or null.
    ``version`` is a patch's firmware version, ``partitions`` lists the affected partitions and ``done`` the
    finished ones. ``step`` is the next command, and ``reason`` explains a wait or halt. ``half_replaced``
    lists partitions whose replacement may already have joined the pool but has not responded yet.
    ``automatic_repair`` is the node's condition if the controller began the goal by itself.
    """
    decision = plan(snapshot, work, now_ms)
    return {
        "state": "idle" if work.goal is None else "running" if work.running else "halted",
        "goal": goal_name(work.goal),
        "automatic_repair": work.repair.cause if work.repair else None,
        "version": (work.goal.version or None) if isinstance(work.goal, RollOut) else None,
        "partitions": list(partitions_of(work.goal)),
        "done": _done(snapshot, work),
        "step": format_command(decision.verb, decision.partition, decision.argument)
        if isinstance(decision, Act)
        else None,
        "reason": decision.reason if isinstance(decision, Wait | Halt) else work.halted or "",
        # Omit serving partitions: their recorded drain never took effect.
        "drained_by_operator": sorted(i for i in work.drained if not snapshot.view(i).serving),
        "half_replaced": [view.index for view in snapshot.partitions if half_replaced(view, work)],
    }


def auto_heal_document(snapshot: PoolSnapshot, work: Work, *, controller_is_alive: bool) -> dict[str, str]:
    verdict = repair_rule.assess(snapshot, work)
    if not controller_is_alive:
        verdict = Verdict(Healing.CONTROLLER_SILENT, "the controller is not running or is hung")
    return {"state": verdict.state, "reason": verdict.reason}


def condition_cell(condition: Condition | None) -> str:
    return condition.lower().replace("_", " ") if condition else "unknown"


def damaged_document(error: str) -> dict[str, Any]:
    """Return the ``work`` field of the status output for a journal that cannot be read."""
    return {"state": "unknown", "reason": error}


def work_line(snapshot: PoolSnapshot, work: Work, now_ms: int) -> str:
    """Summarize the current restart, patch or replacement in one line, or return "" if there is none."""
    if work.goal is None:
        return ""
    document = work_document(snapshot, work, now_ms)
    done = f"{len(document['done'])} of {len(document['partitions'])} done"
    last = document["reason"] or document["step"]
    what = f"work: {format_goal(work.goal)}, {document['state']}, {done}"
    return f"{what}: {last}" if last else what


def _done(snapshot: PoolSnapshot, work: Work) -> list[int]:
    goal = work.goal
    if goal is None:
        return []
    return [index for index in partitions_of(goal) if is_finished(snapshot.view(index), goal, work)]


def half_replaced(view: PartitionView, work: Work) -> bool:
    """Return whether the replacement of this partition has begun but is not known to have finished.

    The new partition may already have joined the pool, although it has not responded to the controller yet.
    The old partition therefore cannot be put back into service, and the replacement must be completed.
    """
    begun_here = any(begun.partition == view.index and not is_admitted(view, begun) for begun in work.begun)
    # The journal may have been lost, but an old partition that still responds reports REPLACED.
    return not view.serving and (begun_here or view.state_name == State.REPLACED)


def state_cell(view: PartitionView, snapshot: PoolSnapshot, work: Work) -> str:
    """Return a partition's state for the status table, including who drained it if that is known."""
    if view.state_name not in {State.DRAINED, State.REPLACED}:
        return view.description
    if half_replaced(view, work):
        return "DRAINED (half replaced)"
    if view.index in work.drained:
        return "DRAINED (operator)"
    return "DRAINED (controller)" if view.index == _current(snapshot, work) else "DRAINED"


def _current(snapshot: PoolSnapshot, work: Work) -> int | None:
    done = _done(snapshot, work)
    return next((index for index in partitions_of(work.goal) if index not in done), None)


def mixed_firmware(snapshot: PoolSnapshot) -> str:
    """List each partition's firmware version, or return "" if all reachable partitions run the same one."""
    by_version: dict[int, list[str]] = {}
    for index, version in snapshot.firmware_versions.items():
        by_version.setdefault(version, []).append(str(index))
    if len(by_version) < 2:
        return ""
    groups = (f"{', '.join(by_version[version])}: {firmware_name(version)}" for version in sorted(by_version))
    return f"the partitions run different firmware ({'; '.join(groups)})"


def drain_blocker(snapshot: PoolSnapshot, index: int) -> str:
    view = snapshot.view(index)
    if view.state_name == State.DRAINED:
        return ""
    if view.state_name != State.SERVING:
        return f"partition {index} is {view.state_name}: only a serving partition can be drained"
    obstacle = capacity_blocker(snapshot, index)
    return f"partition {index} cannot be drained while {obstacle}" if obstacle else ""


def resume_blocker(view: PartitionView, work: Work) -> str:
    if half_replaced(view, work):
        return f"partition {view.index} cannot be resumed: its replacement is incomplete"
    if view.state_name not in {State.DRAINED, State.SERVING}:
        return f"partition {view.index} is {view.state_name}: only a drained partition can be resumed"
    return ""


def _fault_hints(snapshot: PoolSnapshot, view: PartitionView) -> list[str]:
    """Return the remedies for a partition whose firmware is, or may be, faulty; otherwise an empty list."""
    serving = [each.index for each in snapshot.partitions if each.serving]
    allows_rollback = canary.can_roll_back(view.index, snapshot.firmware_versions, serving)
    fault = firmware_fault(view)
    if not fault or view.status is None:
        if allows_rollback and view.state_name == State.QUARANTINED:
            return [
                f"only the patched partition {view.index} is quarantined: suspect its firmware",
                *canary.ROLLBACK.steps,
                "if the rollback fails, mhsm status says whether a replacement is safe",
            ]
        return []
    is_installed = not view.status.firmware_version
    remedy = canary.remedy(
        view.status.firmware_failure, is_installed=is_installed, allows_rollback=allows_rollback
    )
    if has_unreadable_record(view) and remedy is canary.PATCH:
        return [fault, *remedy.steps, *_RECOVER]
    return [fault, *remedy.steps]


def _all_fault_hints(snapshot: PoolSnapshot, work: Work) -> list[str]:
    """If any firmware is faulty, return its remedies and those for the other partitions."""
    hints = [_fault_hints(snapshot, view) for view in snapshot.partitions]
    if not any(hints):
        return []
    hints += [
        list(_recovery_hints_of(snapshot, work, view)) for view in snapshot.partitions if not view.serving
    ]
    # The first line names the partition's problem. The others are a procedure, which must stay whole.
    parts = [tuple(part) for lines in hints for part in (lines[:1], lines[1:])]
    unique = dict.fromkeys(reversed(parts))  # a shared remedy follows the last partition that needs it
    return [line for part in reversed(unique) for line in part if line != work.halted]


def recovery_hints(snapshot: PoolSnapshot, work: Work, besides: int | None) -> Iterator[str]:
    """Yield advice and commands for recovering the partitions that are not serving, except ``besides``."""
    for view in snapshot.partitions:
        if view.index == besides or view.serving:
            continue
        yield from _recovery_hints_of(snapshot, work, view)


def _recovery_hints_of(snapshot: PoolSnapshot, work: Work, view: PartitionView) -> Iterator[str]:
    log = f"nodes/{view.index}/logs/partition.log"
    logs = f"{log} and node-agent-{view.index}.log beside it"
    others_suffice = not capacity_blocker(snapshot, view.index)
    if half_replaced(view, work):
        yield f"the replacement of partition {view.index} is incomplete"
        yield command("mhsm-fabric replace {}", view.index)
    elif view.state_name == State.DRAINED:
        yield command("mhsm-fabric resume {}", view.index)
    elif hints := _fault_hints(snapshot, view):
        yield from hints
    elif view.state_name == State.QUARANTINED:
        yield f"{log} says why partition {view.index} is quarantined"
        if others_suffice:  # the controller cannot see whether this disk has writes that the others lack
            yield "the pool's status says whether a replacement is safe"
            yield "mhsm status"
    elif view.state_name == State.LOCKED and others_suffice:
        yield f"partition {view.index} cannot get the pool's keys from the others; see {log}"
        yield "the pool's status says whether a replacement helps"
        yield "mhsm status"
    elif view.index == _current(snapshot, work) and is_still_starting(view, work):
        yield f"{logs} say whether its start failed or was only slow"
        yield from canary.EXTEND_LIMITS.steps
    elif not view.responding:
        yield f"partition {view.index} does not respond: check the network, and see {logs}"
        if others_suffice:  # otherwise its disk may have the only copy of the newest writes
            yield "if its disk was lost, replace it"


def halt_hints(snapshot: PoolSnapshot, work: Work) -> list[str]:
    """Return suggested next steps, one per line, after a restart, patch or replacement has halted."""
    current = _current(snapshot, work)
    goal = work.goal
    if isinstance(goal, RollOut) and goal.rollback and not goal.version:
        view = snapshot.view(goal.partitions[0])
        if has_rolled_back(view, goal, work):
            return [*canary.RESTART.steps, "mhsm-fabric resume"]
    if faults := _all_fault_hints(snapshot, work):
        return faults
    if current is None:
        return ["the halted work has no steps left", "mhsm-fabric resume"]
    # The goal resumes partitions that it drained. One that failed in the meantime needs an operator.
    own = isinstance(work.goal, Replacement) or snapshot.view(current).state_name == State.DRAINED
    lines = list(recovery_hints(snapshot, work, current if own else None))
    if isinstance(work.goal, RollOut) and work.goal.version and not work.goal.rollback:
        lines.append(mixed_firmware(snapshot))
        if image := blocking_failure(work.goal, snapshot, work):
            if image.failure == FirmwareFailure.CRASHED:
                retry = command("mhsm-fabric patch {} --partition {}", image.version, image.partition)
                lines += ["if the crash had another cause, try that partition again", retry]
            return [*filter(None, lines), *canary.PATCH.steps, "mhsm-fabric halt --abandon"]
        status = snapshot.view(current).status
        if status and status.firmware_failure in _REMEDIES:
            return [*filter(None, lines), *_REMEDIES[status.firmware_failure], "mhsm-fabric halt --abandon"]
        lines.append(
            f"if version {work.goal.version} is bad, publish a higher one and patch to it: "
            "that cancels this patch"
        )
        if canary_rollback(snapshot):
            lines.append("mhsm-fabric rollback")
    if work.repair:
        return [
            *lines,
            "find and remove the cause, then repeat the repair",
            "mhsm status",
            "mhsm-fabric resume",
        ]
    lines += [
        "remove the cause and resume, or drop the work",
        "mhsm-fabric resume",
        "mhsm-fabric halt --abandon",
    ]
    return list(filter(None, lines))


def suggestions(snapshot: PoolSnapshot, work: Work) -> list[str]:
    """Return suggested next steps for the pool's state, or an empty list if the pool is healthy."""
    if work.halted is not None:
        return halt_hints(snapshot, work)
    if work.running:
        return ["mhsm-fabric status --watch"]
    if faults := _all_fault_hints(snapshot, work):
        return faults
    states = {view.state_name for view in snapshot.partitions}
    # A drained partition has the keys, and gives them to the others when it is resumed.
    if not snapshot.serving_count and State.LOCKED in states and State.DRAINED not in states:
        return ["a quorum of officers must unlock the pool", "mhsm status"]
    if not snapshot.serving_count and State.PROVISIONED in states:
        return ["the pool is not activated", "mhsm status"]
    lines = list(recovery_hints(snapshot, work, None))
    mixture = mixed_firmware(snapshot)
    if mixture and snapshot.serving_count >= SERVING_MIN:
        newest = max(view.status.firmware_version for view in snapshot.partitions if view.status)
        lines += [
            f"{mixture}: patch to the newest, or to a higher one",
            command("mhsm-fabric patch {}", newest),
        ]
        if canary_rollback(snapshot):
            lines += ["or return the patched partition to the firmware of the others", "mhsm-fabric rollback"]
    for view in snapshot.partitions:
        has_problem = snapshot.condition(view.index) not in {Condition.HEALTHY, None}
        if view.serving and has_problem and "mhsm status" not in lines:
            lines += [f"partition {view.index} serves, but its node has a problem", "mhsm status"]
    if not lines and snapshot.serving_count < len(snapshot.partitions):
        return ["mhsm-fabric status --watch"]
    return lines
