"""Reports why audit logs failed verification."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from typing import NoReturn

from hsm_pool.cli.common.exit_codes import VERIFICATION, fail
from hsm_pool.cli.common.output import format_count
from hsm_pool.cli.common.terminal import echo
from hsm_pool.partition.audit.report import Report


def fail_for_findings(report: Report, hints: Sequence[str] = (), logs: str = "the audit logs") -> NoReturn:
    for index in report.unread:
        echo(f"the log of partition {index} was not read", err=True)
    for finding, count in Counter(report.findings).items():
        where = f"partition {finding.partition}" if finding.partition >= 0 else "all partitions"
        times = f" ({count} times)" if count > 1 else ""
        echo(f"{where}: {finding.description}{times}", err=True)
    # Log ids come from untrusted files and are printed to a terminal.
    ids = [lost.log_id for lost in report.lost if not lost.known and lost.log_id.isalnum()]
    unknown = " ".join(f"--known-lost {log_id}" for log_id in ids)
    hints = [f"if you know why a log is gone: {unknown}", *hints] if unknown else hints
    fail(
        f"{logs} do not verify: {format_count(len(report.findings), 'finding')}",
        "\n".join(hints),
        exit_code=VERIFICATION,
    )


def reject_not_lost(log_ids: Collection[str]) -> None:
    """Fail if ``--known-lost`` named logs that are not lost."""
    if log_ids:
        fail(f"log {min(log_ids)} is not lost", "omit --known-lost")
