"""mhsm status: show the state of each partition in a table, followed by any problems."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

import click
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.measure import Measurement
from rich.table import Table
from rich.text import Text

from hsm_pool import __version__
from hsm_pool.cli.backup import restore_progress
from hsm_pool.cli.common.exit_codes import LOCKED, UNREACHABLE
from hsm_pool.cli.common.failures import DOWNLOAD, POLL, REPLACE_BACKUP_KEY
from hsm_pool.cli.common.options import data_directory_option, json_option
from hsm_pool.cli.common.output import format_count
from hsm_pool.cli.common.runner import failure_of
from hsm_pool.cli.common.suggestions import print_next_steps, with_pool_options
from hsm_pool.cli.common.terminal import echo, escape
from hsm_pool.cli.pool import clock_skew, damaged_files, newest_data, outage, start_failures, strict_options
from hsm_pool.cli.pool.status_cause import cause_of
from hsm_pool.cli.security_domain import ceremony_progress
from hsm_pool.cli.security_domain.ceremony_progress import purpose
from hsm_pool.cli.testing import region_commands
from hsm_pool.client import data_directory, region_pair
from hsm_pool.client.connection import Connection, NoConnection, load_connection, load_running
from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.client.pool import Pool
from hsm_pool.client.region_files import condition
from hsm_pool.common import durations, etcd_versions
from hsm_pool.common.fault_cause import FaultCause
from hsm_pool.common.regular_files import read_own_file
from hsm_pool.errors import Cause, MHSMError
from hsm_pool.identity import issuer_key_cache
from hsm_pool.node.files import damage
from hsm_pool.node.supervision import process_facts
from mhsm.backup.v1 import backup_pb2
from mhsm.enclave.v1 import enclave_pb2
from mhsm.pool.v1 import pool_pb2
from mhsm.security_domain.v1 import security_domain_pb2

_REFRESH_SECONDS = 0.5
_WATCH_SECONDS = 1.0
"""The interval of --watch if the output is not a terminal, or is JSON."""
_PIPE_WIDTH = 200
_WIDTH_MAX = 1000
"""A console width that is large enough for any line."""
_STATUS_BYTES_MAX = 1024 * 1024
_SERVING = "SERVING"
_NOT_RESPONDING = frozenset({"UNREACHABLE", "STOPPED"})
_OTHERS_MIN = 2
"""The number of partitions that must be serving before another may be replaced.

The pool rejects a replacement that would leave fewer serving. This is part of guarantee G5, which limits the
harm that the fabric controller can do.
"""
_FAILURES_SHOWN = 2
"""How often in a row a process must exit before it is reported. A single exit may be a deliberate kill."""
_STORE_DISK_LOST = f"{start_failures.LOST_DISK}: the member is down until the other two admit it"
_SILENT_SECONDS_SHOWN = 20
"""The age of the fabric controller's status file above which the controller is reported as stopped or hung.

A working controller rewrites the file after each round of polling, which takes at most 13 s.
"""
_EXPIRY_WARNING = timedelta(days=180)
"""How long before the certificates expire a warning is shown."""
_STORE_FULL = "the store is nearly full: writes that add data are rejected; delete and purge keys"
_BACK_UP = "back up the pool while one partition still serves\nmhsm backup create --output DIRECTORY"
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


class _Process(NamedTuple):
    field: str
    title: str
    kill_option: str


_PAUSABLE = (_Process("partition", "process", ""), _Process("store_member", "store member", " --what store"))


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
            found = {}
            restore = None
            if not connection.is_machine_directory:  # one machine of three may only query the status
                found = ceremony_progress.active_ceremonies(pool, ready_for_queries(rows))
                responded = [index for index in _serving(rows) if not isinstance(found.get(index), str)]
                if responded:
                    restore = restore_progress.active_restore(pool, responded[0])
            annotate_activation(rows, found.values())
            ceremonies = {
                index: ceremony for index, ceremony in found.items() if not isinstance(ceremony, str)
            }
            regions = read_regions(connection)
            if as_json:
                document = _document(connection, rows, ceremonies)
                if regions.regions:
                    document |= asdict(regions)
                document["restore"] = restore_progress.to_document(restore) if restore else None
                click.echo(json.dumps(document))
            if not watch:
                break
            time.sleep(_WATCH_SECONDS)
            connection = _reload(connection, data_dir)
    code = _exit_code(rows)
    if not as_json:
        if rows[0]["state"] != "STOPPED":
            _show(connection, rows, ceremonies, verbose=verbose)
            is_silent = all(row["state"] in _NOT_RESPONDING for row in rows)
            _show_pool_activity(connection, restore, may_be_starting=is_silent and not _resume_commands(rows))
        for line in region_commands.status_lines(regions):
            echo(line)
        region_steps = region_commands.next_steps(regions)
        steps = [*next_steps(rows, ceremonies), *_firmware_steps(connection, rows)]
        if code and not (steps or region_steps or restore):
            steps = [_fallback_steps(rows)]
        steps += outage.unreadable_version_steps(rows, Path(connection.data_directory))
        steps += [REPLACE_BACKUP_KEY for row in rows if row["cause"] == FaultCause.WRONG_BACKUP_KEY]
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
        if line.startswith(("mhsm-fabric ", "mhsm fabric ")):
            yield "run the controller's commands on the first machine, with its data directory"
            yield line
        else:
            yield with_pool_options(line)


def _firmware_steps(connection: Connection, rows: list[dict[str, Any]]) -> list[str]:
    steps = outage.unreadable_record_steps(rows, Path(connection.data_directory))
    if steps and len(_serving(rows)) == 1:
        steps += [_BACK_UP, outage.LAST_RESORT]
    return steps


def _report_outage(connection: Connection, rows: list[dict[str, Any]], steps: list[str]) -> list[str]:
    """Say so if the pool is lost or cannot serve. Return the ``steps`` that can work, and the way back."""
    lost = start_failures.explain_lost_pool(connection)
    if lost:
        echo(lost)
    found = outage.find(rows, Path(connection.data_directory))
    if found is None:
        return [*steps, start_failures.RECOVER] if lost else steps
    echo(found.message)
    if newest_data.next_steps(rows):
        return steps
    if found.permanent:
        return [found.next_steps]
    return [*steps, found.next_steps]


def _fallback_steps(rows: list[dict[str, Any]]) -> str:
    """Return the steps for a pool with fewer than two serving partitions, if no command repairs it."""
    if sum(row["state"] == "QUARANTINED" for row in rows) < _OTHERS_MIN or not _serving(rows):
        return "to see whether the pool recovers by itself:\nmhsm status --watch\nmhsm help trouble"
    return f"a replacement needs two serving partitions, so {_BACK_UP}\n{start_failures.RECOVER}"


def _serving(rows: list[dict[str, Any]]) -> list[int]:
    """Return the indexes of the partitions that are serving and have a lease."""
    return [row["index"] for row in rows if row["state"] == _SERVING and row["fresh"]]


def has_lost_all_leases(rows: list[dict[str, Any]]) -> bool:
    """Return whether there are serving partitions, but none of them has a lease."""
    return any(row["state"] == _SERVING for row in rows) and not _serving(rows)


def ready_for_queries(rows: list[dict[str, Any]]) -> list[int]:
    """Return the indexes of the partitions that respond, except serving ones without a lease.

    Those cannot check the caller's role, so the client would retry each query for several seconds.
    """
    others = [row["index"] for row in rows if row["state"] not in {_SERVING, *_NOT_RESPONDING}]
    return sorted(_serving(rows) + others)


def read_regions(connection: Connection) -> region_pair.Status:
    if region_pair.is_region(connection.data_directory):
        return region_pair.RegionPair(connection.data_directory).status()
    return region_pair.Status()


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
        lines = region_commands.status_lines(read_regions(current))
        return Group(table(read_status_rows(pool, current), console), *map(Text, map(escape, lines)))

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
    connection: Connection, rows: list[dict[str, Any]], ceremonies: dict[int, security_domain_pb2.Ceremony]
) -> dict[str, Any]:
    from hsm_pool.cli.security_domain.attempts import to_document  # slow: it imports the evidence verifier

    keys = issuer_key_cache.status(Path(connection.data_directory))
    failure = outage.find(rows, Path(connection.data_directory))
    problems = {
        "outage": asdict(failure) | {"next": ["mhsm help recovery"]} if failure else None,
        "firmware_problems": outage.firmware_problems(Path(connection.data_directory)),
        "disabled_hardening": connection.disabled_hardening,
        "cloud_failures": start_failures.cloud_failures(connection, _FAILURES_SHOWN),
        "damaged_files": damaged_files.to_documents(
            damage.find_in_all_pools(Path(connection.data_directory))
        ),
    }
    return {
        "pool_id": connection.pool_id,
        "version": data_directory.last_version(Path(connection.data_directory)),
        "attended": connection.attended,
        "strict_rules": _strict_rules(rows),
        "testing": any(row["testing"] for row in rows),
        "partitions": rows,
        "ceremonies": [
            {"partition": index, **to_document(ceremony)} for index, ceremony in ceremonies.items()
        ],
        "fabric_controller": _fabric_controller(connection),
        "users": process_facts.inspect_users(connection),
        **({"issuer_keys": keys} if keys else {}),
        **{name: found for name, found in problems.items() if found},
    }


def _show(
    connection: Connection,
    rows: list[dict[str, Any]],
    ceremonies: dict[int, security_domain_pb2.Ceremony],
    *,
    verbose: bool,
) -> None:
    console = _console()
    console.print(table(rows, console))
    for row in rows:
        for line in _lines(row):
            echo(f"partition {row['index']}: {line}")
    cloud_failures = start_failures.cloud_failures(connection, _FAILURES_SHOWN)
    for line in (
        *clock_skew.lines(connection, rows),
        *outage_lines(rows),
        *_machines(connection),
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
    if reason := _why_no_landlock(connection, rows):
        echo(f"no landlock: {reason}")
    if verbose:
        echo(*_hardening_lines(rows), *_isolation_lines(connection))
    silent = _controller_silent_seconds(connection)
    if silent is not None and silent > _SILENT_SECONDS_SHOWN:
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


def _show_unreadable_versions(rows: list[dict[str, Any]]) -> None:
    reporting = [row for row in rows if row["unreadable_versions"]]
    if not reporting:
        return
    count = format_count(max(row["unreadable_versions"] for row in reporting), "unreadable version")
    where = f"partition {reporting[0]['index']}: " if len(reporting) == 1 else ""
    echo(
        f"{where}at least {count} of a key, secret or certificate, probably because of faulty firmware; "
        "a full backup names them"
    )


def _strict_rules(rows: list[dict[str, Any]]) -> list[str]:
    return list(dict.fromkeys(name for row in rows for name in row["strict_rules"] or ()))


def _testing_lines(rows: list[dict[str, Any]]) -> Iterator[str]:
    if not any(row["testing"] for row in rows):
        return
    newest = max(rows, key=lambda row: row["applied_sequence"] or 0)
    line = "testing pool: administrators can use the test controls"
    if offset_seconds := newest["clock_offset_seconds"]:
        line += f"; the clock is {durations.format_ms(1000 * offset_seconds)} ahead"
    if newest["active_faults"]:
        line += f"; active faults: {newest['active_faults']}"
    yield line


def next_steps(
    rows: list[dict[str, Any]], ceremonies: dict[int, security_domain_pb2.Ceremony]
) -> Iterator[str]:
    yield from _resume_commands(rows)
    if steps := newest_data.next_steps(rows):
        yield steps
        return
    if any(map(outage.has_firmware_fault, rows)):
        yield "mhsm fabric status"
    if ceremonies:  # starting another one would fail
        yield "mhsm security-domain status"
        return
    yield from repair_commands(rows)
    failing = [row for row in rows if row["failures"].get("store_member", 0) >= _FAILURES_SHOWN]
    if len(failing) == 1 and _can_replace(rows, failing[0]) and not any(repair_commands(rows)):
        yield start_failures.store_remedy(failing[0]["index"])
    states = {row["state"] for row in rows}
    if _SERVING in states:  # a locked partition heals from a serving one
        return
    drained = [row["index"] for row in rows if row["state"] == "DRAINED" and not row["half_replaced"]]
    if drained:  # it has the keys, and gives them to the others when it serves
        yield f"mhsm-fabric resume {drained[0]}"
        return
    if "LOCKED" in states:
        yield _init_recovery(rows)
    if "PROVISIONED" in states:
        is_polled = any(row["cause"] == Cause.DOWNLOADED_OVER_REST.name for row in rows)
        yield POLL if is_polled else DOWNLOAD


def _resume_commands(rows: list[dict[str, Any]]) -> list[str]:
    """Return a command for each paused process."""
    commands = []
    for row in rows:
        for process in _paused(row):
            option = process.kill_option
            commands.append(f"mhsm kill {row['index']}{option} --signal CONT")
    return commands


def _paused(row: dict[str, Any]) -> list[_Process]:
    return [each for each in _PAUSABLE if process_state(row["process_ids"].get(each.field)) == "paused"]


def process_state(process_id: int | None) -> str:
    """Return "running", "paused" or "down"."""
    if process_id is None:
        return "down"
    try:
        state = Path(f"/proc/{process_id}/stat").read_text().rpartition(")")[2].split()[0]
    except OSError:
        return "down"
    return {"T": "paused", "Z": "down"}.get(state, "running")


def _init_recovery(rows: list[dict[str, Any]]) -> str:
    """Return the unlock command, if possible for a locked partition whose etcd member still has its data."""
    intact = [row["index"] for row in rows if row["state"] == "LOCKED" and not row["store_disk_lost"]]
    at = f" --partition {intact[0]}" if intact and intact[0] else ""
    return f"mhsm security-domain init-recovery{at} --output attempt.json"


def _show_pool_activity(
    connection: Connection, restore: backup_pb2.Restore | None, *, may_be_starting: bool
) -> None:
    """If the pool is not serving because it is being restored or is still starting, print that reason."""
    if restore:
        echo(restore_progress.status_line(restore))
        print_next_steps(with_pool_options(restore_progress.next_steps(restore)))
    if may_be_starting and (line := process_facts.startup_message(connection)):
        echo(line)


def read_status_rows(pool: Pool, connection: Connection) -> list[dict[str, Any]]:
    """Query each partition and return its status as a row.

    All rows have the same fields. If a partition does not respond, the fields that it would report are None.
    """
    rows: list[dict[str, Any]] = []
    responses = []
    clocks: dict[int, clock_skew.Reading] = {}
    for entry in connection.partitions:
        row: dict[str, Any] = {
            "index": entry.index,
            "process_ids": entry.process_ids,
            "failures": entry.failures,
            "store_disk_lost": entry.store_disk_lost,
            "node_agent_hardening": entry.node_agent_hardening if entry.is_here else None,
            "state": "UNREACHABLE",
            "reason": "",
            "cause": "",
            "fresh": False,
            **dict.fromkeys(_reported_fields(pool_pb2.GetPartitionStatusResponse())),
        }
        rows.append(row)
        if condition(Path(connection.data_directory)) != "running":
            row["state"] = "STOPPED"
            continue
        asked_at = time.monotonic()
        try:
            response = pool.partition_status(entry.index)
        except PoolUnreachable:
            row["reason"] = "it does not respond"
        except MHSMError as error:
            row["reason"] = error.message
        else:
            responses.append(response)
            if seconds := response.wall_time_ms / 1000:
                clocks[entry.index] = clock_skew.Reading(seconds - time.monotonic(), seconds - asked_at)
            row.update(
                state=enclave_pb2.PartitionState.Name(response.state).removeprefix("PARTITION_STATE_"),
                reason=response.state_reason,
                cause=cause_of(response),
                fresh=response.fresh,
                **_reported_fields(response),
            )
    for row in rows:
        index = row["index"]
        row["half_replaced"] = any(index in response.half_replaced for response in responses)
        if not connection.partitions[index].is_here:
            row["store_disk_lost"] = any(index in response.lost_disks for response in responses)
    # If both intact partitions have leases, they have the same history, so the older disk did no harm.
    agree = all(row["fresh"] for row in rows if not row["store_disk_lost"])
    for row in rows:
        was_outvoted = not agree and any(row["index"] in response.outvoted for response in responses)
        row["ahead_of_store"] = was_outvoted or row["cause"] == FaultCause.STORE_ROLLED_BACK
        row["clock_skew_seconds"] = clock_skew.skew_seconds(clocks, row["index"])
    return rows


def _reported_fields(response: pool_pb2.GetPartitionStatusResponse) -> dict[str, Any]:
    return {
        "lease_remaining_ms": response.lease_remaining_ms,
        "applied_sequence": response.applied_sequence,
        "saved_sequence": response.saved_sequence,
        "head": response.head_digest_prefix,
        "incarnation": response.incarnation,
        "sealing": response.sealing,
        "secret_memory": response.secret_memory,
        "store_version": response.store_version,
        "key_count": response.key_count,
        "unreadable_versions": response.unreadable_versions,
        "recovery_path": response.recovery_path,
        "required": response.required,
        "accepted_shares": response.accepted_shares,
        "audit_records": response.audit_records,
        "audit_cosignatures": response.audit_cosignatures,
        "audit_lost_records": response.audit_lost_records,
        "audit_failure": response.audit_failure,
        "store_full": response.store_full,
        "strict_rules": list(response.strict_rules),
        "testing": response.testing,
        "clock_offset_seconds": response.clock_offset_seconds,
        "active_faults": response.active_faults,
        "hardening": _measures(response.hardening),
        "ceremony_child_hardening": _measures(response.ceremony_child_hardening),
    }


def _lines(row: dict[str, Any]) -> Iterator[str]:
    replaced = "its replacement was started and has not finished" if row["half_replaced"] else ""
    full = _STORE_FULL if row["store_full"] else ""
    disk = _STORE_DISK_LOST if row["store_disk_lost"] else ""
    yield from filter(None, (row["reason"], replaced, row["audit_failure"], full, disk))
    for process in _paused(row):
        yield f"its {process.title} is paused"
    yield from crash_loop_lines(row)


def outage_lines(rows: list[dict[str, Any]]) -> Iterator[str]:
    """Explain the problems that the table does not show, because they involve several partitions."""
    if has_lost_all_leases(rows):
        yield "no partition has a lease, so calls fail: leases need two working store members"
    yield from newest_data.lines(rows)


def crash_loop_lines(row: dict[str, Any]) -> Iterator[str]:
    for name, (what, log) in reversed(start_failures.PROCESSES.items()):
        failures = row["failures"].get(name, 0)
        if failures >= _FAILURES_SHOWN:
            index = row["index"]
            logs = f"nodes/{index}/logs/{log.format(index=index)}.log and those before it"
            # The count goes back to zero when a process has run for a while.
            now = ", and runs at the moment" if row["process_ids"].get(name) else ""
            yield f"its {what} does not stay up: ended {failures} times in a row{now}; {logs}"


def repair_commands(rows: list[dict[str, Any]]) -> Iterator[str]:
    """Yield the commands that replace each partition that cannot recover, if the other two are serving."""
    serving = set(_serving(rows))
    for row in rows:
        lost = row["state"] == "LOCKED" and row["cause"] == Cause.DISK_IS_EMPTY.name
        needed = row["half_replaced"] or lost or outage.has_bad_data(row) or row["store_disk_lost"]
        if needed and _can_replace(rows, row):
            if row["index"] in serving:  # it serves through the other store members
                yield f"mhsm-fabric drain {row['index']}"
            yield f"mhsm-fabric replace {row['index']}"


def _can_replace(rows: list[dict[str, Any]], row: dict[str, Any]) -> bool:
    if row["ahead_of_store"]:
        return False
    return len(set(_serving(rows)) - {row["index"]}) >= _OTHERS_MIN


def annotate_activation(
    rows: list[dict[str, Any]], found: Iterable[security_domain_pb2.Ceremony | str]
) -> None:
    """During an activation, set the ``reason`` of each inactive partition to the number of missing shares."""
    for ceremony in found:
        if not isinstance(ceremony, str) and purpose(ceremony) == "activation":
            missing = ceremony.required - ceremony.accepted
            shares = format_count(missing, "more share")
            for row in rows:
                if row["state"] == "PROVISIONED":
                    row["reason"] = f"the security domain is downloaded; waits for {shares}"


def _hardening_lines(rows: list[dict[str, Any]]) -> Iterator[str]:
    """Yield the processes' hardening measures. Partitions or node agents with the same ones share a line."""
    for who, field in (("partition", "hardening"), ("node agent", "node_agent_hardening")):
        alike: dict[str, list[str]] = {}
        for row in rows:
            if row[field] is not None:
                alike.setdefault(_hardened_with(row[field]), []).append(str(row["index"]))
        for measures, indexes in alike.items():
            yield f"{who} {', '.join(indexes)}: {measures}"
    for row in rows:
        if child := row.get("ceremony_child_hardening"):
            yield f"ceremony child of partition {row['index']}: {_hardened_with(child)}"


def _why_no_landlock(connection: Connection, rows: list[dict[str, Any]]) -> str:
    """Return the reason if the data directory's file system keeps the local nodes from using Landlock."""
    if all("landlock" in measures for row in rows if (measures := row["node_agent_hardening"])):
        return ""
    from hsm_pool.partition.sandbox import landlock  # Linux only, like the node agents

    try:
        landlock.check_file_systems([Path(connection.data_directory)])
    except landlock.LandlockUnavailable as error:
        return str(error)
    return ""


def _hardened_with(measures: list[str]) -> str:
    return f"hardened with {', '.join(measures).replace('_', ' ') or 'nothing'}"


def _controller_hardening(connection: Connection) -> list[str] | None:
    controller = connection.fabric_controller
    try:
        content = read_own_file(Path(controller["data_directory"]) / "status.json", _STATUS_BYTES_MAX)
        reported = json.loads(content)["controller"]
        if reported["process_id"] == process_facts.innermost_process_id(controller["process_id"]):
            return [str(measure) for measure in reported["hardening"]]
    except (OSError, ValueError, KeyError, TypeError, RecursionError):
        pass
    return None


def _fabric_controller(connection: Connection) -> dict[str, Any]:
    return {
        "process_id": connection.fabric_controller["process_id"],
        "hardening": _controller_hardening(connection),
        "silent_seconds": _controller_silent_seconds(connection),
        **_sandbox(connection),
    }


def _isolation_lines(connection: Connection) -> Iterator[str]:
    if "data_directory" in connection.fabric_controller:
        controller = _fabric_controller(connection)
        if controller["hardening"] is not None:
            yield f"fabric controller: {_hardened_with(controller['hardening'])}"
        if controller["bubblewrap"]:
            yield "fabric controller: under bubblewrap"
        else:
            yield f"fabric controller: no bubblewrap: {controller['bubblewrap_reason']}"
    if connection.supervisor_process_id is not None:
        yield process_facts.format_users(process_facts.inspect_users(connection))


def _machines(connection: Connection) -> Iterator[str]:
    for entry in connection.partitions:
        if not entry.is_here:
            yield f"partition {entry.index}: on {entry.endpoint.rpartition(':')[0]}"


def store_lines(rows: list[dict[str, Any]]) -> Iterator[str]:
    for version in sorted({row["store_version"] for row in rows if row["store_version"]}):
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


def _controller_silent_seconds(connection: Connection) -> int | None:
    try:
        written_at = (Path(connection.fabric_controller["data_directory"]) / "status.json").lstat().st_mtime
    except (OSError, KeyError):
        return None
    return max(0, int(time.time() - written_at))


def _sandbox(connection: Connection) -> dict[str, Any]:
    controller = connection.fabric_controller
    found = process_facts.has_separate_namespaces(controller["process_id"], connection.supervisor_process_id)
    reason = controller.get("sandbox", {}).get("reason") or "not known"
    return {"bubblewrap": found, "bubblewrap_reason": "" if found else reason}


def _measures(values: Iterable[pool_pb2.HardeningMeasure.ValueType]) -> list[str]:
    names = (pool_pb2.HardeningMeasure.Name(value) for value in values)
    return [name.removeprefix("HARDENING_MEASURE_").lower() for name in names]


def _exit_code(rows: list[dict[str, Any]]) -> int:
    if len(_serving(rows)) >= 2:
        return 0
    states = {row["state"] for row in rows}
    if _SERVING not in states and states & {"PROVISIONED", "LOCKED"}:
        return LOCKED
    return UNREACHABLE


def table(rows: list[dict[str, Any]], console: Console) -> RenderableType:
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


def _cell(row: dict[str, Any], field: str) -> str:
    value = row[field]
    if field == "state":
        return str(value).lower()
    if field == "process_ids":
        return " ".join("-" if process_id is None else str(process_id) for process_id in value.values())
    return "-" if value is None else str(value)
