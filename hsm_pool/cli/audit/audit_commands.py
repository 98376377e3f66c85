"""mhsm audit: read, export and verify the audit logs of all partitions."""

from __future__ import annotations

import filecmp
import json
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, replace
from datetime import datetime
from heapq import merge
from pathlib import Path
from typing import Any

import click
from rich.progress import BarColumn, DownloadColumn, TextColumn

from hsm_pool.cli.audit import stopped_logs
from hsm_pool.cli.audit.audit_files import (
    load_root,
    owner_root_option,
    read_checkpoints,
    root_file,
)
from hsm_pool.cli.audit.audit_proof_commands import prove, verify_proof
from hsm_pool.cli.audit.gaps import Gaps
from hsm_pool.cli.audit.stopped_logs import StoppedLogs
from hsm_pool.cli.common import trust_roots
from hsm_pool.cli.common.exit_codes import UNREACHABLE, VERIFICATION, fail
from hsm_pool.cli.common.files import refuse_existing
from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.common.options import (
    EXISTING_FILE,
    CommonOptions,
    as_administrator,
    output_directory_option,
    partition_option,
)
from hsm_pool.cli.common.output import format_count
from hsm_pool.cli.common.progress import progress_display
from hsm_pool.cli.common.suggestions import command_line_with
from hsm_pool.cli.common.terminal import echo, warn
from hsm_pool.cli.common.time_options import TIME, audit_time
from hsm_pool.client import audit_calls
from hsm_pool.client.audit_calls import EXPORT_FILE, ROOT_FILE, partition_directory
from hsm_pool.client.audit_records import Entry, read_entries
from hsm_pool.client.command_lines import command, words
from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.client.pool import Pool
from hsm_pool.client.transport.outages import Outages
from hsm_pool.common import effects
from hsm_pool.common.audit.audit_record import TOKEN_PREFIX
from hsm_pool.common.files import json_files
from hsm_pool.data_directory import node_settings
from hsm_pool.data_directory.pool_files import MACHINE_FORMAT, OWNER_ROOT
from hsm_pool.errors import AvailabilityError, MHSMError, PoolLocked
from hsm_pool.limits import PARTITIONS
from hsm_pool.partition.audit.checkpoint import Note
from hsm_pool.partition.audit.query import Filter
from hsm_pool.partition.audit.verify import Report, Verifier
from mhsm.audit.v1 import audit_pb2

_POLL_SECONDS = 0.5
_PARTITIONS = range(PARTITIONS)
_QUERY_RECORDS_MAX = 1_000_000
_partition = partition_option("chosen", multiple=True, help="Read only this partition's log; repeatable.")


@click.group("audit", cls=LazyGroup, sections={"Commands": ["tail query export verify prove verify-proof"]})
def audit_group() -> None:
    """Read, export and verify the tamper-evident audit logs.

    Requires the data action securitydomain/upload/read, which the built-in Administrator role has.
    """


audit_group.add_command(prove)
audit_group.add_command(verify_proof)


@audit_group.command("tail")
@click.option(
    "--lines",
    type=click.IntRange(0, 1000),
    default=20,
    show_default=True,
    metavar="N",
    help="Number of records to show.",
)
@click.option("--follow", is_flag=True, help="Print new records until interrupted.")
@_partition
@as_administrator
def tail(lines: int, follow: bool, chosen: tuple[int, ...], common: CommonOptions) -> None:
    """Show the newest audit records of all partitions. With --json, print one object per line.

    Without --follow, the exit code is 5 if a log could not be read, and 6 if a record is damaged.
    """
    gaps = Gaps(chosen)
    with common.connect() as pool:
        requests: dict[int, audit_pb2.QueryRecordsRequest] = {}
        entries: list[Entry] = []
        outages = Outages(gaps.wanted)
        for index in outages.available:
            with gaps.skip_if_unavailable(outages, index):
                request = _newest_request(pool, index, lines)
                entries += read_entries(pool, index, request, gaps.report_damage)
                requests[index] = request
        entries.sort(key=lambda entry: entry.record.time)
        for entry in entries[len(entries) - min(lines, len(entries)) :]:
            _show(entry, as_json=common.as_json)
        while follow:
            time.sleep(_POLL_SECONDS)
            for index in gaps.wanted:
                try:
                    if index not in requests:
                        requests[index] = _newest_request(pool, index, lines)
                    for entry in read_entries(pool, index, requests[index], warn):
                        # Skip the records caused by our own polling, which would never end.
                        if entry.record.operation != "QueryRecords":
                            _show(entry, as_json=common.as_json)
                except MHSMError as error:
                    # When the partition returns, its log continues at the same index.
                    gaps.report_missing(index, error.message)
                else:
                    gaps.missing.discard(index)
    gaps.fail_if_any(command_line_with("--partition {}", gaps.read))


def _newest_request(pool: Pool, index: int, count: int) -> audit_pb2.QueryRecordsRequest:
    size = pool.call(audit_calls.get_checkpoint(), index).size
    since = audit_calls.view_start(pool.connection)
    return audit_pb2.QueryRecordsRequest(start_index=max(0, size - count), from_time=since)


@audit_group.command("query")
@click.option("--from", "since", type=TIME, help="Show only records at or after this time (ISO 8601, UTC).")
@click.option("--until", type=TIME, help="Show only records before this time (ISO 8601, UTC).")
@click.option(
    "--operation", "operation_name", default="", help="Show only records of this operation, such as KeySign."
)
@click.option(
    "--caller",
    "identity",
    default="",
    help="Show only records of this caller, given as a name such as client/application or as a full URI.",
)
@click.option("--key", "key_name", default="", help="Show only records about the key with this name.")
@click.option(
    "--result",
    "result_type",
    type=click.Choice(["Success", "Failed"]),
    help="Show only records with this result.",
)
@click.option(
    "--limit",
    type=click.IntRange(1, _QUERY_RECORDS_MAX),
    metavar="N",
    help="Show only the first N matching records.",
)
@click.option(
    "--format",
    "schema",
    type=click.Choice(["mhsm", "azure"]),
    default="mhsm",
    show_default=True,
    help="With azure, print the JSON lines that diagnostic settings deliver.",
)
@_partition
@as_administrator
def query(
    schema: str,
    limit: int | None,
    chosen: tuple[int, ...],
    result_type: str | None,
    since: datetime | None,
    until: datetime | None,
    operation_name: str,
    identity: str,
    key_name: str,
    common: CommonOptions,
) -> None:
    """Show the audit records that match all filters, in time order.

    With --json, print one object per line. If the pool is stopped, the logs in its data directory are read.

    If a log could not be read, the others' records are shown, and the exit code is 5. If a record is damaged,
    it is 6.
    """
    gaps = Gaps(chosen)
    period = audit_time(since), audit_time(until)
    wanted = Filter(*period, operation_name, identity, result_type or "", key_name)
    shown, has_more = 0, False
    with ExitStack() as stack:
        connection = None
        if stopped := stopped_logs.find(common.data_dir):
            pool_id = stopped.pool_id
            logs = _stopped_entries(stopped, gaps, wanted)
        else:
            pool = stack.enter_context(common.connect())
            stack.enter_context(_with_hint_to_stop(common))
            connection = pool.connection
            pool_id = connection.pool_id
            logs = _served_entries(pool, gaps, wanted)
        entries = merge(*logs, key=lambda entry: entry.record.time)
        if schema == "azure":
            from hsm_pool.cli.audit.azure_format import azure_lines  # only this schema needs the cloud

            lines = azure_lines(pool_id, connection, (entry.record for entry in entries))
        else:
            lines = (_line(entry, as_json=common.as_json) for entry in entries)
        for line in lines:
            if has_more := shown == (limit or _QUERY_RECORDS_MAX):
                break
            shown += 1
            echo(line)
    gaps.fail_if_any(command_line_with("--partition {}", gaps.read))
    if has_more and limit is None:
        fail(f"more than {_QUERY_RECORDS_MAX:,} records match", "narrow the filters, for example with --from")
    if has_more:
        echo("mhsm: more records match; narrow the filters or raise --limit", err=True)
    elif not shown:
        echo("mhsm: no record matches the filters", err=True)


@contextmanager
def _with_hint_to_stop(common: CommonOptions) -> Iterator[None]:
    try:
        yield
    except (AvailabilityError, PoolLocked, PoolUnreachable):
        if not common.as_json:
            echo("hint: audit query and export also read the files of a stopped pool", err=True)
        raise


def _served_entries(pool: Pool, gaps: Gaps, wanted: Filter) -> list[Iterator[Entry]]:
    fields = asdict(wanted) | {"identity": full_identity(wanted.identity, pool.connection.pool_id)}
    fields["from_time"] = wanted.from_time or audit_calls.view_start(pool.connection)
    outages = Outages(gaps.wanted)

    def read_log(index: int) -> Iterator[Entry]:
        with gaps.skip_if_unavailable(outages, index):
            yield from read_entries(pool, index, audit_pb2.QueryRecordsRequest(**fields), gaps.report_damage)

    return list(map(read_log, outages.available))


def _stopped_entries(stopped: StoppedLogs, gaps: Gaps, wanted: Filter) -> list[Iterator[Entry]]:
    valid = replace(wanted, identity=full_identity(wanted.identity, stopped.pool_id)).validated()
    return [stopped.entries(index, valid, gaps.report_damage) for index in stopped.select(gaps)]


@audit_group.command("export", short_help="Export the logs and checkpoints of all partitions.")
@output_directory_option("--output", help="Directory to create for the export; it must not exist.")
@_partition
@as_administrator
def export(output: Path, chosen: tuple[int, ...], common: CommonOptions) -> None:
    """Export the logs and checkpoints of all partitions to a directory, for mhsm audit verify.

    If the pool is stopped, the logs in its data directory are copied. If a log could not be read, the others
    are exported, and the exit code is 5. An export without all three logs never passes verification.
    """
    refuse_existing(output)
    gaps = Gaps(chosen)
    if stopped := stopped_logs.find(common.data_dir):
        stopped.export(output, stopped.select(gaps))
    else:
        exported = _export(output, "export", common, gaps.wanted)
        for index in sorted(set(gaps.wanted) - set(exported)):
            gaps.report_missing(index, "it is out of service; export again when it is back")
    partitions = gaps.read
    missing = [index for index in _PARTITIONS if index not in partitions]
    size_bytes = sum(path.stat().st_size for path in output.rglob("*") if path.is_file())
    common.report(
        {"output": str(output), "partitions": partitions, "missing_partitions": missing, "bytes": size_bytes},
        text=f"the logs of {format_count(len(partitions), 'partition')} are in {output} "
        f"({size_bytes:,} bytes)",
        next_steps=command("mhsm audit verify {}", output),
    )
    options = command("--partition {}", list(partitions))
    gaps.fail_if_any(f"keep this export, and next time add {options}", definite=False)


def _export(
    output: Path, label: str, common: CommonOptions, wanted: Sequence[int] = _PARTITIONS
) -> list[int]:
    with common.connect() as pool, _with_hint_to_stop(common), _progress(label, common) as shown:
        root = root_file(Path(pool.connection.data_directory))
        return audit_calls.export_pool(pool, output, root, shown, wanted)


@audit_group.command("verify", short_help="Verify the audit logs of an export or a pool.")
@click.argument("directory", type=click.Path(path_type=Path, exists=True, file_okay=False), required=False)
@click.option(
    "--anchor",
    "anchors",
    multiple=True,
    type=EXISTING_FILE,
    help="A backup manifest, ceremony transcript or saved checkpoint that the logs must agree with.",
)
@owner_root_option
@trust_roots.integrity_only_option
@click.option(
    "--known-lost",
    multiple=True,
    metavar="LOG",
    help="Id of a log that is known to be lost, for example because its partition was replaced.",
)
@as_administrator
def verify(
    directory: Path | None,
    anchors: tuple[Path, ...],
    owner_root: Path | None,
    integrity_only: bool,
    known_lost: tuple[str, ...],
    common: CommonOptions,
) -> None:
    """Verify the audit logs in an export, a pool's data directory or (without DIRECTORY) the running pool.

    An export is verified against --owner-root, or else the root certificate in its pool's data directory.

    Exit code 6: a log was truncated, rewritten, reordered or deleted, or a signed checkpoint is missing or
    forged.

    Exit code 5: a partition was out of service, so its log was not read, or there is no trusted root for the
    export. The logs that were read have no finding.

    Exit code 1: an --anchor file belongs to another pool or holds no checkpoint, DIRECTORY is neither an
    export nor a data directory, or a log named with --known-lost is not lost.
    """
    checkpoints = [(text, path.name) for path in anchors for text in read_checkpoints(path)]
    is_export = directory is not None and (directory / EXPORT_FILE).is_file()
    hints = []
    if directory and is_export and not (owner_root or integrity_only):
        owner_root = _root_of_pool(common.data_dir, _locate_logs(directory)[0])
        if owner_root and not _has_same_content(owner_root, directory / ROOT_FILE):
            hints.append(f"the export has another root than {owner_root}: for a lost pool, pass --owner-root")
    if directory is not None:
        result = _verify(directory, checkpoints, owner_root, known_lost, common)
        newer = sorted(result.beyond & {path.name for path in anchors})
        hints += [f"if {name} is newer than these logs, take a newer export" for name in newer]
    else:
        with tempfile.TemporaryDirectory(prefix="mhsm-audit-") as scratch, effects.disposable_files():
            output = Path(scratch) / "export"
            _export(output, "read", common)
            result = _verify(output, checkpoints, owner_root, known_lost, common)
    root_checked = bool(owner_root) or not is_export
    lacks_root = not (root_checked or integrity_only)
    _report(result, known_lost, common, hints, root_checked=root_checked, lacks_root=lacks_root)
    if lacks_root:
        again = words("mhsm audit verify {} --anchor {} --known-lost {}", directory, anchors, known_lost)
        trust_roots.fail_without_root(again, "--owner-root", OWNER_ROOT)


def _root_of_pool(data_dir: Path, pool_id: str) -> Path | None:
    directory = trust_roots.directory_of_pool(data_dir, pool_id)
    return file if directory and (file := root_file(directory)).is_file() else None


def _has_same_content(first: Path, second: Path) -> bool:
    return second.is_file() and filecmp.cmp(first, second, shallow=False)


def _verify(
    directory: Path,
    anchors: list[tuple[str, str]],
    owner_root: Path | None,
    known_lost: tuple[str, ...],
    common: CommonOptions,
) -> Report:
    from hsm_pool.cli.audit import sodium  # only this command loads the library

    pool_id, directories, pool_root, recorded, unread = _locate_logs(directory)
    checkpoints = [*anchors, *((text, "the pool's chain") for text in recorded)]
    root = load_root(owner_root or pool_root)
    for text, source in anchors:
        anchored = Note.parse(text).checkpoint.pool_id
        if anchored != pool_id:
            fail(f"the anchor {source} belongs to pool {anchored}, but this log belongs to pool {pool_id}")
    total = sum(
        path.stat().st_size
        for log_directory in directories.values()
        for path in log_directory.glob("records-*")
        if path.is_file()
    )
    with _progress("verify", common) as shown:
        done = 0

        def progress(size_bytes: int) -> None:
            nonlocal done
            # Called once per record, so update the display only once per megabyte.
            if done // 1_000_000 != (done := done + size_bytes) // 1_000_000:
                shown(done, total - done)

        verifier = Verifier(pool_id, root, progress, sodium.verify_ed25519)
        return verifier.verify(directories, checkpoints, known_lost, unread)


def _locate_logs(directory: Path) -> tuple[str, dict[int, Path], Path, list[str], list[int]]:
    """Locate the audit logs in ``directory``, which is an audit export or a pool's data directory.

    Returns:
        The pool ID, each partition's log directory, the path of the pool owner's root certificate, the
        checkpoints (signed summaries of the logs) that the pool recorded in etcd, and the partitions that
        could not be exported. Both lists are empty for a data directory.
    """
    try:
        if (directory / EXPORT_FILE).is_file():
            document = json_files.read(directory / EXPORT_FILE)
            # Do not take the list of partitions from the export, which could omit one.
            logs = {index: partition_directory(directory, index) for index in _PARTITIONS}
            pool_id = _pool_id(document)
            missing = document.get("missing_partitions", [])
            unread = [index for index in _PARTITIONS if index in missing and not logs[index].exists()]
            return pool_id, logs, directory / ROOT_FILE, list(document["audit_checkpoints"]), unread
        document = json_files.read(directory / "pool.json")
        pool_id = _pool_id(document)
        if document.get("format") == MACHINE_FORMAT:
            fail(
                f"{directory} belongs to a pool on three machines, and does not contain all three logs",
                command(
                    "verify the running pool instead\nmhsm audit verify --data-dir DIRECTORY\n"
                    "if the pool is lost, export this machine's log, and verify the export\n"
                    "mhsm audit export --data-dir {} --output EXPORT --partition {}",
                    directory,
                    document["machine"] or 0,
                ),
            )
        logs = {index: _audit_directory(directory, index) for index in _PARTITIONS}
        return pool_id, logs, root_file(directory), [], []
    except (OSError, ValueError, LookupError, TypeError):
        fail(f"{directory} is neither an export of audit logs nor a pool", "mhsm audit export --help")


def _pool_id(document: dict[str, Any]) -> str:
    if not isinstance(document["pool_id"], str):
        raise TypeError("pool_id must be a string")
    return document["pool_id"]


def _audit_directory(directory: Path, index: int) -> Path:
    return Path(node_settings.partition(directory, index).audit_directory)


def _report(
    result: Report,
    known_lost: tuple[str, ...],
    common: CommonOptions,
    hints: list[str],
    *,
    root_checked: bool,
    lacks_root: bool,
) -> None:
    not_lost = sorted(set(known_lost) - {lost.log_id for lost in result.lost})
    if common.as_json:
        document = {
            "ok": result.ok and not not_lost and not lacks_root,
            "root_checked": root_checked,
            "missing_partitions": result.unread,
            "anchors": result.anchors,
            "anchors_before_first_record": result.anchors_before,
            "logs": [
                {
                    "partition": log.partition,
                    "first_record": log.first_record,
                    "records": log.records,
                    "checkpoints": log.checkpoints,
                    "checkpoints_cosigned": log.cosigned,
                    "records_covered": log.covered,
                    "sequences": list(log.sequences),
                }
                for log in result.logs
            ],
            "repeated_signer_names": result.repeated_names,
            "lost_logs": [
                {
                    "partition": lost.checkpoint.partition,
                    "log": lost.log_id,
                    "checkpoint": lost.checkpoint.number,
                    "records": lost.checkpoint.size,
                    "kept_by": list(lost.held_by),
                    "known": lost.known,
                }
                for lost in result.lost
            ],
            "findings": [
                {"partition": finding.partition, "what": finding.description} for finding in result.findings
            ],
        }
        click.echo(json.dumps(document))
    else:
        for log in result.logs:
            echo(
                f"partition {log.partition}: {format_count(log.records, 'record')} from index "
                f"{log.first_record}, {max(0, log.covered - log.first_record)} of them covered by "
                f"{format_count(log.checkpoints, 'checkpoint')} ({log.cosigned} cosigned)"
            )
        for name, count in sorted(result.repeated_names.items()):
            echo(
                f"{count} validly certified signing keys share the name {name}: that partition's disk was "
                "lost, which reset the start counter in the name"
            )
        for lost in result.lost:
            if lost.known:
                echo(f"partition {lost.checkpoint.partition}: known gap: {lost.description}")
    if result.ok:
        if not_lost:
            fail(f"log {not_lost[0]} is not lost", "omit --known-lost")
        if not (common.as_json or lacks_root):
            echo(f"the logs are intact; they agree with {result.anchors} checkpoints stored elsewhere")
            for line in _limitations(result):
                echo(line)
        return
    unread = [f"the log of partition {index} was not read" for index in result.unread]
    if not result.findings:
        fail(
            f"the verification is incomplete: {'; '.join(unread)}",
            "mhsm status\nwhen every partition is back in service, verify the pool or a new export",
            UNREACHABLE,
        )
    for line in unread:
        echo(line, err=True)
    for finding, count in Counter(result.findings).items():
        where = f"partition {finding.partition}" if finding.partition >= 0 else "all partitions"
        times = f" ({count} times)" if count > 1 else ""
        echo(f"{where}: {finding.description}{times}", err=True)
    # Log ids come from untrusted files and are printed to a terminal.
    ids = [lost.log_id for lost in result.lost if not lost.known and lost.log_id.isalnum()]
    unknown = " ".join(f"--known-lost {log_id}" for log_id in ids)
    hints = [f"if you know why a log is gone: {unknown}", *hints] if unknown else hints
    fail(
        f"the audit logs do not verify: {format_count(len(result.findings), 'finding')}",
        "\n".join(hints),
        exit_code=VERIFICATION,
    )


def _limitations(result: Report) -> Iterator[str]:
    if result.anchors_before:
        yield (
            f"{result.anchors_before} checkpoints stored elsewhere predate the oldest retained "
            "record and could not be compared"
        )
    for log in result.logs:
        uncovered = min(log.records, log.first_record + log.records - log.covered)
        if uncovered > 0:
            records = format_count(uncovered, "record")
            yield f"not checked: {records} after the last checkpoint of partition {log.partition}"


def _show(entry: Entry, *, as_json: bool) -> None:
    echo(_line(entry, as_json=as_json))


def _line(entry: Entry, *, as_json: bool) -> str:
    record = entry.record
    if as_json:
        return json.dumps({"partition": entry.partition, **record.document, "index": entry.position})
    outcome = "Success" if record.succeeded else record.reason
    details = f"{record.object_id} {record.algorithm}".strip()
    where = f"{record.time}  {entry.partition} {entry.position:>7}"
    return f"{where}  {record.operation:<24} {record.caller:<22} {outcome} {details}".rstrip()


def full_identity(caller: str, pool_id: str) -> str:
    """Expand a caller's short name, such as client/NAME, to the identity that appears in audit records."""
    is_short = caller and not caller.startswith((TOKEN_PREFIX, "spiffe://"))
    return f"spiffe://{pool_id}/{caller}" if is_short else caller


@contextmanager
def _progress(what: str, common: CommonOptions) -> Iterator[audit_calls.Progress]:
    columns = (TextColumn("{task.description}"), BarColumn(), DownloadColumn())
    with progress_display(*columns, as_json=common.as_json) as shown:
        task = shown.add_task(what, total=None)

        def progress(done: int, remaining: int) -> None:
            shown.update(task, completed=done, total=done + remaining)

        yield progress
