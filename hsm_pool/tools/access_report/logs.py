"""Reads a period of one pool's audit logs as a single stream, and detects missing records."""

from __future__ import annotations

import heapq
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from typing import Any, Final, TypeVar

from hsm_pool import limits
from hsm_pool.client import audit_calls
from hsm_pool.client.audit_records import parse_records
from hsm_pool.client.calls import Call
from hsm_pool.client.pool import Pool
from hsm_pool.common import timestamps
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.errors import AccessError, MHSMError, NotFresh, Overloaded
from mhsm.audit.v1 import audit_pb2

T = TypeVar("T")
_ATTEMPTS_MAX: Final = 4
_RETRY_SECONDS: Final = 0.25
_CLOCK_SKEW: Final = timedelta(seconds=limits.CLOCK_SKEW_SECONDS_MAX)
_DISORDER: Final = timedelta(minutes=5)
"""More than any request takes. A record has the time when its request began, but is written at the end."""


class Logs:
    """The records that a pool's partitions have when this object is created.

    ``report_gap`` is called with each reason why records may be missing.

    Raises:
        MHSMError: The caller may not read the logs, or no partition responds.
    """

    def __init__(self, pool: Pool, report_gap: Callable[[str], None]) -> None:
        self._pool, self._report_gap = pool, report_gap
        self._indexes: dict[int, range] = {}
        self._since = self._until = ""
        errors = {}
        for partition in range(limits.PARTITIONS):
            try:
                status = self._call(audit_calls.get_checkpoint(), partition)
            except AccessError:
                raise
            except MHSMError as error:
                errors[partition] = error
                continue
            self._indexes[partition] = range(status.first_index, status.size)
            if status.lost_records and status.failure:
                report_gap(f"partition {partition} cannot write its log")
        if not self._indexes:
            raise errors[0]
        for partition, failure in errors.items():
            self._report_missing(partition, failure.reason)

    def after_last_reset(self, until: str) -> str:
        """Return the time that follows the last reset before ``until``, or "" if there is none."""
        times = []
        for partition, indexes in self._indexes.items():
            with self._reading(partition):
                for end in range(indexes.stop, indexes.start, -limits.AUDIT_SCAN_RECORDS_MAX):
                    window = range(max(indexes.start, end - limits.AUDIT_SCAN_RECORDS_MAX), end)
                    pages = self._pages(partition, window, operation_name="Reset", until_time=until)
                    resets = (record for page in pages for record in self._parse(partition, page))
                    if committed := [reset.time for reset in resets if reset.is_replicated]:
                        times.append(_shift(max(committed), timedelta(milliseconds=1)))
                        break
        return max(times, default="")

    def select(self, since: str, until: str) -> int:
        """Restrict :meth:`read` to a period, and return the number of records that it will examine."""
        self._since, self._until = since, until
        self._check_beginnings()
        for partition, indexes in self._indexes.items():
            with self._reading(partition):
                low, high = indexes.start, indexes.stop
                while since and high - low > limits.AUDIT_PAGE_RECORDS_MAX:
                    middle = (low + high) // 2
                    found = self._time_at(partition, middle)
                    is_before = bool(found) and _shift(found, _DISORDER) < since
                    low, high = (middle, high) if is_before else (low, middle)
                self._indexes[partition] = range(low, indexes.stop)
        return sum(map(len, self._indexes.values()))

    def read(self, advance: Callable[[int], None]) -> Iterator[AuditRecord]:
        """Yield each request's record once. ``advance`` is called with the size of each page."""
        streams = [self._read_partition(partition, advance) for partition in self._indexes]
        yield from heapq.merge(*streams, key=lambda record: record.time)

    def _check_beginnings(self) -> None:
        """Report each log that begins too late, because of retention or because its disk was replaced."""
        begins: dict[int, str] = {}
        active: dict[int, list[str]] = {partition: [] for partition in self._indexes}
        for partition, indexes in self._indexes.items():
            with self._reading(partition):
                page = next(self._pages(partition, indexes), [])
                # :meth:`read` reports the damage that can affect the period.
                for index, record in parse_records(page, partition, lambda _: None):
                    begins.setdefault(partition, record.time)
                    for peer, times in active.items():
                        if _implies_running(peer, index, record):
                            times.append(record.time)
        for partition, begin in begins.items():
            is_replaced = min(active[partition], default=begin) < _shift(begin, -_CLOCK_SKEW)
            if (self._indexes[partition].start or is_replaced) and begin >= self._since:
                self._report_gap(f"the log of partition {partition} has no records before {begin}")

    def _read_partition(self, partition: int, advance: Callable[[int], None]) -> Iterator[AuditRecord]:
        # Every log has a copy of each write. Use that of the partition that served it, if possible.
        origins = {partition}
        if partition == min(self._indexes):
            origins |= set(range(limits.PARTITIONS)) - self._indexes.keys()
        remaining = len(self._indexes[partition])
        with self._reading(partition):
            for page in self._pages(partition, self._indexes[partition]):
                for record in self._parse(partition, page):
                    if record.time < self._since or record.partition not in origins:
                        continue
                    if record.lost_records:
                        self._report_gap(f"partition {partition} lost records before {record.time}")
                    if not self._until or record.time < self._until:
                        yield record
                remaining -= len(page)
                advance(len(page))
            if remaining:
                self._report_gap(f"{remaining} records are missing from the log of partition {partition}")

    def _pages(self, partition: int, indexes: range, **filters: Any) -> Iterator[list[audit_pb2.AuditRecord]]:
        request = audit_pb2.QueryRecordsRequest(
            start_index=indexes.start, page_size=limits.AUDIT_PAGE_RECORDS_MAX, **filters
        )
        while request.start_index < indexes.stop:
            page = self._call(audit_calls.query_records(request), partition)
            yield [entry for entry in page.records if entry.index < indexes.stop]
            if page.next_index <= request.start_index:
                return
            request.start_index = page.next_index

    def _parse(self, partition: int, page: list[audit_pb2.AuditRecord]) -> Iterator[AuditRecord]:
        return (record for _, record in parse_records(page, partition, self._report_gap))

    def _time_at(self, partition: int, index: int) -> str:
        """Return "" if the record is missing or damaged."""
        request = audit_pb2.QueryRecordsRequest(start_index=index, page_size=1)
        records = self._call(audit_calls.query_records(request), partition).records
        record = AuditRecord.parse_or_none(records[0].json) if records else None
        return record.time if record else ""

    def _call(self, call: Call[T], partition: int) -> T:
        """Call one partition. The client retries only the calls that any partition can serve."""
        for _ in range(_ATTEMPTS_MAX - 1):
            with suppress(NotFresh, Overloaded):
                return self._pool.call(call, partition)
            time.sleep(_RETRY_SECONDS)
        return self._pool.call(call, partition)

    @contextmanager
    def _reading(self, partition: int) -> Iterator[None]:
        try:
            yield
        except MHSMError as error:
            self._report_missing(partition, error.reason)

    def _report_missing(self, partition: int, reason: str) -> None:
        self._report_gap(f"the log of partition {partition} could not be read ({reason})")


def _implies_running(partition: int, index: int, record: AuditRecord) -> bool:
    """Return whether a record of any log shows that ``partition`` had already started.

    A new pool serves before all of its partitions have started. Each then activates the pool or asks a peer
    for the keys, which is assumed to happen within the first page of that peer's log.
    """
    return (
        index >= limits.AUDIT_PAGE_RECORDS_MAX - 1
        or record.partition == partition
        or record.caller == f"partition/{partition}"
    )


def _shift(timestamp: str, change: timedelta) -> str:
    shifted = datetime.fromisoformat(timestamp) + change
    return timestamps.from_datetime(shifted, "milliseconds")
