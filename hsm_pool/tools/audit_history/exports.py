"""Verifies one export, and turns the result into evidence for a history."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from datetime import datetime
from pathlib import Path

from cryptography import x509

from hsm_pool.common import timestamps
from hsm_pool.limits import PARTITIONS
from hsm_pool.partition.audit.report import Report
from hsm_pool.tools.audit_export.verification import verify_export
from hsm_pool.tools.audit_history.evidence import Export, PoolEvidence, Records
from security_domain import certificates


def read(
    directory: Path,
    key_names: Collection[str] = (),
    anchors: Sequence[tuple[str, str]] = (),
    known_lost: Collection[str] = (),
    progress: Callable[[int, int], None] = lambda _done, _remaining: None,
) -> tuple[Report, PoolEvidence | None]:
    """Verify the logs against the export's own root. There is no evidence if the report has findings.

    Raises:
        InputRefused: The directory has no logs or no root.
    """
    records = Records(key_names)
    verified = verify_export(
        directory,
        anchors=anchors,
        known_lost=known_lost,
        observe=lambda _partition, _index, line, sequence: records.add(line, sequence),
        progress=progress,
    )
    report = verified.report
    if report.findings and _only_replaced_logs_are_lost(report, records):
        report = replace(report, findings=[])
    if report.findings:
        return report, None
    periods = {log.partition: [_time(each) for each in log.period] for log in report.logs if log.period}
    export = Export(
        path=str(directory),
        start=max((start for start, _ in periods.values()), default=""),
        end=min((end for _, end in periods.values()), default=""),
        log_ends={partition: end for partition, (_, end) in periods.items()},
        is_sealed=report.sealed,
        records=sum(log.records - log.excluded for log in report.logs),
        excluded=sum(log.excluded for log in report.logs),
        removed=sum(log.removed for log in report.logs),
        lost_logs=tuple(lost.checkpoint.partition for lost in report.lost),
        client_root=_digest(verified.roots.client_ca),
    )
    roots = {"owner": _digest(verified.roots.owner), "platform": _digest(verified.roots.platform)}
    return report, PoolEvidence(verified.pool_id, roots, records, (export,))


def _time(moment: datetime) -> str:
    return timestamps.from_datetime(moment, "milliseconds")


def _digest(certificate: x509.Certificate | None) -> str:
    return certificates.digest(certificate) if certificate else ""


def _only_replaced_logs_are_lost(report: Report, records: Records) -> bool:
    """Return whether each finding is a log that was lost with a partition whose replacement is in the log."""
    is_only_loss = all(finding.is_lost_log for finding in report.findings)
    if not is_only_loss or sum(bool(log.log_id) for log in report.logs) < PARTITIONS:
        return False
    try:
        replaced = Counter(record.properties.get("replacedPartition") for record in records.events())
    except (ValueError, TypeError):
        return False
    return Counter(finding.partition for finding in report.findings) <= replaced
