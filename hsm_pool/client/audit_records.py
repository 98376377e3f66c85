"""Reads a partition's audit log page by page."""

from __future__ import annotations

from collections.abc import Iterator

from hsm_pool import limits
from hsm_pool.client import audit_calls
from hsm_pool.client.pool import Pool
from hsm_pool.common.audit_record import AuditRecord
from mhsm.audit.v1 import audit_pb2


def read_records(pool: Pool, partition: int, start_index: int) -> Iterator[AuditRecord]:
    """Yield the records from ``start_index`` to the end of the log."""
    request = audit_pb2.QueryRecordsRequest(start_index=start_index, page_size=limits.AUDIT_PAGE_RECORDS_MAX)
    while True:
        page = pool.call(audit_calls.query_records(request), partition)
        yield from (AuditRecord.parse(entry.json) for entry in page.records)
        if not page.next_page_token:
            return
        request.page_token = page.next_page_token
