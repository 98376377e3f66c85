"""Marks the steps that need a person's decision, because they would lock the pool or cancel its work."""

from __future__ import annotations

from dataclasses import replace

from hsm_pool.status.findings import Finding, Manual, Step
from hsm_pool.status.observations import Observations


def mark(observed: Observations, finding: Finding) -> Finding:
    return replace(finding, steps=tuple(_mark(observed, step) for step in finding.steps))


def _mark(observed: Observations, step: Step) -> Step:
    nodes = _stopped_nodes(observed, step)
    if step.manual or not nodes:
        return step
    is_down = step.command == ("mhsm", "down")
    warnings = []
    manual = Manual.REVIEW
    unseen = {row.index for row in observed.rows if row.state == "DRAINED"}  # it rejects the query
    if not observed.sees_ceremonies:
        unseen.update(observed.serving)
    if any(node in nodes and not ceremony.superseded for node, ceremony in observed.ceremonies.items()):
        effect = "suspends" if "drain" in step.command else "cancels"
        warnings.append(f"this {effect} the ceremony in progress")
    elif is_down and nodes & unseen:
        warnings.append("this cancels any ceremony, even one that this status cannot show")
    others_serve = bool(set(observed.serving) - nodes)
    if observed.restore and not others_serve:
        warnings.append("this interrupts the restore in progress")
    if is_down and observed.maintained_nodes:
        warnings.append("this interrupts the controller's restart, patch or replacement")
    with_keys = {row.index for row in observed.rows if row.state in {"SERVING", "DRAINED"}}
    if observed.attended and with_keys and with_keys <= nodes:
        warnings.append("the pool is then locked until a quorum of officers unlocks it")
        manual = Manual.OFFICERS
    if not warnings:
        return step
    text = "; ".join(filter(None, (step.text.removesuffix(":"), *warnings)))
    return replace(step, text=f"{text}:", manual=manual)


def _stopped_nodes(observed: Observations, step: Step) -> set[int]:
    """Return the nodes whose partitions a step takes out of service."""
    match step.command:
        case ("mhsm", "down"):
            return {row.index for row in observed.rows if observed.machine_of(row.index) == step.machine}
        case ("mhsm-fabric", "drain" | "replace", node, *_) | ("mhsm", "kill", node, "--what", "agent"):
            return {int(node)}
        case ("mhsm-fabric", "rollback"):
            versions = observed.files.firmware.versions
            return {node for node, version in versions.items() if version == max(versions.values())}
    return set()
