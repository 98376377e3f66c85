"""mhsm audit verify: verify the audit logs of an export or a pool, and state what they prove."""

from __future__ import annotations

import filecmp
import json
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

import click

from hsm_pool.cli.audit.audit_files import (
    load_root,
    read_checkpoints,
)
from hsm_pool.cli.audit.findings import fail_for_findings, reject_not_lost
from hsm_pool.cli.audit.log_access import (
    byte_progress,
    export_running_pool,
    fail_if_refused,
)
from hsm_pool.cli.common import trust_roots
from hsm_pool.cli.common.exit_codes import UNREACHABLE, fail
from hsm_pool.cli.common.files import refuse_existing
from hsm_pool.cli.common.officer_files import OfficersCommand
from hsm_pool.cli.common.options import (
    EXISTING_FILE,
    NEW_FILE,
    CommonOptions,
    as_administrator,
)
from hsm_pool.cli.common.output import format_count
from hsm_pool.cli.common.terminal import echo
from hsm_pool.client.command_lines import command, words
from hsm_pool.common import effects, timestamps
from hsm_pool.data_directory.pool_files import OWNER_ROOT
from hsm_pool.partition.audit.report import Report
from hsm_pool.tools.audit_export import layout
from hsm_pool.tools.audit_export.verification import pool_id_of, verify_export


@click.command("verify", cls=OfficersCommand, short_help="Verify audit logs, and report a pool's history.")
@click.argument(
    "directories",
    metavar="[DIRECTORY]...",
    nargs=-1,
    type=click.Path(path_type=Path, exists=True, file_okay=False),
)
@click.option(
    "--officer",
    "officer_files",
    multiple=True,
    type=EXISTING_FILE,
    help="Certificate of one of the first officers. Repeat the option or list the files, to give them all.",
)
@click.option(
    "--key",
    "key_names",
    multiple=True,
    metavar="NAME",
    help="Report this key's origin and users; repeatable. In a vault, NAME is VAULT/keys/NAME.",
)
@click.option("--html", type=NEW_FILE, help="Also write the history to this file, as one HTML page.")
@click.option(
    "--anchor",
    "anchors",
    multiple=True,
    type=EXISTING_FILE,
    help="A backup manifest, ceremony transcript or saved checkpoint that the logs must agree with.",
)
@click.option(
    "--owner-root",
    "owner_roots",
    multiple=True,
    type=EXISTING_FILE,
    help="Root certificate of a pool's owner (PEM) from a source that you trust; one for each pool.",
)
@trust_roots.integrity_only_option
@click.option(
    "--known-lost",
    multiple=True,
    metavar="LOG",
    help="Id of a log that is known to be lost, for example because its partition was replaced.",
)
@as_administrator
def verify(
    directories: tuple[Path, ...],
    officer_files: tuple[Path, ...],
    key_names: tuple[str, ...],
    html: Path | None,
    anchors: tuple[Path, ...],
    owner_roots: tuple[Path, ...],
    integrity_only: bool,
    known_lost: tuple[str, ...],
    common: CommonOptions,
) -> None:
    """Verify the audit logs in exports, a pool's data directory or (without DIRECTORY) the running pool.

    The verdict states the period that the logs prove, and whether they are sealed. With --officer, --key,
    --html or several exports, the command also reports the history of a pool and its predecessors:
    ceremonies, keys, recoveries, firmware, and what the evidence does not show.

    An export must lead back to the --officer certificates or to an --owner-root. Without either option, the
    root certificate in its pool's data directory is trusted.

    Exit code 6: a log was truncated, rewritten, reordered or deleted, a record was added to a sealed export,
    a signature is missing or forged, or a pool belongs to other officers.

    Exit code 5: nothing is forged, but the proof is incomplete. For example, a log was not read, or nobody
    whom you trust vouches for an export. It also means that a recovered pool may lack a revocation.

    Exit code 1: an --anchor file belongs to another pool or holds no checkpoint, DIRECTORY is neither an
    export nor a data directory, or a log named with --known-lost is not lost.
    """
    if not (officer_files or key_names or html or len(directories) > 1 or len(owner_roots) > 1):
        (directory,), (owner_root,) = directories or (None,), owner_roots or (None,)
        _verify_logs(directory, anchors, owner_root, integrity_only, known_lost, common)
        return
    if integrity_only:
        raise click.UsageError("--integrity-only cannot report a history, because it trusts any export")
    from hsm_pool.cli.audit import verify_history  # the other forms start faster without it

    refuse_existing(html)
    again = command(
        "mhsm audit verify {} --officer {} --owner-root {} --key {} --anchor {} --known-lost {}",
        *(directories, officer_files, owner_roots, key_names, anchors, known_lost),
    )
    trusted = verify_history.anchors(officer_files, owner_roots)
    checkpoints = _checkpoints(anchors)
    with _logs(directories, common) as found:
        if not (officer_files or owner_roots):
            trusted = verify_history.anchors((), list(_own_roots(found, common)))
        request = verify_history.Request(found, trusted, key_names, checkpoints, known_lost, html, again)
        verify_history.verify(request, common)


def _verify_logs(
    directory: Path | None,
    anchors: tuple[Path, ...],
    owner_root: Path | None,
    integrity_only: bool,
    known_lost: tuple[str, ...],
    common: CommonOptions,
) -> None:
    checkpoints = _checkpoints(anchors)
    is_export = directory is not None and layout.is_export(directory)
    hints = []
    if directory and is_export and not (owner_root or integrity_only):
        owner_root = next(_own_roots([directory], common), None)
        if owner_root and not _has_same_content(owner_root, directory / layout.OWNER_ROOT_FILE):
            hints.append(f"the export has another root than {owner_root}: for a lost pool, pass --owner-root")
    with _logs([directory] if directory else [], common) as (found,):
        result = _verify(found, checkpoints, owner_root, known_lost, common)
    if directory:
        newer = sorted(result.beyond & {path.name for path in anchors})
        hints += [f"if {name} is newer than these logs, take a newer export" for name in newer]
    root_checked = bool(owner_root) or not is_export
    lacks_root = not (root_checked or integrity_only)
    _report(result, known_lost, common, hints, root_checked=root_checked, lacks_root=lacks_root)
    if lacks_root:
        again = words("mhsm audit verify {} --anchor {} --known-lost {}", directory, anchors, known_lost)
        trust_roots.fail_without_root(again, "--owner-root", OWNER_ROOT)


def _checkpoints(anchors: Sequence[Path]) -> list[tuple[str, str]]:
    return [(text, path.name) for path in anchors for text in read_checkpoints(path)]


@contextmanager
def _logs(directories: Sequence[Path], common: CommonOptions) -> Iterator[Sequence[Path]]:
    """Yield the directories, or else a temporary export of the running pool."""
    if directories:
        yield directories
        return
    with tempfile.TemporaryDirectory(prefix="mhsm-audit-") as scratch:
        output = Path(scratch) / "export"
        with effects.disposable_files():
            export_running_pool(output, "read", common)
        yield [output]


def _own_roots(directories: Sequence[Path], common: CommonOptions) -> Iterator[Path]:
    """Yield the root certificate in the data directory of each pool, where that directory is known."""
    for directory in directories:
        with fail_if_refused():
            pool_id = pool_id_of(directory)
        own = (
            trust_roots.directory_of_pool(common.data_dir, pool_id)
            if layout.is_export(directory)
            else directory
        )
        if own and (file := layout.root_file(own)).is_file():
            yield file


def _has_same_content(first: Path, second: Path) -> bool:
    return second.is_file() and filecmp.cmp(first, second, shallow=False)


def _verify(
    directory: Path,
    anchors: list[tuple[str, str]],
    owner_root: Path | None,
    known_lost: tuple[str, ...],
    common: CommonOptions,
) -> Report:
    root = load_root(owner_root) if owner_root else None
    with fail_if_refused(), byte_progress("verify", common) as shown:
        return verify_export(
            directory, owner_root=root, anchors=anchors, known_lost=known_lost, progress=shown
        ).report


def _report(
    result: Report,
    known_lost: tuple[str, ...],
    common: CommonOptions,
    hints: list[str],
    *,
    root_checked: bool,
    lacks_root: bool,
) -> None:
    not_lost = set(known_lost) - {lost.log_id for lost in result.lost}
    if common.as_json:
        document = {
            "ok": result.ok and not not_lost and not lacks_root,
            "root_checked": root_checked,
            "sealed": result.sealed,
            "period": result.period
            and {"start": _time(result.period.start), "end": _time(result.period.end)},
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
                    "records_excluded": log.excluded,
                    "has_dropped_records": log.has_dropped_records,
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
        reject_not_lost(not_lost)
        if not (common.as_json or lacks_root):
            echo(_verdict(result))
            for line in _limitations(result, root_checked=root_checked):
                echo(line)
        return
    unread = [f"the log of partition {index} was not read" for index in result.unread]
    if not result.findings:
        fail(
            f"the verification is incomplete: {'; '.join(unread)}",
            "mhsm status\nwhen every partition is back in service, verify the pool or a new export",
            UNREACHABLE,
        )
    fail_for_findings(result, hints)


def _time(moment: datetime) -> str:
    return timestamps.from_datetime(moment, "milliseconds")


def _verdict(result: Report) -> str:
    agreement = f"they agree with {result.anchors} checkpoints stored elsewhere"
    if result.period is None:
        return f"the signed records are intact, but the three logs cover no common period; {agreement}"
    return f"the logs are intact from {_time(result.period.start)} to {_time(result.period.end)}; {agreement}"


def _limitations(result: Report, *, root_checked: bool) -> Iterator[str]:
    if result.sealed_at:
        yield f"sealed at {_time(result.sealed_at)}: the logs show nothing about later requests"
    else:
        yield "not sealed: later records may have existed, and their removal cannot be detected"
    if not root_checked:
        yield "not proved: whose pool this is, because the root certificate is the export's own"
    if result.anchors_before:
        yield (
            f"{result.anchors_before} checkpoints stored elsewhere predate the oldest retained "
            "record and could not be compared"
        )
    for log in result.logs:
        if log.removed:
            records = format_count(log.removed, "record")
            yield f"retention removed the first {records} of partition {log.partition}"
        if log.has_dropped_records:
            yield f"partition {log.partition} served requests without records while its log was unwritable"
        if log.excluded:
            records = format_count(log.excluded, "record")
            yield f"not checked: {records} after the last checkpoint of partition {log.partition}"
