"""Reports what the controller's automatic healing is doing."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from hsm_pool.status.checks import repairs
from hsm_pool.status.findings import Code, Finding, Manual
from hsm_pool.status.observations import Observations


def in_progress(observed: Observations) -> Iterator[Finding]:
    if observed.health.auto_heal == "REPAIRING":
        step = replace(repairs.fabric(observed, "status --watch"), manual=Manual.WAIT)
        message = "the fabric controller is replacing a node"
        yield Finding(Code.REPAIR_IN_PROGRESS, message, observed.node_effect, None, (step,))


def halted(observed: Observations) -> Iterator[Finding]:
    if observed.health.auto_heal == "HALTED":
        steps = (
            repairs.fabric(observed, "status", "read why the repair has halted:"),
            repairs.fabric(observed, "resume", "remove the cause, and let the controller try again:"),
        )
        steps_for_person = tuple(replace(step, manual=Manual.REVIEW) for step in steps)
        message = "an automatic repair has halted"
        yield Finding(Code.REPAIR_HALTED, message, observed.node_effect, None, steps_for_person)


CHECKS: Final = (halted,)
