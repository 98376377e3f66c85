"""Reads a partition's audit log through its API, and reports the damaged records that it skips."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple, Protocol, TypeVar

from hsm_pool import limits
from hsm_pool.client import audit_calls
from hsm_pool.client.calls import Call
from hsm_pool.common.audit.audit_record import AuditRecord
from mhsm.audit.v1 import audit_pb2

T = TypeVar("T")
ReportDamage = Callable[[str], None]
"""Called with a message that names a damaged record."""


class Entry(NamedTuple):
    """An audit record, with the partition whose log has it and its index in that log."""

    partition: int
    position: int
    record: AuditRecord


class Caller(Protocol):
    """A ``Pool``, or a wrapper of one."""

    def call(self, call: Call[T], partition: int, /) -> T: ...


def damage_message(partition: int, index: int) -> str:
    return f"audit record {index} of partition {partition} is damaged; run mhsm audit verify"


def parse_entries(
    partition: int, lines: Iterable[tuple[int, str | bytes]], report_damage: ReportDamage
) -> Iterator[Entry]:
    """Yield the readable records. Each line comes with its index."""
    for index, line in lines:
        if record := AuditRecord.parse_or_none(line):
            yield Entry(partition, index, record)
        else:
            report_damage(damage_message(partition, index))


def read_entries(
    pool: Caller,
    partition: int,
    request: audit_pb2.QueryRecordsRequest,
    report_damage: ReportDamage,
    end: int = sys.maxsize,
) -> Iterator[Entry]:
    """Yield all records that match ``request``, in log order, up to but excluding index ``end``.

    ``request.start_index`` advances with the records. Pass the same request again to continue after an error,
    or to follow the log. Set ``request.page_size`` only if you need few records.
    """
    return parse_entries(partition, _read_lines(pool, partition, request, end), report_damage)


def _read_lines(
    pool: Caller, partition: int, request: audit_pb2.QueryRecordsRequest, end: int
) -> Iterator[tuple[int, str]]:
    request.page_size = request.page_size or limits.AUDIT_PAGE_RECORDS_MAX
    while request.start_index < end:
        page = pool.call(audit_calls.query_records(request), partition)
        for entry in page.records:
            if entry.index >= end:
                break
            request.start_index = entry.index + 1
            yield entry.index, entry.json
        request.start_index = min(page.next_index, end)
        if not page.next_page_token:
            return
