"""Reports what the controller's automatic healing is doing, and what would prevent a repair."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from hsm_pool.client.command_lines import words
from hsm_pool.common.health.node_condition import NodeCondition, ObstacleKind
from hsm_pool.status.checks import repairs
from hsm_pool.status.findings import Code, Finding, Manual, Step
from hsm_pool.status.observations import Observations

_REMEDIES: Final[dict[str, tuple[str, Manual]]] = {
    ObstacleKind.NO_SPACE: ("free space on that disk, or enlarge it", Manual.SPACE),
    ObstacleKind.NOT_WRITABLE: (
        "make it and the node's directory writable (chmod, or chattr -i -a); the disk may be read-only",
        Manual.FILES,
    ),
    ObstacleKind.FILE_MISSING: (
        "restore the file from a copy (cp -a), or correct its path in node.json or partition.json",
        Manual.FILES,
    ),
    ObstacleKind.CHECK_FAILED: (
        "the agent repeats the check; if it keeps failing, read the node's logs/node-agent-*.log",
        Manual.REVIEW,
    ),
}


def in_progress(observed: Observations) -> Iterator[Finding]:
    if observed.health.auto_heal == "REPAIRING":
        step = repairs.fabric(observed, words("mhsm-fabric status --watch"), manual=Manual.WAIT)
        message = "the fabric controller is replacing a node"
        yield Finding(Code.REPAIR_IN_PROGRESS, message, observed.node_effect, None, (step,))


def halted_repair(observed: Observations) -> Iterator[Finding]:
    if observed.health.auto_heal == "HALTED":
        retry = "remove the cause, and let the controller try again:"
        steps = (
            repairs.fabric(
                observed, words("mhsm-fabric status"), "read why the repair has halted:", manual=Manual.REVIEW
            ),
            repairs.fabric(observed, words("mhsm-fabric resume"), retry, manual=Manual.REVIEW),
        )
        yield Finding(Code.REPAIR_HALTED, "an automatic repair has halted", observed.node_effect, None, steps)


def halted_goal(observed: Observations) -> Iterator[Finding]:
    if observed.health.goal_halted:
        steps = (
            repairs.fabric(
                observed, words("mhsm-fabric status"), "read why it has halted:", manual=Manual.REVIEW
            ),
            repairs.fabric(
                observed, words("mhsm-fabric resume"), "remove the cause, and continue:", manual=Manual.REVIEW
            ),
            repairs.fabric(
                observed, words("mhsm-fabric halt --abandon"), "or cancel it:", manual=Manual.REVIEW
            ),
        )
        message = "a restart, patch or replacement has halted, so no automatic repair can start"
        yield Finding(Code.GOAL_HALTED, message, observed.node_effect, None, steps)


def obstacles(observed: Observations) -> Iterator[Finding]:
    """Without automatic healing, an obstacle matters only once the node has to be replaced."""
    health = observed.health
    for node, obstacle in health.repair_obstacles.items():
        is_needed = health.node_conditions.get(node) is NodeCondition.NEEDS_OPERATOR
        is_needed = is_needed or node in health.stranded_members
        if health.auto_heal or is_needed or repairs.may_be_damaged(observed, observed.rows[node]):
            need = " needs a repair, but" if is_needed else ""
            message = f"partition {node}{need} cannot be replaced: {obstacle.message}"
            step = _remedy(observed, node, obstacle.kind)
            yield Finding(Code.REPAIR_BLOCKED, message, observed.node_effect, node, (step,))


def _remedy(observed: Observations, node: int, kind: str) -> Step:
    machine = observed.machine_of(node)
    if kind == ObstacleKind.AGENT_OUTDATED:
        return Step(words("mhsm kill {} --what agent", node), "restart the node:", machine, manual=None)
    text, manual = _REMEDIES.get(kind, ("remove that obstacle", Manual.REVIEW))
    return Step(text=text, machine=machine, manual=manual)


CHECKS: Final = (halted_repair, halted_goal, obstacles)
