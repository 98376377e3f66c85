"""Reads a period of one pool's audit logs as a single stream, and detects missing records."""

from __future__ import annotations

import heapq
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from typing import Final, TypeVar

from hsm_pool import limits
from hsm_pool.client import audit_calls
from hsm_pool.client.audit_records import read_entries
from hsm_pool.client.calls import Call
from hsm_pool.client.pool import Pool
from hsm_pool.common import timestamps
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.errors import AccessError, MHSMError, NotFresh, Overloaded
from hsm_pool.partition.audit.summary import RESET
from mhsm.audit.v1 import audit_pb2

T = TypeVar("T")
_ATTEMPTS_MAX: Final = 4
_RETRY_SECONDS: Final = 0.25
_PROGRESS_RECORDS: Final = 1000
_CLOCK_SKEW: Final = timedelta(seconds=limits.CLOCK_SKEW_SECONDS_MAX)


class _Retrying:
    """The client retries only the calls that any partition can serve."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool

    def call(self, call: Call[T], partition: int) -> T:
        for _ in range(_ATTEMPTS_MAX - 1):
            with suppress(NotFresh, Overloaded):
                return self._pool.call(call, partition)
            time.sleep(_RETRY_SECONDS)
        return self._pool.call(call, partition)


class Logs:
    """The records that a pool's partitions have when this object is created.

    ``report_gap`` is called with each reason why records may be missing.

    Raises:
        MHSMError: The caller may not read the logs, or no partition responds.
    """

    def __init__(self, pool: Pool, report_gap: Callable[[str], None]) -> None:
        self._pool, self._report_gap = _Retrying(pool), report_gap
        self._indexes: dict[int, range] = {}
        self._since = self._until = ""
        errors = {}
        for partition in range(limits.PARTITIONS):
            try:
                status = self._pool.call(audit_calls.get_checkpoint(), partition)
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
        """Return the time that follows the last reset before ``until``, or "" if there is none.

        A partition reads only the blocks of its log that contain a reset.
        """
        times = []
        for partition, indexes in self._indexes.items():
            with self._reading(partition):
                for end in range(indexes.stop, indexes.start, -limits.AUDIT_SCAN_RECORDS_MAX):
                    start = max(indexes.start, end - limits.AUDIT_SCAN_RECORDS_MAX)
                    request = audit_pb2.QueryRecordsRequest(
                        start_index=start, operation_name=RESET, until_time=until
                    )
                    entries = read_entries(self._pool, partition, request, self._report_gap, end)
                    resets = (entry.record for entry in entries)
                    if committed := [reset.time for reset in resets if reset.is_replicated]:
                        times.append(_shift(max(committed), timedelta(milliseconds=1)))
                        break
        return max(times, default="")

    def select(self, since: str, until: str) -> int:
        """Restrict :meth:`read` to a period, and return the number of records that it will examine."""
        self._since, self._until = since, until
        self._check_beginnings()
        for partition, indexes in self._indexes.items() if since else ():
            with self._reading(partition):
                request = audit_pb2.QueryRecordsRequest(
                    start_index=indexes.start, from_time=since, page_size=1
                )
                entries = read_entries(self._pool, partition, request, _ignore, indexes.stop)
                first = next((entry.position for entry in entries), indexes.stop)
                # If the record before the period is missing or damaged, it may have been in the period.
                self._indexes[partition] = range(max(indexes.start, first - 1), indexes.stop)
        return sum(map(len, self._indexes.values()))

    def read(self, advance: Callable[[int], None]) -> Iterator[AuditRecord]:
        """Yield each request's record once. ``advance`` is called with numbers of records examined."""
        streams = [self._read_partition(partition, advance) for partition in self._indexes]
        yield from heapq.merge(*streams, key=lambda record: record.time)

    def _check_beginnings(self) -> None:
        """Report each log that begins too late, because of retention or because its disk was replaced."""
        begins: dict[int, str] = {}
        active: dict[int, list[str]] = {partition: [] for partition in self._indexes}
        for partition, indexes in self._indexes.items():
            with self._reading(partition):
                request = audit_pb2.QueryRecordsRequest(start_index=indexes.start)
                end = min(indexes.stop, indexes.start + limits.AUDIT_PAGE_RECORDS_MAX)
                for _, index, record in read_entries(self._pool, partition, request, _ignore, end):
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
        indexes = self._indexes[partition]
        remaining = len(indexes)

        def report_damage(message: str) -> None:
            nonlocal remaining
            remaining -= 1
            self._report_gap(message)

        # Without a filter, the count shows whether records are missing.
        request = audit_pb2.QueryRecordsRequest(start_index=indexes.start)
        entries = read_entries(self._pool, partition, request, report_damage, indexes.stop)
        with self._reading(partition):
            for count, (_, _, record) in enumerate(entries, start=1):
                remaining -= 1
                if count % _PROGRESS_RECORDS == 0:
                    advance(_PROGRESS_RECORDS)
                if record.time < self._since or record.partition not in origins:
                    continue
                if record.lost_records:
                    self._report_gap(f"partition {partition} lost records before {record.time}")
                if not self._until or record.time < self._until:
                    yield record
            advance(len(indexes) % _PROGRESS_RECORDS)
            if remaining:
                self._report_gap(f"{remaining} records are missing from the log of partition {partition}")

    @contextmanager
    def _reading(self, partition: int) -> Iterator[None]:
        try:
            yield
        except MHSMError as error:
            self._report_missing(partition, error.reason)

    def _report_missing(self, partition: int, reason: str) -> None:
        self._report_gap(f"the log of partition {partition} could not be read ({reason})")


def _ignore(_: str) -> None:
    """:meth:`Logs.read` reports the damage that can affect the period."""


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
