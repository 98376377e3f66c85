"""mhsm audit tail and query: show audit records."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import asdict, replace
from datetime import datetime
from itertools import chain
from pathlib import Path

import click

from hsm_pool.cli.audit import stopped_logs, time_order
from hsm_pool.cli.audit.exported_logs import ExportedLogs
from hsm_pool.cli.audit.gaps import Gaps
from hsm_pool.cli.audit.log_access import (
    chosen_partitions_option,
    with_hint_to_stop,
)
from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.options import (
    CommonOptions,
    as_administrator,
)
from hsm_pool.cli.common.suggestions import command_line_with
from hsm_pool.cli.common.terminal import echo, warn
from hsm_pool.cli.common.time_options import TIME, audit_time
from hsm_pool.client import audit_calls
from hsm_pool.client.audit_records import Entry, read_entries
from hsm_pool.client.pool import Pool
from hsm_pool.client.transport.outages import Outages
from hsm_pool.common.audit.audit_record import TOKEN_PREFIX
from hsm_pool.errors import MHSMError
from hsm_pool.partition.audit.query import Filter
from hsm_pool.tools.audit_export import layout
from mhsm.audit.v1 import audit_pb2

_POLL_SECONDS = 0.5
_QUERY_RECORDS_MAX = 1_000_000


@click.command("tail")
@click.option(
    "--lines",
    type=click.IntRange(0, 1000),
    default=20,
    show_default=True,
    metavar="N",
    help="Number of records to show.",
)
@click.option("--follow", is_flag=True, help="Print new records until interrupted.")
@chosen_partitions_option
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


@click.command("query")
@click.argument("export", type=click.Path(path_type=Path, exists=True, file_okay=False), required=False)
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
    help="Show only the earliest N matching records.",
)
@click.option(
    "--format",
    "schema",
    type=click.Choice(["mhsm", "azure"]),
    default="mhsm",
    show_default=True,
    help="With azure, print the JSON lines that diagnostic settings deliver.",
)
@chosen_partitions_option
@as_administrator
def query(
    export: Path | None,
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

    With EXPORT, a directory from mhsm audit export is read instead. It is first checked against its own root
    certificate, and each record that no valid checkpoint covers is marked as not covered.

    If a log could not be read, the others' records are shown, and the exit code is 5. If a record is damaged
    or the export fails that check, it is 6.
    """
    gaps = Gaps(chosen)
    period = audit_time(since), audit_time(until)
    wanted = Filter(*period, operation_name, identity, result_type or "", key_name)
    shown, has_more = 0, False
    with ExitStack() as stack:
        connection = exported = None
        if export or layout.is_export(common.data_dir):
            exported = ExportedLogs(export or common.data_dir, gaps, common)
            pool_id = exported.pool_id
            logs = [exported.entries(index, _valid(wanted, pool_id)) for index in gaps.read]
        elif stopped := stopped_logs.find(common.data_dir):
            pool_id = stopped.pool_id
            valid = _valid(wanted, pool_id)
            logs = [stopped.entries(index, valid, gaps.report_damage) for index in stopped.select(gaps)]
        else:
            pool = stack.enter_context(common.connect())
            stack.enter_context(with_hint_to_stop(common))
            connection = pool.connection
            pool_id = connection.pool_id
            # One more record shows whether more match. Azure's schema omits some, so it may need them all.
            needed = (limit or _QUERY_RECORDS_MAX) + 1 if schema == "mhsm" else None
            logs = _served_entries(pool, gaps, wanted, needed)
        entries = time_order.in_time_order(
            chain(*logs), lambda count: echo(f"mhsm: read {count:,} records", err=True)
        )
        if schema == "azure":
            from hsm_pool.cli.audit.azure_format import azure_lines  # only this schema needs the cloud

            # Azure's schema has no field for a mark.
            records = (entry.record for entry in entries if not exported or exported.covers(entry))
            lines = azure_lines(pool_id, connection, records)
        else:
            lines = (_line(entry, as_json=common.as_json, exported=exported) for entry in entries)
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


def _served_entries(pool: Pool, gaps: Gaps, wanted: Filter, needed: int | None) -> list[Iterator[Entry]]:
    fields = asdict(wanted) | {"identity": full_identity(wanted.identity, pool.connection.pool_id)}
    fields["from_time"] = wanted.from_time or audit_calls.view_start(pool.connection)
    outages = Outages(gaps.wanted)

    def read_log(index: int) -> Iterator[Entry]:
        with gaps.skip_if_unavailable(outages, index):
            request = audit_pb2.QueryRecordsRequest(**fields)
            entries = read_entries(pool, index, request, gaps.report_damage)
            yield from time_order.narrowing(entries, request, needed) if needed else entries

    return list(map(read_log, outages.available))


def _valid(wanted: Filter, pool_id: str) -> Filter:
    return replace(wanted, identity=full_identity(wanted.identity, pool_id)).validated()


def _show(entry: Entry, *, as_json: bool) -> None:
    echo(_line(entry, as_json=as_json))


def _line(entry: Entry, *, as_json: bool, exported: ExportedLogs | None = None) -> str:
    record = entry.record
    if as_json:
        mark = {"covered": exported.covers(entry)} if exported else {}
        place = {"partition": entry.partition, "index": entry.position}
        return json.dumps({"partition": entry.partition, **record.document, **place, **mark})
    outcome = "Success" if record.succeeded else record.reason
    details = f"{record.object_id} {record.algorithm}".strip()
    where = f"{record.time}  {entry.partition} {entry.position:>7}"
    if exported and not exported.covers(entry):
        where += "  NOT COVERED"
    return f"{where}  {record.operation:<24} {record.caller:<22} {outcome} {details}".rstrip()


def full_identity(caller: str, pool_id: str) -> str:
    """Expand a caller's short name, such as client/NAME, to the identity that appears in audit records."""
    is_short = caller and not caller.startswith((TOKEN_PREFIX, "spiffe://"))
    return f"spiffe://{pool_id}/{caller}" if is_short else caller
