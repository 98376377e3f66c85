"""``mhsm-fabric``: run the fabric controller, inspect the pool and request maintenance.

Results go to standard output and diagnostics to standard error. The exit code is 0 on success, 1 if the
request was rejected, failed or halted, 2 for a usage error, 5 if a partition is unreachable (so a command's
outcome is unknown), and 130 if the command was interrupted.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from fabric_controller import goal_commands, operator_commands
from fabric_controller.console import (
    EXIT_FAILED,
    EXIT_INTERRUPTED,
    EXIT_UNREACHABLE,
    HUNG,
    echo,
    escape,
    fail,
    fail_on_damaged_journal,
    open_client,
    open_journal,
    poll,
    show_error,
    suggest,
    try_open_journal,
    with_settings,
)
from fabric_controller.journal import Journal, JournalDamaged, JournalLocked
from fabric_controller.work import Work

if TYPE_CHECKING:
    from fabric_controller.observe import PoolSnapshot
    from fabric_controller.settings import FabricSettings

WATCH_SECONDS: Final = 1.0

WIDTH_OF_NO_TERMINAL: Final = 200
"""Output width when standard output is not a terminal, large enough that no cell is truncated."""


def _show_version(context: click.Context, _: click.Parameter, wanted: bool) -> None:
    """Print the version of the distribution that installed the controller, which may not import hsm_pool."""
    if not wanted:
        return
    from importlib import metadata

    try:
        version = metadata.version("mhsm-fabric-controller")
    except metadata.PackageNotFoundError:
        version = metadata.version("mhsm-pool-simulator")
    echo(f"mhsm-fabric, version {version}")
    context.exit()


@click.group(
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog="Exit codes: 0 success, 1 rejected, failed or halted, 2 usage error, 5 unreachable, 130 "
    "interrupted. After exit code 5, the outcome of a command is unknown.",
)
@click.option(
    "--version", is_flag=True, expose_value=False, callback=_show_version, help="Show the version and exit."
)
def cli() -> None:
    """Run and operate the fabric controller, which keeps a Managed HSM pool's partitions running.

    The controller has no access to the pool's keys.
    """


for command in (*operator_commands.COMMANDS, *goal_commands.COMMANDS):
    cli.add_command(command)


@cli.command()
@with_settings
def serve(settings: FabricSettings) -> None:
    """Run the controller until it receives SIGTERM. It writes its log to standard error as JSON lines."""
    from fabric_controller import controller

    try:
        controller.serve(settings)
    except controller.AlreadyRunningError:
        fail("another controller is already running with this data directory", "mhsm-fabric status")
    except JournalDamaged as error:
        fail_on_damaged_journal(settings, error)
    except OSError as error:
        fail(f"{error.filename}: {error.strerror}", "check the paths in the settings file")


def _render(document: dict[str, Any], snapshot: PoolSnapshot, work: Work, now_ms: int) -> None:
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    from fabric_controller.report import condition_cell, state_cell, work_line

    count = len(snapshot.partitions)
    title = Text(f"pool {document['pool_id']}: {snapshot.serving_count} of {count} serving")
    table = Table(title=title, title_justify="left")
    for heading in ("partition", "state", "serving", "firmware", "applied", "start", "node"):
        table.add_column(heading, no_wrap=True)
    for view in snapshot.partitions:
        cells = ("-",) * 4
        if view.status is not None and view.responding:
            firmware = str(view.status.firmware_version or "installed")
            if view.status.firmware_confirmed is False:
                firmware += " (unconfirmed)"
            cells = (
                "yes" if view.serving else "no",
                firmware,
                str(view.status.applied_sequence),
                str(view.status.incarnation),
            )
        condition = condition_cell(snapshot.condition(view.index))
        table.add_row(str(view.index), state_cell(view, snapshot, work), *cells, condition)
    Console(width=None if sys.stdout.isatty() else WIDTH_OF_NO_TERMINAL).print(table)
    for view in snapshot.partitions:
        if view.failure is not None:
            echo(f"partition {view.index}: no response ({view.failure.code})")
    if snapshot.housekeeper is not None:
        echo(f"housekeeping: partition {snapshot.housekeeper}")
    controller = document["controller"]
    if controller is not None:
        measures = ", ".join(controller["hardening"]).replace("_", " ") or "nothing"
        if controller["alive"]:
            echo(f"controller: user {controller['user_id']}, hardened with {measures}")
        else:
            echo(f"controller: not running or hung (last seen {controller['last_seen']})")
    if document["auto_heal"]:
        echo(f"automatic healing: {document['auto_heal']['reason']}")
    line = work_line(snapshot, work, now_ms)
    if line:
        echo(line)


@cli.command()
@click.option("--watch", is_flag=True, help="Refresh every second until interrupted.")
@click.option("--json", "as_json", is_flag=True, help="Print one line of JSON per refresh.")
@with_settings
def status(settings: FabricSettings, *, watch: bool, as_json: bool) -> None:
    """Show the status of each partition, and any restart, patch or replacement in progress.

    The exit code is 5 if no partition responds. A partition that responds but is not serving does not count
    as an error. If the controller's journal file is damaged, the partitions are still shown, and the exit
    code is 1.
    """
    from fabric_controller.controller import running_controller, status_document
    from fabric_controller.observe import initial_snapshot
    from fabric_controller.report import auto_heal_document, damaged_document, suggestions, work_document

    snapshot = initial_snapshot(settings.indexes)
    work = Work()
    found = try_open_journal(settings)
    journal = found if isinstance(found, Journal) else None
    with (
        open_client(settings) as client,
        contextlib.closing(journal) if journal else contextlib.nullcontext(),
    ):
        try:
            while True:
                snapshot = poll(settings, client, snapshot)
                now_ms = time.time_ns() // 1_000_000
                work = journal.refresh() if journal else work
                work_status = (
                    work_document(snapshot, work, now_ms) if journal else damaged_document(str(found))
                )
                document = status_document(settings.pool_id, snapshot, work_status)
                document["controller"] = running_controller(Path(settings.data_directory))
                document["auto_heal"] = None
                if journal is not None and settings.auto_heals():
                    is_alive = bool(document["controller"] and document["controller"]["alive"])
                    document["auto_heal"] = auto_heal_document(snapshot, work, controller_is_alive=is_alive)
                if as_json:
                    click.echo(json.dumps(document))
                else:
                    _render(document, snapshot, work, now_ms)
                if not watch:
                    break
                time.sleep(WATCH_SECONDS)
        except KeyboardInterrupt:
            # Ctrl-C is the normal way to end --watch, so it is not a failure.
            if not watch:
                raise
    if snapshot.responding_count == 0:
        fail("no partition responds", "mhsm up\nmhsm-fabric status", EXIT_UNREACHABLE)
    if not isinstance(found, Journal):
        fail_on_damaged_journal(settings, found)
    lines = suggestions(snapshot, work)
    if document["controller"] is None or not document["controller"]["alive"]:
        lines = [
            "restarts, patches and replacements make no progress until the controller runs",
            "mhsm up",
            HUNG,
            *lines,
        ]
    if lines and not watch and not as_json:
        suggest("\n".join(lines))


@cli.command()
@click.option("--json", "as_json", is_flag=True, help="Print one line of JSON per entry.")
@with_settings
def history(settings: FabricSettings, *, as_json: bool) -> None:
    """Print the controller's journal, oldest entry first.

    The journal lists each requested restart, patch and replacement, and each command that was sent to a
    partition, with its result.
    """
    with open_journal(settings) as journal:
        for entry in journal.history():
            if as_json:
                click.echo(json.dumps(entry))
                continue
            at = datetime.fromtimestamp(entry["time_ms"] / 1000, UTC).isoformat(timespec="milliseconds")
            rest = "  ".join(f"{k}={v}" for k, v in entry.items() if k not in {"time_ms", "kind"})
            echo(f"{at}  {entry['kind']:<10}  {rest}".rstrip())


def _discard_unwritable_output() -> None:
    """Keep Python from retrying a failed write at exit, which would change the exit code to 120."""
    try:
        if sys.stdout:
            sys.stdout.flush()
    except OSError:
        with contextlib.suppress(OSError):
            sys.stdout.close()


def main() -> None:
    # Otherwise gRPC's C core prints peer-supplied text (certificates, addresses) to standard error.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    try:
        cli.main(prog_name="mhsm-fabric", standalone_mode=False)
    except click.exceptions.Exit as finished:
        sys.exit(finished.exit_code)
    except click.Abort:
        show_error("interrupted", "", EXIT_INTERRUPTED, definite=False)
        sys.exit(EXIT_INTERRUPTED)
    except click.ClickException as error:
        if "--json" not in sys.argv[1:]:
            # Click reports a group without arguments as an error whose message is the help page.
            if not isinstance(error, getattr(click.exceptions, "NoArgsIsHelpError", ())):
                error.message = escape(error.message)  # type: ignore[misc]
            error.show()
        else:
            show_error(error.format_message(), "", error.exit_code)
        sys.exit(error.exit_code)
    except BrokenPipeError:
        sys.exit(EXIT_FAILED)  # the reader closed the pipe
    except JournalLocked:
        fail("the journal is locked by a process that is hung", HUNG, EXIT_UNREACHABLE)
    except JournalDamaged as error:  # while the command ran
        fail(str(error), error.hint)
    except OSError as error:
        if error.filename:
            fail(f"{error.filename}: {error.strerror}", "check that file and its directory")
        _discard_unwritable_output()
        fail(error.strerror or str(error), "check the destination of standard output", definite=False)
