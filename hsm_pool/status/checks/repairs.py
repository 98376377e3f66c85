"""Decides which nodes must be replaced and whether they can be, and defines the steps that checks share."""

from __future__ import annotations

from collections.abc import Iterable

from hsm_pool.client.command_lines import Placeholder, words
from hsm_pool.common.health.member_health import MemberHealth
from hsm_pool.errors import Cause
from hsm_pool.node.files import table
from hsm_pool.status.findings import Manual, Step
from hsm_pool.status.observations import Observations
from hsm_pool.status.process_failures import FAILURES_SHOWN
from hsm_pool.status.rows import PartitionStatus


def fabric(
    observed: Observations,
    command: tuple[str, ...],
    text: str = "",
    *,
    manual: Manual | None,
    discards_data: bool = False,
) -> Step:
    """Return a command of the controller, which runs on the first machine."""
    return Step(command, text, observed.machine_of(0), manual=manual, discards_data=discards_data)


def status_on(machine: int) -> Step:
    """Return the step for a problem whose cause only that machine can see."""
    return Step(words("mhsm status"), machine=machine, manual=None)


def restart(observed: Observations, text: str) -> tuple[Step, ...]:
    machine = observed.local_machine
    return Step(words("mhsm down"), text, machine, manual=None), Step(
        words("mhsm up"), machine=machine, manual=None
    )


def is_damaged(row: PartitionStatus) -> bool:
    """Return whether only a replacement returns this node to service."""
    is_empty = row.state == "LOCKED" and row.cause == Cause.DISK_IS_EMPTY.name
    return row.half_replaced or is_empty or row.has_bad_data or row.store_disk_lost


def may_be_damaged(observed: Observations, row: PartitionStatus) -> bool:
    """Like :func:`is_damaged`, but include the signs that only the node's own machine sees."""
    files = observed.files
    rebuilt = (each for each in files.damaged if each.recovery is table.Recovery.REBUILT)
    if any(files.node_of(each) == row.index for each in rebuilt):
        return True
    return is_damaged(row) or member_keeps_exiting(observed, row)


def member_keeps_exiting(observed: Observations, row: PartitionStatus) -> bool:
    """The count of exits is reset only after a while, so it outlasts a repair."""
    is_healthy = member_health(observed, row.index) is MemberHealth.HEALTHY
    return row.failures.get("store_member", 0) >= FAILURES_SHOWN and not is_healthy


def member_health(observed: Observations, node: int) -> MemberHealth:
    """Return UNKNOWN for an external cluster, whose members do not belong to nodes."""
    members = () if observed.health.has_external_store else observed.health.store_members
    return next((each.health for each in members if each.index == node), MemberHealth.UNKNOWN)


def works(observed: Observations, row: PartitionStatus) -> bool:
    """Return whether a node's partition serves, and its etcd member votes."""
    failed = {MemberHealth.UNREACHABLE, MemberHealth.NO_QUORUM, MemberHealth.FOREIGN}
    return row.can_serve and not row.store_disk_lost and member_health(observed, row.index) not in failed


def others_suffice(observed: Observations, node: int) -> bool:
    """Return whether the pool accepts the replacement of a node."""
    return all(works(observed, row) for row in observed.rows if row.index != node)


def replacement(observed: Observations, node: int, text: str = "") -> tuple[Step, ...]:
    """Return the steps that replace a node, or none if that is not possible or could discard newer data."""
    if not others_suffice(observed, node) or any(row.ahead_of_store for row in observed.rows):
        return ()
    if node in observed.health.repair_obstacles or observed.health.forked:  # their findings have the steps
        return ()
    if observed.rows[node].state == "SERVING":  # through the other etcd members
        drain = fabric(observed, words("mhsm-fabric drain {}", node), text, manual=None)
        return drain, fabric(
            observed,
            words("mhsm-fabric replace {} --yes", node),
            "then replace it instead of resuming it:",
            manual=None,
        )
    return (fabric(observed, words("mhsm-fabric replace {} --yes", node), text, manual=None),)


def recovery_here(observed: Observations, source: str) -> tuple[str, ...]:
    """With an external store, the directory ``source`` supplies only the settings."""
    sources = [source, "ETCD_SNAPSHOT"] if observed.health.has_external_store else [source]
    return words("mhsm up --recover-from {} --data-dir NEW_DIRECTORY", list(map(Placeholder, sources)))


def disk_recovery(observed: Observations, nodes: Iterable[int], condition: str = "") -> tuple[Step, ...]:
    """Return the way out of every state that a replacement cannot repair. ``nodes`` may have data."""
    text = (
        f"{condition}stop the pool and keep all data directories: one disk and a quorum of officers recover "
        "the keys in a new pool"
    )
    if observed.is_one_machine:
        command = recovery_here(observed, "DATA_DIRECTORY")
    else:
        command = words(
            "mhsm machines create --recover-from {} --address {} --output-dir NEW_DIRECTORY",
            [Placeholder(f"DIRECTORY_OF_MACHINE_{node}") for node in nodes],
            [Placeholder(f"HOST_{row.index}") for row in observed.rows],
        )
    command += words("--attended {}", observed.attended)
    return (
        Step(words("mhsm help recovery"), text, manual=Manual.OFFICERS),
        Step(command, manual=Manual.OFFICERS),
        Step(
            text="use a backup only if no disk can be recovered", manual=Manual.OFFICERS, discards_data=True
        ),
    )
