"""mhsm status: show the state of each partition in a table, followed by any problems."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any, NoReturn

import click
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.measure import Measurement
from rich.table import Table
from rich.text import Text

from hsm_pool import __version__
from hsm_pool.cli.common.exit_codes import LOCKED, UNREACHABLE, fail
from hsm_pool.cli.common.options import data_directory_option, json_option
from hsm_pool.cli.common.runner import failure_of
from hsm_pool.cli.common.suggestions import with_pool_options
from hsm_pool.cli.common.terminal import echo, escape
from hsm_pool.cli.pool import advice, hardening_status
from hsm_pool.cli.pool.up import damaged_files
from hsm_pool.client.connection import Connection, NoConnection, load_connection, load_running
from hsm_pool.client.pool import Pool
from hsm_pool.common import durations, held_faults
from hsm_pool.common.azure.strictness import Strictness
from hsm_pool.common.health import etcd_versions
from hsm_pool.data_directory import pool_files
from hsm_pool.identity import issuer_key_cache, loopback_key_sets
from hsm_pool.node.process_control import process_facts
from hsm_pool.status import protection, restores
from hsm_pool.status.inspection import RecentFiles, Report, inspect
from hsm_pool.status.observations import Observations
from hsm_pool.status.rows import PartitionStatus

_REFRESH_SECONDS = 0.5
_WATCH_SECONDS = 1.0
"""The interval of --watch if the output is not a terminal, or is JSON."""
_FILES_SECONDS = 3.0
_PIPE_WIDTH = 200
_WIDTH_MAX = 1000
"""A console width that is large enough for any line."""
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
        if held_faults.is_held(data_dir, held_faults.Action.KILL_POOL, "supervisor"):
            fail(f"{error}; held fault: kill-pool", "mhsm fault release", UNREACHABLE, reason="FAULT_HELD")
        raise failure_of(error) from None
    with Pool(connection, connection.observer) as pool:
        if watch and not as_json:
            _watch(pool, connection, data_dir, verbose=verbose)
        files = RecentFiles(_FILES_SECONDS)
        while True:
            report = inspect(pool, connection, files.read(connection))
            if as_json:
                click.echo(json.dumps(_document(connection, report)))
            if not watch:
                break
            time.sleep(_WATCH_SECONDS)
            connection = _reload(connection, data_dir)
    if not as_json:
        console = _console()
        if "STOPPED" not in report.observed.states:
            console.print(table(report.observed.rows, console))
        for line in _lines(connection, report, verbose=verbose):
            echo(line)
        for line in advice.labeled_lines(connection, report):
            echo(line, err=True)
    context.exit(exit_code(report.observed))


def exit_code(observed: Observations) -> int:
    if len(observed.serving) >= 2:
        return 0
    if "SERVING" not in observed.states and observed.states & {"PROVISIONED", "LOCKED"}:
        return LOCKED
    return UNREACHABLE


def _reload(connection: Connection, data_dir: Path) -> Connection:
    """Reread the connection file for restarted processes' IDs. A stopped or starting pool has none."""
    with suppress(NoConnection):
        return load_connection(data_dir)
    return connection


def _watch(pool: Pool, connection: Connection, data_dir: Path, *, verbose: bool) -> NoReturn:
    """Until interrupted, redraw the table on a terminal, or else print it repeatedly."""
    console = _console()
    files = RecentFiles(_FILES_SECONDS)

    def view() -> RenderableType:
        current = _reload(connection, data_dir)
        report = inspect(pool, current, files.read(current))
        lines = [*_lines(current, report, verbose=verbose), *advice.labeled_lines(current, report)]
        return Group(table(report.observed.rows, console), *map(Text, map(escape, lines)))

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


def _document(connection: Connection, report: Report) -> dict[str, Any]:
    from hsm_pool.cli.security_domain.attempts import to_document  # slow: it imports the evidence verifier

    observed = report.observed
    rows = observed.rows
    keys = issuer_key_cache.status(Path(connection.data_directory))
    outage = report.outage and asdict(report.outage) | {"next": advice.commands(connection, report)}
    only_if_present = {
        "issuer_keys": keys,
        "key_set_failures": loopback_key_sets.failures(Path(connection.data_directory)),
        "outage": outage,
        "firmware_problems": observed.files.firmware.problems,
        "disabled_hardening": connection.disabled_hardening,
        "cloud_failures": observed.cloud_failures,
        "damaged_files": damaged_files.to_documents(observed.files.damaged),
    }
    return {
        "pool_id": connection.pool_id,
        "version": pool_files.last_version(Path(connection.data_directory)),
        "attended": connection.attended,
        **asdict(protection.find(observed)),
        "strict_rules": _strict_rules(rows),
        "testing": any(row.testing for row in rows),
        "partitions": [asdict(row) for row in rows],
        "ceremonies": [
            {"partition": index, **to_document(ceremony)} for index, ceremony in observed.ceremonies.items()
        ],
        "fabric_controller": hardening_status.controller_document(connection),
        "users": process_facts.inspect_users(connection),
        **{name: found for name, found in only_if_present.items() if found},
        **observed.health.to_document(),
        **(asdict(observed.regions) if observed.regions.regions else {}),
        "restore": restores.to_document(observed.restore) if observed.restore else None,
        "findings": [asdict(finding) for finding in report.findings],
    }


def _lines(connection: Connection, report: Report, *, verbose: bool) -> Iterator[str]:
    """Yield the text below the table."""
    observed = report.observed
    rows = observed.rows
    yield from advice.messages(report)
    if "STOPPED" not in observed.states:
        yield from (
            f"partition {row.index}: on {observed.hosts[row.index]}" for row in rows if not row.is_here
        )
        yield from observed.health.lines()
        yield from protection.find(observed).lines()
        if connection.disabled_hardening:
            yield f"disabled hardening: {', '.join(connection.disabled_hardening)}"
        if reason := hardening_status.why_no_landlock(connection, rows):
            yield f"no landlock: {reason}"
        if verbose:
            yield from hardening_status.hardening_lines(rows)
            yield from hardening_status.isolation_lines(connection)
        yield from store_lines(rows)
        yield from version_lines(Path(connection.data_directory))
        yield from _testing_lines(rows)
        yield from _strict_lines(rows)
        if keys := issuer_key_cache.status(Path(connection.data_directory)):
            yield issuer_key_cache.describe(keys)
        yield from loopback_key_sets.failures(Path(connection.data_directory))
    if observed.regions.regions:
        from hsm_pool.cli.testing import region_commands  # slow: it imports the cloud's client

        yield from region_commands.status_lines(observed.regions)
    if report.outage:
        yield report.outage.message


def _strict_rules(rows: Sequence[PartitionStatus]) -> list[str]:
    return list(dict.fromkeys(name for row in rows for name in row.strict_rules or ()))


def _strict_lines(rows: Sequence[PartitionStatus]) -> Iterator[str]:
    mode = Strictness.enforcing(_strict_rules(rows), testing=any(row.testing for row in rows))
    if mode != Strictness() and any(row.strict_rules is not None for row in rows):
        yield f"strict mode: {mode}"


def _testing_lines(rows: Sequence[PartitionStatus]) -> Iterator[str]:
    if not any(row.testing for row in rows):
        return
    newest = max(rows, key=lambda row: row.applied_sequence or 0)
    line = "testing pool: administrators can use the test controls"
    if offset_seconds := newest.clock_offset_seconds:
        line += f"; the clock is {durations.format_ms(1000 * offset_seconds)} ahead"
    if newest.active_faults:
        line += f"; active faults: {newest.active_faults}"
    yield line


def store_lines(rows: Sequence[PartitionStatus]) -> Iterator[str]:
    for version in sorted({row.store_version for row in rows if row.store_version}):
        yield etcd_versions.describe(version)


def version_lines(directory: Path) -> Iterator[str]:
    if version := pool_files.last_version(directory):
        this = "" if version == __version__ else f" (this command is mhsm {__version__})"
        yield f"version: mhsm {version}{this}"


def table(rows: Sequence[PartitionStatus], console: Console) -> RenderableType:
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
    reported = f"{len(COLUMNS) - count} columns do not fit: {with_pool_options('mhsm status --json')}"
    return Group(fitting, Text(reported, no_wrap=True, overflow="ellipsis"))


def _cell(row: PartitionStatus, field: str) -> str:
    value = getattr(row, "starts" if field == "incarnation" else field)
    if field == "state":
        return str(value).lower()
    if field == "process_ids":
        return " ".join("-" if process_id is None else str(process_id) for process_id in value.values())
    return "-" if value is None else str(value)
