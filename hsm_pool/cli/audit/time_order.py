"""Sorts audit records by time. A log has them in the order in which their requests ended."""

from __future__ import annotations

import heapq
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from typing import Final

import orjson

from hsm_pool.client.audit_records import Entry
from hsm_pool.common.audit.audit_record import AuditRecord
from mhsm.audit.v1 import audit_pb2

_PROGRESS_RECORDS: Final = 100_000


def in_time_order(entries: Iterable[Entry], report: Callable[[int], None]) -> Iterator[Entry]:
    """Yield entries by time, partition and index. ``report`` is called with the count of a long input.

    SQLite moves what does not fit in its cache to a temporary file, so memory use is constant.

    Raises:
        OSError: The temporary file cannot be written.
    """

    def rows() -> Iterator[tuple[str, int, int, bytes]]:
        for count, (partition, position, record) in enumerate(entries, start=1):
            if count % _PROGRESS_RECORDS == 0:
                report(count)
            yield record.time, partition, position, orjson.dumps(record.document)

    try:
        with closing(sqlite3.connect("")) as database:
            database.execute("CREATE TABLE entries (time, log, position, document)")
            database.executemany("INSERT INTO entries VALUES (?, ?, ?, ?)", rows())
            query = "SELECT log, position, document FROM entries ORDER BY time, log, position"
            for partition, position, document in database.execute(query):
                yield Entry(partition, position, AuditRecord(orjson.loads(document)))
    except sqlite3.OperationalError as error:
        raise OSError(f"the records cannot be sorted in the temporary directory: {error}") from None


def narrowing(
    entries: Iterable[Entry], request: audit_pb2.QueryRecordsRequest, count: int
) -> Iterator[Entry]:
    """Yield the entries that ``request`` reads, and end its period once it has the ``count`` earliest so far.

    The partition can then skip the rest of its log, except where that has an earlier record.
    """
    earliest: list[str] = []
    for entry in entries:
        earliest.append(entry.record.time)
        if len(earliest) == 2 * count:
            earliest = heapq.nsmallest(count, earliest)
            request.until_time = earliest[-1]
        yield entry
