"""Fetches new audit records from all partitions for the console, and verifies the audit logs."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from hsm_pool.cli.common.exit_codes import Failure
from hsm_pool.client import audit_calls
from hsm_pool.client.audit_records import Entry, read_entries
from hsm_pool.client.pool import Pool
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.common.process.threads import NO_THREAD, try_start
from hsm_pool.console import processes
from hsm_pool.console.own_reads import OwnReads
from hsm_pool.errors import InvalidField, MHSMError, PermissionDenied
from mhsm.audit.v1 import audit_pb2

RECORDS_SHOWN: Final = 50
WINDOWS: Final = (100, 2_000, 20_000)
"""The numbers of a partition's newest records to search, in order.

If too few records in one window match the filter, the next larger window is searched.
"""
DENIED: Final = "PERMISSION_DENIED"
_DAMAGED_SHOWN: Final = 5
_VIEWS_MAX: Final = 8
_VERIFY_SECONDS: Final = 1800.0


@dataclass(frozen=True, slots=True)
class Filter:
    """Selects audit records with the filters of ``mhsm audit query``.

    In addition to "Success" and "Failed", ``result`` may be "Denied", which selects permission errors.
    """

    operation: str = ""
    identities: tuple[str, ...] = ("",)
    """The alternatives for the caller; "" matches any."""
    key: str = ""
    result: str = ""
    tools: tuple[str, ...] = ()
    """The callers as which the simulator's own commands read the pool."""

    @property
    def result_type(self) -> str:
        return "Failed" if self.result == "Denied" else self.result

    def request(self, identity: str, start: int, since: str) -> audit_pb2.QueryRecordsRequest:
        """Build a request from index ``start`` with the filters that :meth:`admits` leaves out."""
        return audit_pb2.QueryRecordsRequest(
            start_index=start,
            from_time=since,
            operation_name=self.operation,
            identity=identity,
            key_name=self.key,
            result_type=self.result_type,
        )

    def admits(self, record: AuditRecord, own_reads: OwnReads) -> bool:
        """Return whether a fetched audit record meets the filter conditions that partitions cannot check.

        Unless the filter names an operation, the console's own reads are hidden if they were not denied. So
        are successful routine operations and, without a filter for the caller, the lookups of the tools.
        """
        if self.result == "Denied":
            return record.code == DENIED
        if self.operation or record.code == DENIED:
            return True
        if not record.succeeded:
            return not own_reads.includes(record)
        is_lookup = record.traits.lists or record.operation == "GetRestore"  # mhsm status sends it
        if is_lookup and record.caller in self.tools and not any(self.identities):
            return False
        return not record.traits.routine and not own_reads.includes(record)


@dataclass(slots=True)
class _Cursor:
    next_index: int = 0
    records: deque[Entry] = field(default_factory=lambda: deque(maxlen=RECORDS_SHOWN))
    damage: list[str] = field(default_factory=list)

    def report_damage(self, message: str) -> None:
        if message not in self.damage and len(self.damage) < _DAMAGED_SHOWN:
            self.damage.append(message)


class AuditFeed:
    """Caches the newest matching audit records for each recently used filter. Thread-safe."""

    def __init__(self, own_reads: OwnReads) -> None:
        self._own_reads = own_reads
        self._lock = threading.Lock()
        self._views: dict[tuple[Pool, Filter], dict[tuple[int, str], _Cursor]] = {}

    def newest(self, pool: Pool, wanted: Filter) -> tuple[list[Entry], dict[int, str], list[str]]:
        """Return the most recent audit records that match the filter, together with any read errors.

        The records are sorted newest first. The errors are a dict from the index of each partition that could
        not be read to its error message. The last list has a message for each damaged record.

        Raises:
            MHSMError: The request is invalid or denied, or no partition could be read.
        """
        with self._lock:
            cursors = self._views[pool, wanted] = self._views.pop((pool, wanted), {})
            if len(self._views) > _VIEWS_MAX:
                del self._views[next(iter(self._views))]
            errors: dict[int, MHSMError] = {}
            for partition in pool.connection.partitions:
                try:
                    for identity in wanted.identities:
                        cursor = cursors.setdefault((partition.index, identity), _Cursor())
                        _advance(pool, partition.index, identity, wanted, cursor, self._own_reads)
                except (InvalidField, PermissionDenied):
                    raise
                except MHSMError as error:
                    errors[partition.index] = error
            if len(errors) == len(pool.connection.partitions):
                raise errors[0]
            damage = list(dict.fromkeys(each for cursor in cursors.values() for each in cursor.damage))
            # A change is in all three logs. Prefer the copy of the partition that served it.
            entries = sorted(
                (entry for cursor in cursors.values() for entry in cursor.records),
                key=lambda entry: entry.partition == entry.record.partition,
            )
        unique = {entry.record.correlation_id: entry for entry in entries}
        ordered = sorted(unique.values(), key=lambda entry: (entry.record.time, entry.position), reverse=True)
        return ordered[:RECORDS_SHOWN], {index: error.message for index, error in errors.items()}, damage


def _advance(
    pool: Pool, index: int, identity: str, wanted: Filter, cursor: _Cursor, own_reads: OwnReads
) -> None:
    size = pool.call(audit_calls.get_checkpoint(), index).size  # not audited, unlike a query
    if size < cursor.next_index:  # the partition was replaced and has a new log
        cursor.next_index = 0
        cursor.records.clear()
        cursor.damage.clear()
    if cursor.next_index and size <= cursor.next_index + len(wanted.identities):
        return  # the only new records are those of the previous queries
    for window in WINDOWS:
        start = max(cursor.next_index, size - window)
        request = wanted.request(identity, start, audit_calls.view_start(pool.connection))
        entries = read_entries(pool, index, request, cursor.report_damage)
        admitted = deque(
            (entry for entry in entries if wanted.admits(entry.record, own_reads)), RECORDS_SHOWN
        )
        if len(admitted) == RECORDS_SHOWN or start == cursor.next_index:
            break
    cursor.records.extend(admitted)
    cursor.next_index = request.start_index


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a verification: the output of ``mhsm audit verify --json``, or an error message."""

    at: datetime
    report: dict[str, Any]
    error: str = ""


class Verification:
    """Verifies the integrity of the audit logs in a background thread, one run at a time. Thread-safe."""

    def __init__(self) -> None:
        self._running = threading.Lock()
        self.outcome: Outcome | None = None

    @property
    def is_running(self) -> bool:
        return self._running.locked()

    def start(self, words: Sequence[str], data_directory: Path) -> None:
        """Run the command line ``words`` in the background, unless a verification is already running."""

        def verify() -> None:
            began = datetime.now(UTC)
            try:
                self.outcome = Outcome(began, processes.run(words, data_directory, _VERIFY_SECONDS))
            except (Failure, OSError) as error:
                self.outcome = Outcome(began, {}, str(error))
            finally:
                self._running.release()

        thread = threading.Thread(target=verify, name="verify", daemon=True)
        if self._running.acquire(blocking=False) and not try_start(thread):
            self.outcome = Outcome(datetime.now(UTC), {}, NO_THREAD)
            self._running.release()
