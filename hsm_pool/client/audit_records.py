"""Reads a partition's audit log page by page, and reports the damaged records that it skips."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from hsm_pool import limits
from hsm_pool.client import audit_calls
from hsm_pool.client.pool import Pool
from hsm_pool.common.audit.audit_record import AuditRecord
from mhsm.audit.v1 import audit_pb2

ReportDamage = Callable[[str], None]
"""Called with a message that names a damaged record."""


def damage_message(partition: int, index: int) -> str:
    return f"audit record {index} of partition {partition} is damaged; run mhsm audit verify"


def parse_records(
    entries: Iterable[audit_pb2.AuditRecord], partition: int, report_damage: ReportDamage
) -> Iterator[tuple[int, AuditRecord]]:
    """Yield the index and content of each readable record."""
    for entry in entries:
        if record := AuditRecord.parse_or_none(entry.json):
            yield entry.index, record
        else:
            report_damage(damage_message(partition, entry.index))


def read_records(
    pool: Pool, partition: int, start_index: int, report_damage: ReportDamage
) -> Iterator[AuditRecord]:
    """Yield the records from ``start_index`` to the end of the log."""
    request = audit_pb2.QueryRecordsRequest(start_index=start_index, page_size=limits.AUDIT_PAGE_RECORDS_MAX)
    while True:
        page = pool.call(audit_calls.query_records(request), partition)
        yield from (record for _, record in parse_records(page.records, partition, report_damage))
        if not page.next_page_token:
            return
        request.page_token = page.next_page_token
