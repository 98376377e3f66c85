"""The page that shows which roles each principal needs."""

from __future__ import annotations

from typing import Final

from starlette.responses import Response

from hsm_pool.console.clients import ADMINISTRATOR
from hsm_pool.console.forms import Action
from hsm_pool.console.visit import Page, Visit
from hsm_pool.errors import InvalidField
from hsm_pool.partition.audit.query import normalize_time
from hsm_pool.tools.access_report import formats, report, sources

_CALL_SECONDS: Final = 5.0
_SHOWN_MAX: Final = 50
"""The number of principals on the page, and of the resources and unused grants of each."""


def _show(visit: Visit) -> Response:
    visit.title, visit.section = "Access report", "access"
    given = {name: visit.parameter(name).strip() for name in ("principal", "from")}
    try:
        created, rejected = _create(visit, given["principal"], given["from"]), None
    except InvalidField as error:  # the page keeps the filters, so that the user can correct them
        created, rejected = report.empty(), visit.problem(error)
    options = [word for name, value in given.items() if value for word in (f"--{name}", value)]
    return visit.render(
        "access.html",
        rejected.status if rejected else 200,
        rejected=rejected,
        report=created,
        given=given,
        formats=formats,
        label=report.label,
        shown=_SHOWN_MAX,
        words=["mhsm", "access", "report", *options],
    )


def _create(visit: Visit, principal: str, since: str) -> report.Report:
    try:
        selection = sources.Selection(since and normalize_time(since), "", [principal] if principal else [])
    except ValueError:
        raise InvalidField("from must be ISO 8601 in UTC, such as 2026-01-31T12:00", field="from") from None
    clients = visit.clients
    token = clients.read_token()
    client = ADMINISTRATOR if token else clients.principal(ADMINISTRATOR).removeprefix("client/")
    pool = visit.pool(ADMINISTRATOR, _CALL_SECONDS)
    return sources.create(pool, selection, client=client, token=token, connect=clients.connect_to)


PAGES: Final[dict[str, Page]] = {"/access": _show}
ACTIONS: Final[dict[str, Action]] = {}
