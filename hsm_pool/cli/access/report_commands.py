"""The ``mhsm access report`` command, and the output that it shares with ``mhsm run --access-report``."""

from __future__ import annotations

from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Final

import click

from hsm_pool.cli.common.exit_codes import UNREACHABLE, Failure
from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.input_files import errors_for_file, read_value
from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.common.options import EXISTING_FILE, CommonOptions, as_administrator
from hsm_pool.cli.common.progress import progress_bars
from hsm_pool.cli.common.terminal import echo
from hsm_pool.cli.common.time_options import TIME, audit_time
from hsm_pool.client.connection import Connection
from hsm_pool.common import effects
from hsm_pool.tools.access_report import formats, sources
from hsm_pool.tools.access_report.report import (
    FILE_BYTES_MAX,
    Allowance,
    Report,
    allowance,
    check,
    update_hint,
)

_PROGRESS: Final = "audit records"


class Delivery:
    """Saves a report and compares it with an earlier one. Creating it validates both paths."""

    def __init__(self, output: Path | None, saved: Path | None) -> None:
        self._output, self._saved = output, saved
        self._allowed: Allowance = frozenset()
        refuse_existing(output)
        if saved:
            with errors_for_file(saved):
                self._allowed = allowance(read_value(saved, FILE_BYTES_MAX))

    def write(self, report: Report, form: str, *, exact: bool = False) -> None:
        """Write the report to the output file, or else to standard output."""
        lines = formats.render(report, form, exact=exact)
        if self._output:
            write_new(self._output, formats.to_bytes(lines))
        else:
            echo(*lines)
        if self._output or form != "text":
            for caveat in formats.caveats(report, form):
                echo(f"mhsm: {caveat}", err=True)

    def enforce(self, report: Report, exit_code: int = 1, output_option: str = "--output") -> None:
        """Fail the command unless the report is within the saved one."""
        if self._saved and (problems := check(report, self._allowed)):
            message = f"the access check against {self._saved} failed"
            advice = "mhsm help access-report"
            if not allowance(report) <= self._allowed:
                advice = f"{update_hint(self._saved, output_option)}\n{advice}"
            failure = Failure(message, advice, exit_code, reason="ACCESS_CHECK_FAILED")
            failure.details = tuple(f"  {problem}" for problem in problems)
            raise failure

    def after_run(self, connection: Connection, since_ms: int, run_id: str, code: int, *, show: bool) -> None:
        """Report on one ``mhsm run``. A failed check keeps the program's exit ``code`` unless that is 0."""
        with progress_bars(as_json=False) as progress:
            selection = sources.starting_at(since_ms, run_id)
            report = sources.create_after_run(connection, selection, partial(progress, _PROGRESS))
        if show:
            echo("mhsm: access report", *formats.render(report, "text"), err=True)
        if self._output:
            self.write(report, formats.format_of(self._output))
        self.enforce(report, code or 1, "--access-output")


@click.group("access", cls=LazyGroup)
def access_group() -> None:
    """Find the roles that a program needs."""


@access_group.command("report", short_help="Show the actions that principals used, and suggest roles.")
@click.option(
    "--from",
    "since",
    type=TIME,
    help="Start at this time (ISO 8601, UTC). By default, start at the last reset.",
)
@click.option("--until", type=TIME, help="Stop before this time (ISO 8601, UTC).")
@click.option(
    "--principal",
    "principals",
    metavar="NAME",
    multiple=True,
    help="Include only this name, object ID or client/NAME. Can be repeated.",
)
@click.option(
    "--format",
    "form",
    type=click.Choice(formats.FORMATS),
    help="By default text, or the format of the extension of --output: .json, .sh, .bicep or .yaml.",
)
@click.option("--exact", is_flag=True, help="In az commands and Bicep, use custom roles, not built-in ones.")
@click.option("--output", type=click.Path(dir_okay=False, path_type=Path), help="New file to write to.")
@click.option(
    "--check",
    "saved",
    type=EXISTING_FILE,
    help="Exit with code 1 if the report is incomplete, or needs more than this saved JSON report.",
)
@as_administrator
def report_command(
    common: CommonOptions,
    since: datetime | None,
    until: datetime | None,
    principals: tuple[str, ...],
    form: str | None,
    exact: bool,
    output: Path | None,
    saved: Path | None,
) -> None:
    """Show the actions that each principal used, the narrowest roles for them, and its peak rate.

    Requires the permission to read the audit log. If records are missing, the report is still written, and
    the exit code is 5. See mhsm help access-report.
    """
    if common.as_json and form not in {None, "json"}:
        raise click.UsageError(f"--json and --format {form} cannot be combined")
    form = "json" if common.as_json else form or formats.format_of(output or Path())
    if exact and form == "seed":
        raise click.UsageError("--exact cannot be used for a seed, which has only built-in roles")
    if since and until and until <= since:
        raise click.UsageError("--until must be later than --from")
    delivery = Delivery(output, saved)
    token = common.read_token()
    selection = sources.Selection(audit_time(since), audit_time(until), principals)
    with common.connect_to(common.data_dir) as pool, progress_bars(as_json=common.as_json) as progress:
        report = sources.create(
            pool, selection, partial(progress, _PROGRESS), client=common.client, token=token
        )
    delivery.write(report, form, exact=exact)
    delivery.enforce(report)
    if report["incomplete"]:
        effects.reset(has_changed=output is not None)  # Graph is read with POST, which counts as a change
        raise Failure(
            "the report is incomplete, so its roles may lack actions that a program needs",
            "mhsm status\nif the missing records are old, pass a later --from",
            UNREACHABLE,
        )
