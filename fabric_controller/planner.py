"""Chooses the controller's next step in a restart, patch or replacement of partitions.

This module does no I/O and reads no clock.

The planner relies on the observed state of the pool, so a restarted controller continues where the previous
one stopped. Maintenance must leave at least two partitions serving (part of guarantee G5). The partitions
enforce this minimum themselves, and the planner also follows these rules:

* A partition is drained only while two *others* are serving.
* A drained partition is resumed if fewer than two others are serving.
* A patch drains or switches a partition only after the others have confirmed their firmware.
* An image that has failed on one partition is not installed on another. This is checked before every step.
* A partition is not drained for a restart or patch while its admission policy file is invalid.
* A partition is replaced only while the etcd members of both other nodes work.

Every command has a retry limit and backoff. Every wait has a timeout, after which the work halts with a
reason.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import Final

from fabric_controller import canary, repair_rule
from fabric_controller.observe import Condition, FirmwareFailure, PartitionView, PoolSnapshot, State
from fabric_controller.settings import timeout_factor
from fabric_controller.work import (
    OK,
    PRECONDITION_FAILED,
    REFUSED,
    Attempt,
    FailedImage,
    Goal,
    Issuer,
    Replacement,
    RollOut,
    Verb,
    Work,
)

SERVING_MIN: Final = 2
"""Minimum number of partitions that must keep serving while one is drained."""

ATTEMPTS_MAX: Final = 4 + math.ceil(math.log2(timeout_factor()))  # each attempt doubles the total wait
"""How often one command is sent to one partition during a restart, patch or replacement before it halts."""

BACKOFF_MS: Final = {
    Verb.DRAIN: 1_000,
    Verb.RESUME: 1_000,
    Verb.RESTART: 3_000,
    Verb.RELINQUISH: 1_000,
    Verb.HEAL: 5_000,
    Verb.STAGE: 2_000,
    Verb.ACTIVATE: 2_000,
}
"""Initial retry backoff, which doubles with each further attempt."""

STALL_TIMEOUT_MS: Final = round(90_000 * timeout_factor())

_ROUND_MS_MAX: Final = 30_000
"""A longer gap between two rounds means that the controller did not run."""

_DRAIN_NOTICE_MS: Final = 1_000
"""Until a drained partition's next lease renewal, its peers count it as serving and reject a replacement."""

_FAILURES: Final[dict[str, str]] = {
    FirmwareFailure.NO_REPOSITORY: "the pool has no firmware repository",
    FirmwareFailure.NOT_PUBLISHED: "{firmware} is not published",
    FirmwareFailure.EXPIRED: "the signatures of the firmware repository have expired",
    FirmwareFailure.NOT_VERIFIED: (
        "the repository or the image failed verification; see {node}/logs/partition.log"
    ),
    FirmwareFailure.BELOW_FLOOR: "its security version is below the pool's minimum",
    FirmwareFailure.OLDER: (
        "it has a lower version or an earlier release than the running firmware, and the other two "
        "partitions do not both run it"
    ),
    FirmwareFailure.SELF_TEST: (
        "the image failed its self-test; {node}/firmware/self-test.txt lists the failures"
    ),
    FirmwareFailure.CRASHED: "the image crashed or hung; see {node}/logs/partition.1.log",
    FirmwareFailure.READ_BACK: "the firmware could not read back a write, and the write was rejected",
    FirmwareFailure.FAULTY: "the image has failed a self-test or read-back on this node",
    FirmwareFailure.CHANGED: "the installed code has changed since the pool started",
    FirmwareFailure.TIMED_OUT: "its self-test or start did not finish in time; the machine may be too slow",
    FirmwareFailure.UNREADABLE: "the firmware cannot read a stored record",
}
_FAULTS: Final = frozenset(
    {
        FirmwareFailure.SELF_TEST,
        FirmwareFailure.READ_BACK,
        FirmwareFailure.CHANGED,
        FirmwareFailure.TIMED_OUT,
        FirmwareFailure.UNREADABLE,
    }
)
"""The failures for which a partition quarantines itself."""
_RUNNING_FAULTS: Final = frozenset({FirmwareFailure.READ_BACK, FirmwareFailure.UNREADABLE})
"""The failures that are always about the running image. The partition may still serve."""
_START_FAULTS: Final = frozenset({FirmwareFailure.SELF_TEST, FirmwareFailure.CRASHED, FirmwareFailure.FAULTY})
"""The failures for which a node falls back from an image, except a timeout, which a slow machine causes."""

_MEMBER_PROBLEMS: Final = {
    Condition.DATA_LOST: "has lost data",
    Condition.MEMBER_HUNG: "has a hung etcd member",
    Condition.MEMBER_DOWN: "has no working etcd member",
}

INCARNATIONS_PER_ADMISSION: Final = 2**20
"""The size of each admitted partition's range of incarnations, which is above those it replaces."""


@dataclass(frozen=True, slots=True)
class Act:
    """The planner's decision to send a command to a partition.

    For a HEAL command, which replaces a partition, ``argument`` is the index of the partition to replace. For
    a firmware command, it is the firmware version.
    """

    verb: Verb
    partition: int
    argument: int | None = None


@dataclass(frozen=True, slots=True)
class Wait:
    """The planner's decision to wait, because no action is possible yet. ``reason`` is shown to operators."""

    reason: str


@dataclass(frozen=True, slots=True)
class Halt:
    """The planner's decision to stop the current maintenance until an operator resumes it."""

    reason: str


@dataclass(frozen=True, slots=True)
class Done:
    """The planner's decision that the restart, patch or replacement is complete."""


@dataclass(frozen=True, slots=True)
class Withdraw:
    """The planner's decision to drop an automatic repair that has not replaced anything."""

    reason: str


@dataclass(frozen=True, slots=True)
class Idle:
    """The planner's decision to do nothing, because no maintenance was requested or the work has halted."""


Decision = Act | Wait | Halt | Done | Withdraw | Idle


@dataclass(frozen=True, slots=True)
class StallClock:
    """Keeps time in which a goal could not progress from counting as a stall.

    That is time in which the controller did not run. For an automatic repair, it is also time in which no
    partition serves. An operator's goal does halt then, because a command may be waiting for its result.
    """

    last_round_ms: int | None = None
    restarted_ms: int = 0

    def after_round(self, snapshot: PoolSnapshot, work: Work, now_ms: int) -> StallClock:
        was_off = self.last_round_ms is None or abs(now_ms - self.last_round_ms) > _ROUND_MS_MAX
        if was_off or (work.repair and not snapshot.serving_count):
            return StallClock(now_ms, now_ms)
        return StallClock(now_ms, min(self.restarted_ms, now_ms))

    def applied_to(self, work: Work) -> Work:
        return replace(work, progress_ms=max(work.progress_ms, self.restarted_ms))


def plan(snapshot: PoolSnapshot, work: Work, now_ms: int) -> Decision:
    """Decide the next step of the current goal. ``now_ms`` is Unix time, as in the journal."""
    if work.goal is None:
        return Idle()
    if work.repair and work.halted is not None:
        return _while_repair_is_halted(work.repair, snapshot, work, now_ms)
    if work.repair:
        return _plan_repair(work.repair, snapshot, work, now_ms)
    if work.halted is not None:
        return _restore_capacity(work.goal, snapshot, work, now_ms)
    if isinstance(work.goal, Replacement):
        return _plan_replacement(work.goal, snapshot, work, now_ms)
    if halt := _check_faults(work.goal, snapshot, work):
        return _back_out(work.goal, snapshot, work, now_ms) or halt
    return _plan_roll_out(work.goal, snapshot, work, now_ms)


def _plan_roll_out(goal: RollOut, snapshot: PoolSnapshot, work: Work, now_ms: int) -> Decision:
    """Work on the first partition that is not finished."""
    for view in _in_order(goal, snapshot):
        if goal.changes_firmware and view.state_name == State.QUARANTINED:
            return _next_while_quarantined(goal, snapshot, view, work, now_ms)
        patched = goal.changes_firmware and view.serving and is_updated(view, goal)
        if patched and not _is_confirmed(view):
            return _wait_for_confirmation(view, work, now_ms)
        if not is_finished(view, goal, work):
            return _next_for_unfinished(goal, snapshot, view, work, now_ms)
    return Done()


def _next_for_unfinished(
    goal: RollOut, snapshot: PoolSnapshot, view: PartitionView, work: Work, now_ms: int
) -> Decision:
    if view.responding and view.status and view.status.state is State.DRAINED:
        return _continue_or_resume(goal, snapshot, view, work, now_ms)
    if view.serving and (failed := _check_failure(view, goal, work, now_ms)):
        return failed
    if view.serving and others_serving(snapshot, view.index) >= SERVING_MIN:
        return _next_while_serving(goal, snapshot, view, work, now_ms)
    return _wait_for_obstacle(snapshot, view, work, now_ms)


def _continue_or_resume(
    goal: RollOut, snapshot: PoolSnapshot, view: PartitionView, work: Work, now_ms: int
) -> Decision:
    """Decide whether a drained partition goes on with its update, or returns to service."""
    if is_updated(view, goal):
        return _attempt(Verb.RESUME, view, work, now_ms)
    failed = _check_failure(view, goal, work, now_ms)
    if not failed and others_serving(snapshot, view.index) >= SERVING_MIN:
        return _next_while_drained(goal, snapshot, view, work, now_ms)
    if view.index in work.drained:
        return failed or _wait_for_obstacle(snapshot, view, work, now_ms)
    # This also runs before a halt, so a partition that cannot be updated keeps serving.
    return _attempt(Verb.RESUME, view, work, now_ms)


def _in_order(goal: RollOut, snapshot: PoolSnapshot) -> list[PartitionView]:
    # A partition can fail during the patch, and no other can be drained until it serves again.
    return sorted(map(snapshot.view, goal.partitions), key=lambda view: not _awaits_fix(view, goal))


def _awaits_fix(view: PartitionView, goal: RollOut) -> bool:
    if not goal.changes_firmware or view.state_name != State.QUARANTINED or is_updated(view, goal):
        return False
    return view.status is not None and view.status.firmware_failure is not None


def has_unreadable_record(view: PartitionView) -> bool:
    return (
        view.responding
        and view.status is not None
        and view.status.firmware_failure == FirmwareFailure.UNREADABLE
    )


def firmware_fault(view: PartitionView) -> str:
    """Describe the fault that a partition reports in the code that it runs, or return ""."""
    if view.status is None or not view.responding:
        return ""
    version = view.status.firmware_version
    if view.state_name == State.QUARANTINED and view.status.firmware_failure in _FAULTS:
        what = "is out of service with"
    elif view.status.firmware_failure in _RUNNING_FAULTS:
        what = "still runs"
    else:
        return ""
    return f"partition {view.index} {what} {firmware_name(version)}: {_explain_failure(view, version, '')}"


def canary_rollback(snapshot: PoolSnapshot) -> RollOut | None:
    """Return the goal that undoes a canary, if exactly one partition runs newer firmware than all others.

    This only selects what to request. The partition decides whether to allow it.
    """
    versions = snapshot.firmware_versions
    index = canary.find(versions)
    if index is None:
        return None
    status = snapshot.view(index).status
    assert status is not None
    return RollOut((index,), {index: status.incarnation}, min(versions.values()), rollback=True)


def new_failures(snapshot: PoolSnapshot, work: Work) -> list[FailedImage]:
    """Return the failures of images that the partitions report, and that the journal lacks."""
    goal = work.goal
    found = []
    for view in snapshot.partitions:
        if view.status is None or view.status.firmware_failure is None:
            continue
        failure = view.status.firmware_failure
        if failure in _RUNNING_FAULTS:
            found.append(FailedImage(view.status.firmware_version, view.index, failure))
        elif failure in _START_FAULTS and isinstance(goal, RollOut) and has_rolled_back(view, goal, work):
            found.append(FailedImage(goal.version, view.index, failure))
    return [image for image in found if image.version and image not in work.failed_images]


def blocking_failure(goal: RollOut, snapshot: PoolSnapshot, work: Work) -> FailedImage | None:
    """Return a failure of the target version on a partition other than the one that is patched next."""
    pending = [view.index for view in _in_order(goal, snapshot) if not is_updated(view, goal)]
    if not pending:
        return None
    for image in (*work.failed_images, *new_failures(snapshot, work)):
        # A crash can have another cause, which a successful retry on the same partition shows.
        is_refuted = image.failure == FirmwareFailure.CRASHED and is_updated(
            snapshot.view(image.partition), goal
        )
        if image.version == goal.version and image.partition != pending[0] and not is_refuted:
            return image
    return None


def _check_faults(goal: RollOut, snapshot: PoolSnapshot, work: Work) -> Halt | None:
    """Halt a patch if its version fails on any partition, or has failed there before."""
    if not goal.version or goal.rollback:
        return None
    name = firmware_name(goal.version)
    for view in snapshot.partitions:
        if is_updated(view, goal) and (view.state_name == State.QUARANTINED or firmware_fault(view)):
            return Halt(firmware_fault(view) or f"partition {view.index} is quarantined with {name}")
    if image := blocking_failure(goal, snapshot, work):
        why = _FAILURES.get(image.failure, _FAILURES[FirmwareFailure.FAULTY])
        why = why.format(node=f"nodes/{image.partition}", firmware=name)
        return Halt(f"{name} has failed on partition {image.partition}: {why}")
    return None


def _back_out(goal: RollOut, snapshot: PoolSnapshot, work: Work, now_ms: int) -> Act | Wait | None:
    """Before a patch halts for a faulty image, deselect it on a drained partition, and resume that one."""
    for view in map(snapshot.view, goal.partitions):
        if view.status is None or view.state_name != State.DRAINED:
            continue
        steps = []
        others = replace(
            work, attempts=tuple(each for each in work.attempts if each.argument != goal.version)
        )
        is_selected = _sent(Verb.ACTIVATE, view, work) and not _has_succeeded(
            Verb.ACTIVATE, view.index, others
        )
        if is_selected and not is_updated(view, goal):  # any restart would start the image
            steps.append(_attempt(Verb.ACTIVATE, view, others, now_ms, view.status.firmware_version))
        if view.index not in work.drained:
            steps.append(_attempt(Verb.RESUME, view, work, now_ms))
        for step in steps:
            if isinstance(step, Act | Wait):
                return step
    return None


def _next_while_quarantined(
    goal: RollOut, snapshot: PoolSnapshot, view: PartitionView, work: Work, now_ms: int
) -> Decision:
    """Change the firmware of a quarantined partition, which needs no drain and restarts by itself."""
    if is_updated(view, goal):
        name = firmware_name(goal.version)
        return Halt(firmware_fault(view) or f"partition {view.index} is quarantined with {name}")
    if has_unreadable_record(view) and not goal.rollback:
        # Repeat even a successful activation: one from before the quarantine did not restart the partition.
        verb = Verb.ACTIVATE if _has_succeeded(Verb.STAGE, view.index, work) else Verb.STAGE
        return _attempt(verb, view, work, now_ms, goal.version)
    is_canary = canary.find(snapshot.firmware_versions) == view.index
    if not is_canary and not (view.status and view.status.firmware_failure):
        return _wait_for_obstacle(snapshot, view, work, now_ms)
    if was_restarted(view, goal) and _has_succeeded(Verb.ACTIVATE, view.index, work):
        return Halt(_rollback_reason(view, goal))
    for verb in (Verb.STAGE, Verb.ACTIVATE):
        if not _has_succeeded(verb, view.index, work):
            return _attempt(verb, view, work, now_ms, goal.version)
    return _wait(f"partition {view.index} has not restarted yet", work, now_ms)


def _restore_capacity(goal: Goal, snapshot: PoolSnapshot, work: Work, now_ms: int) -> Decision:
    """Put a partition back into service if the pool needs it while a restart or patch is halted.

    A partition that the controller drained is resumed if fewer than two other partitions are serving. This
    does not apply if an operator halted the restart or patch, or drained that partition.
    """
    if isinstance(goal, RollOut) and work.halted_by is not Issuer.OPERATOR:
        for view in snapshot.partitions:
            out = view.index in goal.partitions and view.state_name == State.DRAINED
            few = others_serving(snapshot, view.index) < SERVING_MIN
            if out and few and view.index not in work.drained:
                decision = _attempt(Verb.RESUME, view, work, now_ms)
                return decision if isinstance(decision, Act) else Idle()
    return Idle()


def _check_failure(view: PartitionView, goal: RollOut, work: Work, now_ms: int) -> Halt | None:
    if has_rolled_back(view, goal, work):
        return Halt(_rollback_reason(view, goal))
    for verb in (Verb.STAGE, Verb.ACTIVATE, Verb.RESTART):
        decision = _attempt(verb, view, work, now_ms, goal.version)
        if isinstance(decision, Halt) and (
            verb is Verb.RESTART or not _has_succeeded(verb, view.index, work)
        ):
            return decision
    return None


def _next_while_serving(
    goal: RollOut, snapshot: PoolSnapshot, view: PartitionView, work: Work, now_ms: int
) -> Decision:
    if blocker := policy_blocker(view):
        return Halt(blocker)
    if goal.changes_firmware:
        if not _has_succeeded(Verb.STAGE, view.index, work):
            # Stage before draining, so that rejected firmware causes no loss of capacity.
            return _attempt(Verb.STAGE, view, work, now_ms, goal.version)
        if waiting := _wait_for_others(snapshot, view, work, now_ms):
            return waiting
    return _attempt(Verb.DRAIN, view, work, now_ms)


def policy_blocker(view: PartitionView) -> str:
    """Return why a restart would start the partition with an outdated admission policy, or ""."""
    if view.status is None or not view.status.has_invalid_policy:
        return ""
    return f"the admission policy of partition {view.index} is invalid, so a restart would not apply it"


def _wait_for_others(snapshot: PoolSnapshot, view: PartitionView, work: Work, now_ms: int) -> Decision | None:
    for other in snapshot.partitions:
        if other is not view and not _is_confirmed(other):
            return _wait_for_confirmation(other, work, now_ms)
    return None


def _is_confirmed(view: PartitionView) -> bool:
    return view.status is not None and view.status.firmware_confirmed


def _wait_for_confirmation(view: PartitionView, work: Work, now_ms: int) -> Decision:
    waits = f"waiting for partition {view.index} to confirm its firmware"
    return _wait(f"partition {view.index} has not confirmed its firmware", work, now_ms, waits)


def _next_while_drained(
    goal: RollOut, snapshot: PoolSnapshot, view: PartitionView, work: Work, now_ms: int
) -> Decision:
    """Decide the next step for a partition that has been drained but not yet patched or restarted."""
    if goal.changes_firmware:
        if waiting := _wait_for_others(snapshot, view, work, now_ms):
            return waiting
        for verb in (Verb.STAGE, Verb.ACTIVATE):
            if not _has_succeeded(verb, view.index, work):
                return _attempt(verb, view, work, now_ms, goal.version)
    if goal.rollback:  # the partition restarts by itself
        return _wait(f"partition {view.index} has not restarted yet", work, now_ms)
    return _attempt(Verb.RESTART, view, work, now_ms)


def _plan_repair(goal: Replacement, snapshot: PoolSnapshot, work: Work, now_ms: int) -> Decision:
    """Plan an automatic replacement, which includes the drain that an operator would send first."""
    view = snapshot.view(goal.partition)
    if is_admitted(view, goal) or (goal in work.begun and not view.serving):
        decision = _plan_replacement(goal, snapshot, work, now_ms)
        if isinstance(decision, Done) and snapshot.condition(view.index) is not Condition.HEALTHY:
            return _wait(f"the new etcd member of node {view.index} does not work yet", work, now_ms)
        return decision
    if obstacle := repair_rule.obstacle(snapshot, view, work):
        return _withdraw(view, obstacle.reason, work, now_ms)
    if reason := repair_rule.reason_to_halt(goal, work, now_ms):
        return Halt(reason)
    if view.serving:  # through another node's etcd member
        return _attempt(Verb.DRAIN, view, work, now_ms)
    last = work.attempts[-1] if work.attempts else None
    if last and last.verb is Verb.DRAIN and abs(now_ms - work.progress_ms) < _DRAIN_NOTICE_MS:
        return Wait(f"waiting for the other partitions to notice the drain of partition {view.index}")
    return _plan_replacement(goal, snapshot, work, now_ms)


def _withdraw(view: PartitionView, reason: str, work: Work, now_ms: int) -> Decision:
    """Undo the repair's drain first, because a drain without a goal would count as an operator's."""
    if view.index in work.drained:
        return Withdraw(reason)
    if view.state_name == State.DRAINED:
        return _attempt(Verb.RESUME, view, work, now_ms)
    if _sent(Verb.DRAIN, view, work) and not view.serving:
        return _wait(f"partition {view.index} was drained, and is now {view.description}", work, now_ms)
    return Withdraw(reason)


def _while_repair_is_halted(goal: Replacement, snapshot: PoolSnapshot, work: Work, now_ms: int) -> Decision:
    """Keep the partition in service if possible. A goal that is no longer needed must not block repairs."""
    view = snapshot.view(goal.partition)
    if repair_rule.is_healthy(snapshot, view):
        return Done() if is_admitted(view, goal) else Withdraw(f"node {view.index} is healthy again")
    is_own_drain = view.state_name == State.DRAINED and view.index not in work.drained
    if is_own_drain and work.halted_by is Issuer.CONTROLLER:
        decision = _attempt(Verb.RESUME, view, work, now_ms)
        return decision if isinstance(decision, Act) else Idle()
    return Idle()


def _plan_replacement(goal: Replacement, snapshot: PoolSnapshot, work: Work, now_ms: int) -> Decision:
    dead = snapshot.view(goal.partition)
    if is_finished(dead, goal, work):
        return Done()
    if is_admitted(dead, goal):
        if dead.state_name == State.DRAINED:
            # The new one counts as drained until it is resumed.
            return _attempt(Verb.RESUME, dead, work, now_ms)
    elif dead.serving:
        return Halt(f"partition {dead.index} is serving: there is nothing to replace")
    sent = [attempt for attempt in work.attempts if attempt.verb is Verb.HEAL]
    if is_admitted(dead, goal) or (sent and sent[-1].code == OK):
        reason = f"a new partition {dead.index} was admitted and does not serve yet: {dead.description}"
        return _wait(reason, work, now_ms)
    helpers = [view.index for view in snapshot.partitions if view.serving and view.index != dead.index]
    if blocker := capacity_blocker(snapshot, dead.index) or _member_blocker(snapshot, dead.index, sent):
        return _wait(f"partition {dead.index} cannot be replaced while {blocker}", work, now_ms)
    # The peer that was asked may have caused the failure, so use a different peer for each attempt.
    helper = helpers[len(sent) % len(helpers)]
    if sent and abs(now_ms - sent[-1].time_ms) < BACKOFF_MS[Verb.HEAL] * 2 ** (len(sent) - 1):
        return Wait(f"waiting for the requested replacement of partition {dead.index}")
    if len(sent) >= ATTEMPTS_MAX:
        reason = f"partition {dead.index} was not replaced ({sent[-1].code or 'no answer'})"
        if sent[-1].code == PRECONDITION_FAILED:
            reason += f"; the audit log of partition {sent[-1].partition} has the reason"
        return Halt(reason)
    return Act(Verb.HEAL, helper, dead.index)


def _member_blocker(snapshot: PoolSnapshot, index: int, sent: list[Attempt]) -> str:
    """Return why the partitions would reject a replacement although two others serve, or ""."""
    was_rejected = bool(sent) and sent[-1].code == PRECONDITION_FAILED
    for view in snapshot.partitions:
        condition = snapshot.condition(view.index)
        if condition is Condition.DATA_LOST and not was_rejected:
            continue  # its member may still work, and the replacement may be the last chance to copy its data
        if view.index != index and condition in _MEMBER_PROBLEMS:
            return f"node {view.index} {_MEMBER_PROBLEMS[condition]}"
    return ""


def is_admitted(view: PartitionView, goal: Replacement) -> bool:
    """Return whether a new partition has joined the pool in place of the one that ``goal`` replaces.

    A new partition's incarnations begin in a higher range of numbers than those of the partition that it
    replaces, so this compares the reported range with the one saved in ``goal``.

    The journal cannot answer this question, because the controller may have crashed before it recorded that
    the replace command (HEAL) succeeded. A partition that reports REPLACED is never the new one: a later
    admission has displaced it, and only another HEAL can complete that admission.
    """
    return (
        view.status is not None
        and view.status.state is not State.REPLACED
        and view.status.incarnation // INCARNATIONS_PER_ADMISSION
        > goal.incarnation // INCARNATIONS_PER_ADMISSION
    )


def was_restarted(view: PartitionView, goal: RollOut) -> bool:
    return view.status is not None and view.status.incarnation > goal.incarnations[view.index]


def is_updated(view: PartitionView, goal: RollOut) -> bool:
    if goal.changes_firmware:
        return view.status is not None and view.status.firmware_version == goal.version
    return was_restarted(view, goal)


def is_finished(view: PartitionView, goal: Goal, work: Work) -> bool:
    """Return whether the partition is updated and serving again, or updated and drained by an operator."""
    updated = is_admitted(view, goal) if isinstance(goal, Replacement) else is_updated(view, goal)
    stays_out = view.state_name == State.DRAINED and view.index in work.drained
    return updated and (view.serving or stays_out)


def has_rolled_back(view: PartitionView, goal: RollOut, work: Work) -> bool:
    """Return whether a partition was restarted to run new firmware, but reverted to its old firmware."""
    return (
        goal.changes_firmware
        and _restart_was_requested(view, work)
        and was_restarted(view, goal)
        and not is_updated(view, goal)
    )


def is_still_starting(view: PartitionView, work: Work) -> bool:
    """Return whether the work has restarted a partition, which has not finished its start since."""
    is_starting = not view.responding or view.state_name == State.STARTING
    return is_starting and _is_restarting(view, work)


def _is_restarting(view: PartitionView, work: Work) -> bool:
    """Return whether the work has restarted a partition, and has not gone on to another one since."""
    return _restart_was_requested(view, work) and work.attempts[-1].partition == view.index


def _restart_was_requested(view: PartitionView, work: Work) -> bool:
    if isinstance(work.goal, RollOut) and work.goal.rollback:
        return _has_succeeded(Verb.ACTIVATE, view.index, work)
    # A quarantined partition restarts without the command. A fault of the running image outlasts an
    # activation, so it is no sign of a restart.
    failure = view.status.firmware_failure if view.status else None
    if failure not in {None, *_RUNNING_FAULTS} and _has_succeeded(Verb.ACTIVATE, view.index, work):
        return True
    return _sent(Verb.RESTART, view, work)


def _rollback_reason(view: PartitionView, goal: RollOut) -> str:
    runs = view.status.firmware_version if view.status else 0
    if goal.rollback and not goal.version:
        return f"partition {view.index} keeps {firmware_name(runs)}: {_FAILURES[FirmwareFailure.CHANGED]}"
    why = _explain_failure(view, goal.version, "see {node}/logs/partition.1.log or an older log there")
    return (
        f"partition {view.index} failed to start {firmware_name(goal.version)} and rolled back to "
        f"{firmware_name(runs)}: {why}"
    )


def _explain_failure(view: PartitionView, version: int, unreported: str) -> str:
    failure = view.status.firmware_failure if view.status else None
    text = _FAILURES[failure] if failure else unreported
    return text.format(node=f"nodes/{view.index}", firmware=firmware_name(version))


def firmware_name(version: int) -> str:
    """Format a firmware version for display. Version 0 is the originally installed firmware."""
    return f"version {version}" if version else "the installed firmware"


def _sent(verb: Verb, view: PartitionView, work: Work) -> bool:
    return any((attempt.verb, attempt.partition) == (verb, view.index) for attempt in work.attempts)


def _has_succeeded(verb: Verb, partition: int, work: Work) -> bool:
    return any(
        (attempt.verb, attempt.partition, attempt.code) == (verb, partition, OK) for attempt in work.attempts
    )


def others_serving(snapshot: PoolSnapshot, index: int) -> int:
    return sum(view.serving for view in snapshot.partitions if view.index != index)


def capacity_blocker(snapshot: PoolSnapshot, index: int) -> str:
    """Return why fewer than two partitions would keep serving if ``index`` were drained, or ""."""
    if others_serving(snapshot, index) >= SERVING_MIN:
        return ""
    away = ", ".join(
        f"partition {view.index} is {view.description}"
        for view in snapshot.partitions
        if view.index != index and not view.serving
    )
    return f"fewer than two others serve: {away}"


def _wait_for_obstacle(snapshot: PoolSnapshot, target: PartitionView, work: Work, now_ms: int) -> Decision:
    """Return a Wait decision that explains why partition ``target`` cannot be restarted or patched yet."""
    if target.serving or target.state_name == State.DRAINED:
        reason = (
            f"partition {target.index} cannot be drained while {capacity_blocker(snapshot, target.index)}"
        )
        return _wait(reason, work, now_ms)
    if not snapshot.serving_count and any(view.state_name == State.LOCKED for view in snapshot.partitions):
        return _wait("the pool stayed locked", work, now_ms, "waiting for the pool to be unlocked")
    halted = f"partition {target.index} does not serve: {target.description}"
    if is_still_starting(target, work):
        seconds = STALL_TIMEOUT_MS // 1000
        halted = f"partition {target.index} has not started within {seconds} s of its restart"
    if _is_restarting(target, work):
        # The restart was intentional, so do not report a problem until the timeout.
        waits = f"waiting for partition {target.index} to serve again after its restart"
        return _wait(halted, work, now_ms, waits)
    return _wait(halted, work, now_ms)


def _attempt(
    verb: Verb, view: PartitionView, work: Work, now_ms: int, argument: int | None = None
) -> Decision:
    partition = view.index
    earlier = [attempt for attempt in work.attempts if (attempt.verb, attempt.partition) == (verb, partition)]
    if not earlier:
        return Act(verb, partition, argument)
    if earlier[-1].code == REFUSED:
        return Halt(_firmware_refused(verb, view, argument or 0))
    # A clock that was set back must not stop the work for long.
    elapsed_ms = abs(now_ms - earlier[-1].time_ms)
    if elapsed_ms < BACKOFF_MS[verb] * 2 ** (len(earlier) - 1):
        return Wait(f"waiting for {verb.value} to take effect on partition {partition}")
    if len(earlier) < ATTEMPTS_MAX:
        return Act(verb, partition, argument)
    code = earlier[-1].code or "no answer"
    return Halt(f"{verb.value} had no effect on partition {partition} after {len(earlier)} attempts ({code})")


def _firmware_refused(verb: Verb, view: PartitionView, version: int) -> str:
    why = _explain_failure(view, version, "{node}/logs/partition.log says why")
    return f"partition {view.index} refuses to {verb.value} {firmware_name(version)}: {why}"


def _wait(reason: str, work: Work, now_ms: int, waits: str = "") -> Decision:
    """Return a Wait decision, or a Halt decision if the maintenance has stalled for ``STALL_TIMEOUT_MS``.

    Both kinds of decision carry a message for the operator. A Halt uses ``reason``. A Wait uses ``waits``, or
    ``reason`` if ``waits`` is empty.
    """
    if abs(now_ms - work.progress_ms) > STALL_TIMEOUT_MS:
        return Halt(reason)
    return Wait(waits or reason)
