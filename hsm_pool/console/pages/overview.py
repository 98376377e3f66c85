"""The overview page: a diagram of the pool, a timeline, and actions for chaos testing and maintenance."""

from __future__ import annotations

import functools
import time
from collections.abc import Sequence
from typing import Final

from starlette.responses import Response

from hsm_pool.client.command_lines import Placeholder, for_pool, join
from hsm_pool.console import processes, timeline
from hsm_pool.console.clients import ADMINISTRATOR
from hsm_pool.console.forms import Action, Done, Field, Form, Values
from hsm_pool.console.visit import Page, Visit, valid_number
from hsm_pool.errors import NotActivated, PoolLocked
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.provisioning.pool_firmware import repository_of
from hsm_pool.partition.firmware.image import VERSION_MAX
from hsm_pool.status.findings import Code, effects_of, steps_of
from hsm_pool.status.partitions import read_status_rows

_EVENTS_SHOWN: Final = 7
_STATUS_SECONDS: Final = 3.0
_FOR_OFFICERS: Final = frozenset({Code.NOT_ACTIVATED, Code.CEREMONY_IN_PROGRESS})
"""The page of ceremonies shows these."""
_SIGNALS: Final = {
    "Kill": ("KILL", "Killed", "The process ends at once, and its node agent restarts it."),
    "Pause": ("STOP", "Paused", "The process stops responding until you resume it."),
    "Resume": ("CONT", "Resumed", "The process continues, and catches up with the others."),
}
"""For each button: the signal to send, the verb that reports the action, and a description of its effect."""


def overview(visit: Visit) -> Response:
    visit.title, visit.section = "Overview", "overview"
    samples, events = visit.console.monitor.watch()
    sample = samples[-1]
    if sample.problem:
        return visit.render("problem.html", sample.problem.status, problem=sample.problem)
    newest = sorted(events, key=lambda event: event.at)[::-1][:_EVENTS_SHOWN]
    findings = [finding for finding in sample.findings if finding.code not in _FOR_OFFICERS]
    states = [node.state for node in sample.nodes]
    if set(states) == {"locked"} and all(finding.code is Code.LOCKED for finding in findings):
        findings = []  # the first banner says so
    return visit.render(
        "overview.html",
        sample=sample,
        refresh_seconds=visit.console.monitor.interval_seconds,
        states=states,
        timeline=timeline.draw(samples, events),
        events=[(time.strftime("%H:%M:%S", time.gmtime(event.at)), event) for event in newest],
        findings=findings,
        has_ceremony=any(finding.code is Code.CEREMONY_IN_PROGRESS for finding in sample.findings),
        effects=effects_of(findings),
        steps=steps_of(findings),
        on_machine=lambda step: for_pool(join(step.command), Placeholder("DIRECTORY")),
    )


def _control(
    visit: Visit,
    title: str,
    button: str,
    words: Sequence[str],
    description: str,
    done: str,
    *,
    destructive: bool = False,
    rolls_out: bool = False,
    version: Field | None = None,
) -> Form:
    """Build a form that runs the command line ``words``, and adds the text ``done`` to the timeline.

    ``rolls_out`` is for work that the controller does later, whose progress the overview shows.
    """
    visit.section = "overview"
    visit.clients.require_administrator()

    def run(values: Values) -> Done:
        arguments = [str(valid_number(values["version"], "version", VERSION_MAX))] if version else []
        if rolls_out:
            _require_unlocked(visit)
        began = time.time()
        processes.run([*words, *arguments], visit.clients.data_directory)
        text = " ".join([done, *arguments])
        visit.console.monitor.note_action(text, began)
        return Done() if rolls_out else Done(f"{text}.")

    return Form(title, button, words, run, "/", description, [version] if version else [], destructive)


def _require_unlocked(visit: Visit) -> None:
    """Reject work that would wait for the officers, and then begin at a time when nobody expects it."""
    pool = visit.pool(ADMINISTRATOR, _STATUS_SECONDS)
    states = {row.state for row in read_status_rows(pool, pool.connection)}
    if states & {"SERVING", "DRAINED"}:
        return
    if "LOCKED" in states:
        raise PoolLocked("unlock it first, because a rolling restart needs partitions that serve")
    if "PROVISIONED" in states:
        raise NotActivated("activate it first, because a rolling restart needs partitions that serve")


def _signal(button: str, visit: Visit) -> Form:
    name, past, effect = _SIGNALS[button]
    index = visit.number("partition", PARTITIONS - 1)
    words = ["mhsm", "kill", str(index)]
    target = f"partition {index}"
    if visit.parameter("what") == "store":
        words += ["--what", "store"]
        target = f"etcd member {index}"
    if name != "KILL":
        words += ["--signal", name]
    if name != "CONT":
        effect += " Clients are served as long as one partition and two etcd members remain."
    return _control(
        visit, f"{button} {target}", button, words, effect, f"{past} {target}", destructive=name != "CONT"
    )


def _fail_over(visit: Visit) -> Form:
    return _control(
        visit,
        "Fail over",
        "Fail over",
        ["mhsm-fabric", "failover"],
        "The next partition takes over the scheduled tasks: key rotation, purges and compaction.",
        "Failed over",
    )


def _restart(visit: Visit, introduction: str = "") -> Form:
    return _control(
        visit,
        "Rolling restart",
        "Restart all",
        ["mhsm-fabric", "restart", "--all", "--no-wait"],
        f"{introduction}The controller drains, restarts and resumes one partition at a time.",
        "Requested a rolling restart",
        rolls_out=True,
        destructive=True,
    )


def _patch(visit: Visit) -> Form:
    if repository_of(visit.clients.data_directory) is None:
        return _restart(
            visit,
            "This pool cannot be patched until it has a firmware repository: run mhsm firmware release. "
            "A rolling restart takes the same steps without new firmware. ",
        )
    return _control(
        visit,
        "Patch the firmware",
        "Patch",
        ["mhsm-fabric", "patch", "--no-wait"],
        "Each partition in turn verifies the image, is drained, and restarts with it. "
        "A faulty image is rolled back on the first partition. A completed patch cannot be undone.",
        "Requested a patch to version",
        rolls_out=True,
        destructive=True,
        version=Field(
            "version", "Version", "", "number", required=True, help="A published firmware version."
        ),
    )


def _continue_work(visit: Visit) -> Form:
    description = "The controller continues the work that has halted."
    return _control(
        visit, "Continue the work", "Continue", ["mhsm-fabric", "resume"], description, "Continued the work"
    )


def _abandon_work(visit: Visit) -> Form:
    words = ["mhsm-fabric", "halt", "--abandon"]
    description = (
        "The controller cancels the restart or patch. Drained partitions stay drained until you resume them."
    )
    return _control(
        visit, "Abandon the work", "Abandon", words, description, "Abandoned the work", destructive=True
    )


def _undrain(visit: Visit) -> Form:
    index = visit.number("partition", PARTITIONS - 1)
    return _control(
        visit,
        f"Resume partition {index}",
        "Resume",
        ["mhsm-fabric", "resume", str(index)],
        "The drained partition returns to service.",
        f"Resumed partition {index}",
    )


PAGES: Final[dict[str, Page]] = {"/": overview}
ACTIONS: Final[dict[str, Action]] = {
    **{button.lower(): functools.partial(_signal, button) for button in _SIGNALS},
    "fail-over": _fail_over,
    "restart": _restart,
    "patch": _patch,
    "continue-work": _continue_work,
    "abandon-work": _abandon_work,
    "undrain": _undrain,
}
