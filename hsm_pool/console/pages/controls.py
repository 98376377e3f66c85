"""The page for the clock, the injected faults and the reset of a pool that was created with --testing."""

from __future__ import annotations

from datetime import UTC
from typing import Any, Final

from starlette.responses import Response

from hsm_pool.cli.testing.fault_commands import describe_effect
from hsm_pool.common import durations
from hsm_pool.console.clients import ADMINISTRATOR
from hsm_pool.console.forms import Action, Done, Field, Form, Values, lines
from hsm_pool.console.visit import Page, Visit, valid_number
from hsm_pool.errors import InvalidField, NotTestingPool

_PATH: Final = "/controls"
_NUMBER_MAX: Final = 2**32 - 1
_EFFECTS: Final[dict[str, tuple[str, dict[str, Any]]]] = {
    **{
        f"Status {code}": (f"--status {code}", {"status": code})
        for code in (401, 403, 429, 500, 502, 503, 504)
    },
    **{
        f"Connection reset {when} the commit": (f"--connection-reset {when}", {"connection_reset": when})
        for when in ("before", "after")
    },
    "Only latency": ("", {}),
}
"""For each choice of fault effect, the options of ``mhsm fault add`` and the arguments of ``add_fault``."""


def _show(visit: Visit) -> Response:
    visit.title, visit.section = "Test controls", "controls"
    pool = visit.pool(ADMINISTRATOR)
    try:
        clock = pool.get_clock()
    except NotTestingPool:
        return visit.render("controls.html", now=None)
    return visit.render(
        "controls.html",
        now=clock.now.ToDatetime(UTC),
        offset=durations.format_ms(1000 * clock.offset_seconds) if clock.offset_seconds else "",
        faults=[(fault, describe_effect(fault)) for fault in pool.list_faults()],
    )


def _advance(visit: Visit) -> Form:
    visit.section = "controls"

    def run(values: Values) -> Done:
        visit.pool(ADMINISTRATOR).advance_clock(values["duration"])
        return Done(f"Advanced the clock by {values['duration']}.")

    duration = Field("duration", "Duration", "", required=True, default="31d", help="Such as 12h, 31d or 1y.")
    description = "Objects expire, rotate, renew and are purged as they become due. The clock cannot go back."
    words = ["mhsm", "clock", "advance"]
    return Form("Advance the clock", "Advance", words, run, _PATH, description, [duration], destructive=True)


def _add_fault(visit: Visit) -> Form:
    visit.section = "controls"

    def run(values: Values) -> Done:
        try:
            rate = float(values["rate"]) if values["rate"] else None
        except ValueError:
            raise InvalidField("rate must be a number above 0 and at most 1", field="rate") from None
        fault = visit.pool(ADMINISTRATOR).add_fault(
            latency=values["latency"] or None,
            count=valid_number(values["count"], "count", _NUMBER_MAX) if values["count"] else None,
            rate=rate,
            operations=lines(values["operations"]),
            vault=values["vault"],
            **_EFFECTS[values["effect"]][1],
        )
        return Done(f"Added fault {fault.id}: {describe_effect(fault)}.")

    fields = [
        Field("effect", "Effect", choices={label: options for label, (options, _) in _EFFECTS.items()}),
        Field("latency", "Latency", "--latency", help="Such as 250ms or 2s."),
        Field("count", "Count", "--count", "number", default="2", help="Empty: until the fault is removed."),
        Field("rate", "Rate", "--rate", help="The share of matching requests, such as 0.1."),
        Field(
            "operations", "Operations", "--operation", "lines", help="One on each line, such as SecretGet."
        ),
        Field("vault", "Vault", "--vault"),
    ]
    description = "The fault affects programs and mhsm commands, but not the console."
    return Form("Add a fault", "Add", ["mhsm", "fault", "add"], run, _PATH, description, fields)


def _remove_fault(visit: Visit) -> Form:
    visit.section = "controls"
    fault_id = visit.number("id", 2**63)

    def run(_: Values) -> Done:
        removed = visit.pool(ADMINISTRATOR).clear_faults(fault_id)
        return Done(f"Removed fault {fault_id}." if removed else f"There is no fault {fault_id}.")

    words = ["mhsm", "fault", "clear", str(fault_id)]
    return Form(f"Remove fault {fault_id}", "Remove", words, run, _PATH, "Later requests no longer get it.")


def _reset(visit: Visit) -> Form:
    visit.section = "controls"

    def run(_: Values) -> Done:
        visit.pool(ADMINISTRATOR).reset()
        return Done("Reset the pool to its seeded state.")

    return Form(
        "Reset the pool",
        "Reset",
        ["mhsm", "reset", "--yes"],
        run,
        _PATH,
        "Vaults, objects and role assignments that no seed file declares are destroyed, even if they have "
        "purge protection. The clock, the faults, and Resource Manager's locks, identities and recorded "
        "resources are also reset. This cannot be undone.",
        destructive=True,
        typed_confirmation="reset",
    )


PAGES: Final[dict[str, Page]] = {_PATH: _show}
ACTIONS: Final[dict[str, Action]] = {
    "clock/advance": _advance,
    "fault/add": _add_fault,
    "fault/remove": _remove_fault,
    "reset": _reset,
}
