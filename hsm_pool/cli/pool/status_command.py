"""mhsm status: show the state of each partition in a table, followed by any problems."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, NoReturn

import click
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.measure import Measurement
from rich.table import Table
from rich.text import Text

from hsm_pool import __version__
from hsm_pool.cli.backup import restore_progress
from hsm_pool.cli.common.failures import REPLACE_BACKUP_KEY
from hsm_pool.cli.common.options import data_directory_option, json_option
from hsm_pool.cli.common.output import format_count
from hsm_pool.cli.common.runner import failure_of
from hsm_pool.cli.common.suggestions import print_next_steps, with_pool_options
from hsm_pool.cli.common.terminal import echo, escape
from hsm_pool.cli.pool import (
    damaged_files,
    diagnosis,
    hardening_status,
    newest_data,
    outage,
    redundancy,
    start_failures,
    strict_options,
)
from hsm_pool.status.partitions import (
    PartitionStatus,
    read_regions,
    read_status_rows,
    ready_for_queries,
    serving_indexes,
)
from hsm_pool.cli.security_domain import ceremony_progress
from hsm_pool.cli.testing import region_commands
from hsm_pool.client import data_directory
from hsm_pool.client.connection import Connection, NoConnection, load_connection, load_running
from hsm_pool.client.pool import Pool
from hsm_pool.common import durations, etcd_versions
from hsm_pool.common.fault_cause import FaultCause
from hsm_pool.identity import issuer_key_cache
from hsm_pool.node.files import damage
from hsm_pool.node.supervision import process_facts
from mhsm.backup.v1 import backup_pb2
from mhsm.security_domain.v1 import security_domain_pb2

_REFRESH_SECONDS = 0.5
_WATCH_SECONDS = 1.0
"""The interval of --watch if the output is not a terminal, or is JSON."""
_PIPE_WIDTH = 200
_WIDTH_MAX = 1000
"""A console width that is large enough for any line."""
_EXPIRY_WARNING = timedelta(days=180)
"""How long before the certificates expire a warning is shown."""
COLUMNS = (
    ("partition", "index"),
    ("state", "state"),
    ("lease ms", "lease_remaining_ms"),
    ("sequence", "applied_sequence"),
    ("head", "head"),
    ("starts", "incarnation"),
    ("keys from", "recovery_path"),
    ("sealing", "sealing"),
    ("secrets in", "secret_memory"),
    ("etcd", "store_version"),
    ("agent, partition, store", "process_ids"),
)
"""Each table column's title, and the JSON field that it shows."""


@click.command()
@click.option(
    "--watch", is_flag=True, help="Refresh until interrupted. With --json, print one object per line."
)
@click.option("--verbose", is_flag=True, help="Also show how the processes are hardened, and their users.")
@data_directory_option
@json_option
@click.pass_context
def status(context: click.Context, watch: bool, verbose: bool, data_dir: Path, as_json: bool) -> None:
    """Show the state of each partition.

    The exit code is 0 if at least two partitions are serving, 3 if the pool is locked or not activated, and 5
    if fewer than two are serving for another reason. With two regions, only the one in --data-dir counts.
    """
    try:
        connection = load_running(data_dir)
    except NoConnection as error:
        raise failure_of(error) from None
    with Pool(connection, connection.observer) as pool:
        if watch and not as_json:
            _watch(pool, connection, data_dir)
        while True:
            rows = read_status_rows(pool, connection)
            health = redundancy.check(pool, connection, rows)
            found = {}
            restore = None
            if not connection.is_machine_directory:  # one machine of three may only query the status
                found = ceremony_progress.active_ceremonies(pool, ready_for_queries(rows))
                responded = [
                    index for index in serving_indexes(rows) if not isinstance(found.get(index), str)
                ]
                if responded:
                    restore = restore_progress.active_restore(pool, responded[0])
            diagnosis.annotate_activation(rows, found.values())
            ceremonies = {
                index: ceremony for index, ceremony in found.items() if not isinstance(ceremony, str)
            }
            regions = read_regions(connection)
            if as_json:
                document = _document(connection, rows, ceremonies) | health.to_document()
                if regions.regions:
                    document |= asdict(regions)
                document["restore"] = restore_progress.to_document(restore) if restore else None
                click.echo(json.dumps(document))
            if not watch:
                break
            time.sleep(_WATCH_SECONDS)
            connection = _reload(connection, data_dir)
    code = diagnosis.exit_code(rows)
    if not as_json:
        if rows[0].state != "STOPPED":
            _show(connection, rows, health, ceremonies, verbose=verbose)
            is_silent = not any(row.responds for row in rows)
            _show_pool_activity(
                connection, restore, may_be_starting=is_silent and not diagnosis.resume_commands(rows)
            )
        for line in region_commands.status_lines(regions):
            echo(line)
        region_steps = region_commands.next_steps(regions)
        steps = [*diagnosis.next_steps(rows, ceremonies), *diagnosis.firmware_steps(connection, rows)]
        if code and not (steps or region_steps or restore):
            steps = [diagnosis.fallback_steps(rows)]
        if health.problems and not steps:
            steps = ["mhsm help trouble"]
        steps += outage.unreadable_version_steps(rows, Path(connection.data_directory))
        steps += [REPLACE_BACKUP_KEY for row in rows if row.cause == FaultCause.WRONG_BACKUP_KEY]
        steps = [region_steps, *_report_outage(connection, rows, steps)]
        lines = _addressed(connection, "\n".join(steps))
        print_next_steps("\n".join(dict.fromkeys(lines)))  # several problems can have the same remedy
    context.exit(code)


def _addressed(connection: Connection, steps: str) -> Iterator[str]:
    """Yield the steps with this command's options. The controller needs the first machine's directory."""
    if connection.partitions[0].is_here:
        yield from with_pool_options(steps).split("\n")
        return
    for line in steps.split("\n"):
        if line.startswith("mhsm-fabric "):
            yield "run the controller's commands on the first machine, with its data directory"
            yield line
        else:
            yield with_pool_options(line)


def _report_outage(connection: Connection, rows: list[PartitionStatus], steps: list[str]) -> list[str]:
    """Say so if the pool is lost or cannot serve. Return the ``steps`` that can work, and the way back."""
    lost = start_failures.explain_lost_pool(connection)
    if lost:
        echo(lost)
    found = outage.find(rows, Path(connection.data_directory))
    if found is None:
        return [*steps, start_failures.RECOVER] if lost else steps
    if not found.permanent and diagnosis.may_serve_other_clients(rows):
        echo("no partition can be reached from here")
        return ["check the names, addresses and data directory\nmhsm help trouble"]
    echo(found.message)
    if newest_data.next_steps(rows):
        return steps
    if found.permanent:
        return [found.next_steps]
    return [*steps, found.next_steps]


def _reload(connection: Connection, data_dir: Path) -> Connection:
    """Reread the connection file for restarted processes' IDs. A stopped or starting pool has none."""
    with suppress(NoConnection):
        return load_connection(data_dir)
    return connection


def _watch(pool: Pool, connection: Connection, data_dir: Path) -> NoReturn:
    """Until interrupted, redraw the table on a terminal, or else print it repeatedly."""
    console = _console()

    def view() -> RenderableType:
        current = _reload(connection, data_dir)
        rows = read_status_rows(pool, current)
        lines = [
            *redundancy.check(pool, current, rows).lines(),
            *region_commands.status_lines(read_regions(current)),
        ]
        return Group(table(rows, console), *map(Text, map(escape, lines)))

    if not sys.stdout.isatty():
        while True:
            console.print(view())
            echo()
            time.sleep(_WATCH_SECONDS)
    with Live(console=console, refresh_per_second=4) as live:
        while True:
            live.update(view())
            time.sleep(_REFRESH_SECONDS)


def _console() -> Console:
    return Console(width=None if sys.stdout.isatty() else _PIPE_WIDTH)


def _document(
    connection: Connection, rows: list[PartitionStatus], ceremonies: dict[int, security_domain_pb2.Ceremony]
) -> dict[str, Any]:
    from hsm_pool.cli.security_domain.attempts import to_document  # slow: it imports the evidence verifier

    keys = issuer_key_cache.status(Path(connection.data_directory))
    failure = outage.find(rows, Path(connection.data_directory))
    problems = {
        "outage": asdict(failure) | {"next": ["mhsm help recovery"]} if failure else None,
        "firmware_problems": outage.firmware_problems(Path(connection.data_directory)),
        "disabled_hardening": connection.disabled_hardening,
        "cloud_failures": start_failures.cloud_failures(connection, diagnosis.FAILURES_SHOWN),
        "damaged_files": damaged_files.to_documents(
            damage.find_in_all_pools(Path(connection.data_directory))
        ),
    }
    return {
        "pool_id": connection.pool_id,
        "version": data_directory.last_version(Path(connection.data_directory)),
        "attended": connection.attended,
        "strict_rules": _strict_rules(rows),
        "testing": any(row.testing for row in rows),
        "partitions": [asdict(row) for row in rows],
        "ceremonies": [
            {"partition": index, **to_document(ceremony)} for index, ceremony in ceremonies.items()
        ],
        "fabric_controller": hardening_status.controller_document(connection),
        "users": process_facts.inspect_users(connection),
        **({"issuer_keys": keys} if keys else {}),
        **{name: found for name, found in problems.items() if found},
    }


def _show(
    connection: Connection,
    rows: list[PartitionStatus],
    health: redundancy.Redundancy,
    ceremonies: dict[int, security_domain_pb2.Ceremony],
    *,
    verbose: bool,
) -> None:
    console = _console()
    console.print(table(rows, console))
    for row in rows:
        for line in diagnosis.partition_lines(row):
            echo(f"partition {row.index}: {line}")
    cloud_failures = start_failures.cloud_failures(connection, diagnosis.FAILURES_SHOWN)
    for line in (
        *diagnosis.clock_lines(connection, rows),
        *diagnosis.outage_lines(rows),
        *_machines(connection),
        *health.lines(),
        *cloud_failures.values(),
    ):
        echo(line)
    directory = Path(connection.data_directory)
    for line in outage.firmware_problems(directory):
        echo(line)
    _show_unreadable_versions(rows)
    damaged_files.show(directory, damage.find_in_all_pools(directory))
    if connection.disabled_hardening:
        echo(f"disabled hardening: {', '.join(connection.disabled_hardening)}")
    if reason := hardening_status.why_no_landlock(connection, rows):
        echo(f"no landlock: {reason}")
    if verbose:
        echo(*hardening_status.hardening_lines(rows), *hardening_status.isolation_lines(connection))
    silent = hardening_status.controller_silent_seconds(connection)
    if silent is not None and silent > redundancy.CONTROLLER_SILENT_SECONDS_MAX:
        echo(f"fabric controller: no status for {silent} s: it is stopped or hung")
    for line in (
        *store_lines(rows),
        *version_lines(Path(connection.data_directory)),
        *_testing_lines(rows),
        *strict_options.status_lines(_strict_rules(rows)),
    ):
        echo(line)
    if keys := issuer_key_cache.status(Path(connection.data_directory)):
        echo(issuer_key_cache.describe(keys))
    if warning := expiry_warning(Path(connection.client_ca_file)):
        echo(warning)
        print_next_steps(f"mhsm backup create --output DIRECTORY\n{start_failures.RECOVER}")
    elif warning := server_expiry_warning(Path(connection.data_directory)):
        echo(warning)
        print_next_steps("mhsm down\nmhsm up")
    for index, ceremony in ceremonies.items():
        echo(f"partition {index}: ceremony in progress: {ceremony_progress.progress(ceremony)}")


def _show_unreadable_versions(rows: list[PartitionStatus]) -> None:
    reporting = [row for row in rows if row.unreadable_versions]
    if not reporting:
        return
    count = format_count(max(row.unreadable_versions or 0 for row in reporting), "unreadable version")
    where = f"partition {reporting[0].index}: " if len(reporting) == 1 else ""
    echo(
        f"{where}at least {count} of a key, secret or certificate, probably because of faulty firmware; "
        "a full backup names them"
    )


def _strict_rules(rows: list[PartitionStatus]) -> list[str]:
    return list(dict.fromkeys(name for row in rows for name in row.strict_rules or ()))


def _testing_lines(rows: list[PartitionStatus]) -> Iterator[str]:
    if not any(row.testing for row in rows):
        return
    newest = max(rows, key=lambda row: row.applied_sequence or 0)
    line = "testing pool: administrators can use the test controls"
    if offset_seconds := newest.clock_offset_seconds:
        line += f"; the clock is {durations.format_ms(1000 * offset_seconds)} ahead"
    if newest.active_faults:
        line += f"; active faults: {newest.active_faults}"
    yield line


def _show_pool_activity(
    connection: Connection, restore: backup_pb2.Restore | None, *, may_be_starting: bool
) -> None:
    """If the pool is not serving because it is being restored or is still starting, print that reason."""
    if restore:
        echo(restore_progress.status_line(restore))
        print_next_steps(with_pool_options(restore_progress.next_steps(restore)))
    if may_be_starting and (line := process_facts.startup_message(connection)):
        echo(line)


def _machines(connection: Connection) -> Iterator[str]:
    for entry in connection.partitions:
        if not entry.is_here:
            yield f"partition {entry.index}: on {entry.endpoint.rpartition(':')[0]}"


def store_lines(rows: list[PartitionStatus]) -> Iterator[str]:
    for version in sorted({row.store_version for row in rows if row.store_version}):
        yield etcd_versions.describe(version)


def version_lines(directory: Path) -> Iterator[str]:
    if version := data_directory.last_version(directory):
        this = "" if version == __version__ else f" (this command is mhsm {__version__})"
        yield f"version: mhsm {version}{this}"


def expiry_warning(ca_file: Path) -> str:
    """Return a warning if the pool's certificates expire soon, and otherwise "".

    The certificates cannot be renewed, because most of the issuing CAs' private keys are deleted once the
    pool has been created. The warning matters mainly for pools created by older versions of mhsm, whose
    certificates last only 825 days.
    """
    if ends := _near_expiry(ca_file):
        return f"the pool's certificates expire on {ends} and cannot be renewed: it then stops serving"
    return ""


def server_expiry_warning(directory: Path) -> str:
    """Return a warning if a partition's server certificate expires soon, and otherwise "".

    The certificates for Azure's host names are issued at every start, so they never expire before these.
    """
    for file in sorted(directory.glob("nodes/?/pki/client.crt")):
        if ends := _near_expiry(file):
            return f"the pool's server certificates expire on {ends}: restart the pool to renew them"
    return ""


def _near_expiry(file: Path) -> str:
    """Return a certificate's expiry date if that is near or past, and otherwise ""."""
    from cryptography import x509

    try:
        ends = x509.load_pem_x509_certificate(file.read_bytes()).not_valid_after_utc
    except (OSError, ValueError):
        return ""
    if ends - datetime.now(UTC) > _EXPIRY_WARNING:
        return ""
    return f"{ends:%Y-%m-%d}"


def table(rows: list[PartitionStatus], console: Console) -> RenderableType:
    """Return the status table. It never wraps a cell, but drops columns from the right and says how many."""
    for count in range(len(COLUMNS), 0, -1):
        fitting = Table(box=None, pad_edge=False)
        for title, _ in COLUMNS[:count]:
            fitting.add_column(title, no_wrap=True)
        for row in rows:
            fitting.add_row(*(Text(escape(_cell(row, field))) for _, field in COLUMNS[:count]))
        unbounded = console.options.update(max_width=_WIDTH_MAX)
        if Measurement.get(console, unbounded, fitting).maximum <= console.width:
            break
    if count == len(COLUMNS):
        return fitting
    reported = f"{len(COLUMNS) - count} columns do not fit: mhsm status --json"
    return Group(fitting, Text(reported, no_wrap=True, overflow="ellipsis"))


def _cell(row: PartitionStatus, field: str) -> str:
    value = getattr(row, field)
    if field == "state":
        return str(value).lower()
    if field == "process_ids":
        return " ".join("-" if process_id is None else str(process_id) for process_id in value.values())
    return "-" if value is None else str(value)
