"""Turns observations into ranked findings. Does no I/O.

Each check reports its findings without regard to the others. Four rules then apply to all of them:

- While a fault is held, the step is to release it, and not to repair its symptoms. While the controller
  repairs a node, the step is to wait. Only an unlock remains, because a locked pool can end neither.
- No step discards data while a paused process, a silent machine or a closed port may hide newer data.
- A step that would lock the pool, or cancel work in progress, needs a person.
- If clients or the redundancy are affected, and no check knows a remedy, the step is to wait.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from hsm_pool.client.command_lines import words
from hsm_pool.common.network.probes import ConnectionFault
from hsm_pool.status import decisions
from hsm_pool.status.checks import auto_heal, content, disks, histories, holds, nodes, partitions, regions
from hsm_pool.status.findings import Code, Effect, Finding, Manual, Step, steps_of
from hsm_pool.status.observations import Observations

_CHECKS: Final = (
    *nodes.CHECKS,
    *histories.CHECKS,
    *disks.CHECKS,
    *partitions.CHECKS,
    *auto_heal.CHECKS,
    *content.CHECKS,
)
_MAY_HIDE_DATA: Final = frozenset({Code.PROCESS_PAUSED, Code.PARTITION_UNREACHABLE, Code.PORT_UNREACHABLE})
_WAIT: Final = (
    Step(words("mhsm status --watch"), "to see whether the pool recovers by itself:", manual=Manual.WAIT),
    Step(words("mhsm help trouble"), manual=Manual.REVIEW),
)
_EXPECTED_STATES: Final = frozenset({"PROVISIONED", "LOCKED", "STOPPED"})
"""The pool waits for its officers, or is a region that was stopped on purpose."""
_SETUP_FAULTS: Final = frozenset(
    fault.name
    for fault in (
        ConnectionFault.LOOKUP_FAILED,
        ConnectionFault.NO_IPV4_ADDRESS,
        ConnectionFault.WRONG_NAME,
        ConnectionFault.UNTRUSTED,
        ConnectionFault.TLS_FAILED,
    )
)
"""With these, the pool may still serve other clients."""


@dataclass(frozen=True, slots=True)
class Outage:
    message: str
    permanent: bool
    """Whether only a recovery in a new pool helps."""
    latest_patch: str


def diagnose(observed: Observations) -> list[Finding]:
    findings = list(regions.check(observed.regions, observed.node_effect))
    if "STOPPED" not in observed.states:
        findings += [finding for check in _CHECKS for finding in check(observed)]
        findings = disks.with_unexplained_failures(observed, findings)
    if overriding := [*holds.check(observed), *auto_heal.in_progress(observed)]:
        findings = overriding + [
            each if each.code is Code.LOCKED else replace(each, steps=()) for each in findings
        ]
    findings = sorted((decisions.mark(observed, finding) for finding in findings), key=_rank)
    if any(finding.code in _MAY_HIDE_DATA for finding in findings):
        findings = [_without_loss(finding) for finding in findings]
    pressing = [finding for finding in findings if finding.effect is not Effect.NONE]
    if pressing and not steps_of(pressing):
        findings[0] = replace(findings[0], steps=_WAIT)
    return findings


def find_outage(observed: Observations, findings: Sequence[Finding]) -> Outage | None:
    """Return None if a partition can serve, or if the pool only waits for its officers."""
    permanent = any(finding.code is Code.POOL_LOST for finding in findings)
    is_expected = "SERVING" not in observed.states and observed.states & _EXPECTED_STATES
    if observed.serving or (is_expected and not permanent):
        return None
    firmware = observed.files.firmware
    message = firmware.with_patch("no partition can serve")
    is_silent = not any(row.responds for row in observed.rows)
    if is_silent and not permanent and any(row.cause in _SETUP_FAULTS for row in observed.rows):
        message = "no partition can be reached from here"
    return Outage(message, permanent, firmware.latest_patch)


def _rank(finding: Finding) -> tuple[bool, int]:
    return finding.effect is Effect.NONE, list(Code).index(finding.code)


def _without_loss(finding: Finding) -> Finding:
    return replace(finding, steps=tuple(step for step in finding.steps if not step.discards_data))
