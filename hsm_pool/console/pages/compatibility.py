"""The page that lists requests which the simulator accepted but real Azure would have rejected."""

from __future__ import annotations

from typing import Final

from starlette.responses import Response

from hsm_pool.cli.common.exit_codes import UNREACHABLE, fail
from hsm_pool.client import region_findings
from hsm_pool.client.azure.compat_summary import no_response_from
from hsm_pool.common.azure.compat_rules import service_of
from hsm_pool.console.clients import ADMINISTRATOR
from hsm_pool.console.forms import Action, Done, Form, Values
from hsm_pool.console.objects import time_of
from hsm_pool.console.visit import Page, Visit

_PATH: Final = "/compatibility"
_FINDINGS_SHOWN: Final = 200


def _show(visit: Visit) -> Response:
    visit.title, visit.section = "Azure compatibility", "compatibility"
    report = region_findings.read(visit.pool(ADMINISTRATOR), connect=visit.clients.connect_to)
    findings = [(finding, time_of(finding, "last_time")) for finding in report.findings[:_FINDINGS_SHOWN]]
    return visit.render("compatibility.html", report=report, findings=findings, service_of=service_of)


def _clear(visit: Visit) -> Form:
    visit.section = "compatibility"

    def run(_: Values) -> Done:
        if missing := region_findings.clear(visit.pool(ADMINISTRATOR), visit.clients.connect_to):
            fail(f"some findings may remain: {no_response_from(missing)}", "mhsm status", UNREACHABLE)
        return Done("Cleared the findings.")

    description = "A finding returns when a program makes the same mistake again."
    words = ["mhsm", "compat", "clear"]
    return Form("Clear the findings", "Clear", words, run, _PATH, description, destructive=True)


PAGES: Final[dict[str, Page]] = {_PATH: _show}
ACTIONS: Final[dict[str, Action]] = {"compat/clear": _clear}
