"""Checks the state that each partition reports."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from hsm_pool.client.command_lines import words
from hsm_pool.common.health.fault_cause import FaultCause
from hsm_pool.errors import Cause
from hsm_pool.partition.firmware import canary
from hsm_pool.status import remedies
from hsm_pool.status.checks import repairs
from hsm_pool.status.checks.nodes import is_cut_off
from hsm_pool.status.findings import Code, Effect, Finding, Manual, Step
from hsm_pool.status.observations import Observations
from hsm_pool.status.rows import FIRMWARE_CAUSES, PartitionStatus

_BACK_UP_NOW: Final = replace(remedies.BACK_UP, text="back up the pool while one partition still serves")


def states(observed: Observations) -> Iterator[Finding]:
    for row in observed.rows:
        node = row.index
        if row.half_replaced:
            message = f"partition {node}: its replacement was started and has not finished"
            steps = repairs.replacement(observed, node)
            yield Finding(Code.REPLACEMENT_UNFINISHED, message, observed.node_effect, node, steps)
        is_reported_elsewhere = is_cut_off(row) or row.cause == Cause.STORE_CORRUPT.name
        if is_reported_elsewhere or (row.can_serve and not row.reason):
            continue
        code, steps = _classify(observed, row)
        reason = row.reason or ("it has no lease" if row.state == "SERVING" else f"it is {row.state.lower()}")
        effect = Effect.NONE if code is Code.WRONG_BACKUP_KEY and row.can_serve else observed.node_effect
        yield Finding(code, f"partition {node}: {reason}", effect, node, steps)
    if observed.startup_message and not observed.paused:
        yield Finding(Code.NOT_SERVING, observed.startup_message, Effect.ALL_CALLS_FAIL)


def _classify(observed: Observations, row: PartitionStatus) -> tuple[Code, tuple[Step, ...]]:
    if row.cause in FIRMWARE_CAUSES:
        return Code.FIRMWARE_FAULTY, _firmware_steps(observed, row)
    if row.cause == FaultCause.WRONG_BACKUP_KEY:
        return Code.WRONG_BACKUP_KEY, () if observed.ceremonies else remedies.NEW_BACKUP_KEY
    if row.state == "QUARANTINED":
        return Code.QUARANTINED, repairs.replacement(observed, row.index)
    if row.state == "DRAINED":
        return Code.DRAINED, _resume(observed, row)
    if row.state == "LOCKED" and row.cause == Cause.DISK_IS_EMPTY.name:
        return Code.DISK_LOST, repairs.replacement(observed, row.index)
    if row.state == "LOCKED":
        return Code.LOCKED, _unlock(observed, row)
    if row.state == "PROVISIONED" and "SERVING" not in observed.states:
        return Code.NOT_ACTIVATED, _activate(observed)
    return Code.NOT_SERVING, ()


def _resume(observed: Observations, row: PartitionStatus) -> tuple[Step, ...]:
    # A drain precedes a replacement. But without a serving partition, this one may have the only keys.
    if row.half_replaced or (repairs.may_be_damaged(observed, row) and "SERVING" in observed.states):
        return ()
    resume = repairs.fabric(observed, words("mhsm-fabric resume {}", row.index), manual=None)
    if len(observed.serving) < 2:  # no maintenance can progress
        return (resume,)
    if row.index in observed.maintained_nodes:
        text = "the controller's maintenance is in progress:"
        return (repairs.fabric(observed, words("mhsm-fabric status --watch"), text, manual=Manual.WAIT),)
    if observed.rows[0].is_here or observed.is_one_machine:
        return (resume,)
    text = "unless a restart or patch is in progress:"
    return repairs.status_on(0), replace(resume, text=text, manual=Manual.REVIEW)


def _unlock(observed: Observations, row: PartitionStatus) -> tuple[Step, ...]:
    if row.cause == Cause.EVIDENCE_REFUSED.name and "SERVING" in observed.states:
        if repairs.is_damaged(row):
            return ()
        text = (
            "undo the change, or restart the whole pool once the officers are available to unlock it; "
            f"nodes/{row.index}/logs/partition.log has the reason under 'healing refused'"
        )
        return (Step(text=text, machine=observed.machine_of(row.index), manual=Manual.REVIEW),)
    has_keys = [
        each for each in observed.rows if each.state in {"SERVING", "DRAINED"} and not each.half_replaced
    ]
    has_quorum = sum(each.store_disk_lost for each in observed.rows) < 2
    if has_keys or not has_quorum:
        return ()
    # A partition whose etcd member has lost its data may not serve after the unlock.
    intact = [each.index for each in observed.rows if each.state == "LOCKED" and not each.store_disk_lost]
    at = intact[0] if intact else 0
    command = words("mhsm security-domain init-recovery --partition {} --output attempt.json", at or None)
    return _ceremony(observed, Step(command, manual=Manual.OFFICERS))


def _activate(observed: Observations) -> tuple[Step, ...]:
    if any(row.cause == Cause.DOWNLOADED_OVER_REST.name for row in observed.rows):
        return _ceremony(observed, remedies.POLL)
    if observed.files.recovers_disk:
        return _ceremony(observed, remedies.UPLOAD_FOR_DISK)
    return _ceremony(observed, *remedies.DOWNLOAD)


def _ceremony(observed: Observations, *start: Step) -> tuple[Step, ...]:
    """Return the steps for a pool that needs its officers. ``start`` fails during another ceremony."""
    if observed.ceremonies:
        return (remedies.CEREMONY_STATUS,)
    if observed.sees_ceremonies:
        return start
    otherwise = Step(text="if no ceremony is in progress:", manual=Manual.OFFICERS)
    return remedies.CEREMONY_STATUS, otherwise, *start


def _firmware_steps(observed: Observations, row: PartitionStatus) -> tuple[Step, ...]:
    steps = decoder_steps(observed) if row.cause == FaultCause.UNREADABLE_RECORD else _rollback(observed)
    # The remedy for other faults depends on details that the controller has.
    steps = steps or (repairs.fabric(observed, words("mhsm-fabric status"), manual=Manual.REVIEW),)
    if len(observed.serving) == 1:
        steps = (*steps, _BACK_UP_NOW)
    if row.cause == FaultCause.UNREADABLE_RECORD and len(observed.serving) < 2:
        # Faulty firmware may also have written a record that no firmware can read.
        text = "if no firmware can read the record, recover the pool in a new one, from a backup"
        steps = (*steps, replace(remedies.RECOVER, text=text))
    return steps


def decoder_steps(observed: Observations) -> tuple[Step, ...]:
    """Return the remedy for firmware that cannot read data which may be valid."""
    text = "the firmware may be unable to read valid data: "
    if rollback := _rollback(observed, text):
        return rollback
    if observed.files.firmware.versions or observed.is_one_machine:
        return (Step(text=text + canary.PATCH.clause, manual=Manual.FIRMWARE),)
    return ()


def _rollback(observed: Observations, text: str = "") -> tuple[Step, ...]:
    versions = observed.files.firmware.versions
    serving = [row.index for row in observed.rows if row.state == "SERVING"]
    if any(canary.can_roll_back(index, versions, serving) for index in versions):
        return (
            repairs.fabric(
                observed, words("mhsm-fabric rollback"), text + canary.ROLLBACK.steps[0], manual=None
            ),
        )
    return ()


def blocked_fallbacks(observed: Observations) -> Iterator[Finding]:
    for message in observed.files.firmware.problems:
        restore = Step(text="restore or fix the installed code", manual=Manual.FIRMWARE)
        steps = (restore, *repairs.restart(observed, ""))
        yield Finding(Code.FIRMWARE_FAULTY, message, observed.node_effect, observed.local_machine, steps)


def too_many_damaged(observed: Observations) -> Iterator[Finding]:
    damaged = [row for row in observed.rows if repairs.may_be_damaged(observed, row)]
    # On three machines, a backup of a store that was rolled back would lack data that can still be saved.
    has_newer_data = not observed.is_one_machine and any(row.ahead_of_store for row in observed.rows)
    if not damaged or not observed.serving or has_newer_data:
        return
    if any(repairs.others_suffice(observed, row.index) for row in damaged):  # one after the other
        return
    named = ", ".join(str(row.index) for row in damaged)
    failed_elsewhere = [
        row.index for row in observed.rows if not (row.is_here or repairs.works(observed, row))
    ]
    recovery = repairs.disk_recovery(observed, (row.index for row in observed.rows))
    steps: tuple[Step, ...]
    if len(damaged) > 1:
        message = f"partitions {named} must be replaced, but a replacement needs two intact nodes"
        steps = (_BACK_UP_NOW, *recovery)
    elif failed_elsewhere and not repairs.is_damaged(damaged[0]):
        # Each of two machines may see only its own damage, and would keep referring to the other.
        other = failed_elsewhere[0]
        message = f"partition {named} cannot be replaced until node {other} works"
        text = f"only if partition {other} cannot be replaced either, {_BACK_UP_NOW.text}"
        steps = (repairs.status_on(other), replace(_BACK_UP_NOW, text=text), *recovery)
    else:
        return
    yield Finding(Code.CANNOT_REPLACE, message, Effect.LESS_REDUNDANCY, None, steps)


def leases(observed: Observations) -> Iterator[Finding]:
    is_explained = any(
        row.store_alarm or row.clock_skew_seconds or row.cause == Cause.STORE_CORRUPT.name
        for row in observed.rows
    )
    if "SERVING" in observed.states and not observed.serving and not is_explained:
        message = "no partition has a lease, so calls fail: leases need two working store members"
        yield Finding(Code.NOT_SERVING, message, Effect.ALL_CALLS_FAIL)


CHECKS: Final = (states, blocked_fallbacks, too_many_damaged, leases)
