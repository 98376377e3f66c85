"""Filters the audit records on disk, and divides the results into pages."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from hsm_pool import limits
from hsm_pool.common import timestamps
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.errors import InvalidField
from hsm_pool.partition.audit import files
from hsm_pool.partition.audit.reader import LogReader
from hsm_pool.partition.audit.summary import RESET, Summary

_TEXT = re.compile(r"[ -~]{0,200}")


def normalize_time(text: str) -> str:
    """Convert an ISO 8601 day or time to the format of audit records. Without an offset, it is in UTC.

    Raises:
        ValueError: The text is not a valid date or time.
    """
    return timestamps.from_datetime(timestamps.parse(text), "milliseconds")


def _parse_time(text: str, field: str) -> str:
    try:
        return normalize_time(text) if text else ""
    except ValueError:
        raise InvalidField(
            f"{field} must be ISO 8601 in UTC, such as 2026-01-31T12:00:00Z", field=field
        ) from None


@dataclass(frozen=True, slots=True)
class Filter:
    """The criteria that an audit record must meet to appear in the results of a query.

    A criterion that is left empty matches every record. Times use the format of :func:`normalize_time`.
    """

    from_time: str = ""
    until_time: str = ""
    operation_name: str = ""
    identity: str = ""
    result_type: str = ""
    key_name: str = ""

    def validated(self) -> Filter:
        """Return a caller's filter with normalized times.

        Raises:
            InvalidField: A value is too long or malformed.
        """
        for field in ("operation_name", "identity", "result_type", "key_name"):
            if not _TEXT.fullmatch(getattr(self, field)):
                raise InvalidField(f"{field} must be at most 200 printable ASCII characters", field=field)
        from_time = _parse_time(self.from_time, "from_time")
        return replace(self, from_time=from_time, until_time=_parse_time(self.until_time, "until_time"))

    def excludes(self, summary: Summary) -> bool:
        """Return whether none of the summarized records can match."""
        return (
            summary.latest < self.from_time
            or "" < self.until_time <= summary.earliest
            or (self.operation_name == RESET and not summary.has_reset)
        )

    def matches(self, line: bytes) -> bool:
        """A damaged record matches every filter, so that the caller can report it."""
        record = AuditRecord.parse_or_none(line)
        if record is None:
            return True
        return (
            self.operation_name in {"", record.operation}
            and record.time >= self.from_time
            and (not self.until_time or record.time < self.until_time)
            and self.identity in {"", record.identity}
            and self.result_type in {"", record.document["resultType"]}
            and self.key_name.lower() in {"", record.object_id.lower()}
        )


@dataclass(frozen=True, slots=True)
class Page:
    """One page of query results: (index, record) pairs, and the index at which the next page starts."""

    records: list[tuple[int, bytes]]
    next_index: int
    more: bool


def first_index(directory: Path) -> int:
    """Return the index of the oldest retained record."""
    existing = files.list_files(directory, files.RECORDS)
    return files.first_in_name(existing[0]) if existing else 0


def records_from(directory: Path, start: int) -> Iterator[tuple[int, bytes]]:
    """Yield (index, record) starting at ``start``, skipping records that are no longer retained."""
    return LogReader(directory).records(start)


def matching(
    reader: LogReader, wanted: Filter, start: int = 0, end: int = sys.maxsize
) -> Iterator[tuple[int, bytes]]:
    """Yield (index, record) for every match from index ``start`` to before index ``end``."""
    return ((index, record) for index, record in _scan(reader, wanted, start, end) if record is not None)


def page(reader: LogReader, start: int, end: int, size: int, wanted: Filter) -> Page:
    """Return at most ``size`` audit records that match the filter ``wanted``.

    The search starts at index ``start`` and stops before index ``end``. Each call scans a limited number of
    records, so a page can be short even though more matches follow.
    """
    records: list[tuple[int, bytes]] = []
    page_bytes, next_index = 0, start
    for examined, (index, record) in enumerate(_scan(reader, wanted, start, end)):
        at_scan_limit = examined >= limits.AUDIT_SCAN_RECORDS_MAX
        if len(records) == size or page_bytes >= limits.AUDIT_PAGE_BYTES or at_scan_limit:
            return Page(records, next_index, more=True)
        next_index = index + 1
        if record is not None:
            records.append((index, record))
            page_bytes += len(record)
    # If damage has merged records, the files end before ``end``.
    return Page(records, next_index, more=False)


def _scan(reader: LogReader, wanted: Filter, start: int, end: int) -> Iterator[tuple[int, bytes | None]]:
    """Yield each index that was examined, with its record if that matches."""
    if start >= end:
        return
    is_unfiltered = wanted == Filter()
    for index, record in reader.scan(start, end, None if is_unfiltered else wanted.excludes):
        line = record and record[: limits.AUDIT_LINE_BYTES_MAX]
        yield index, line if line and (is_unfiltered or wanted.matches(line)) else None
