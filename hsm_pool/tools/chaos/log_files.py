"""Reads a partition's audit log from its disk, which works while the partition is dead or paused."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from hsm_pool.client.audit_records import Entry, ReportDamage, parse_entries
from hsm_pool.client.connection import PartitionConnection
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.partition.audit import files, framing, query
from hsm_pool.partition.audit.reader import BLOCK_RECORDS, LogReader


class LogUnavailable(OSError):
    """The records that are needed cannot be read on this machine."""


class LogFiles:
    """One partition's log. The constructor and the methods raise OSError if it cannot be read."""

    def __init__(self, partition: PartitionConnection) -> None:
        self._partition = partition.index
        self._reader = LogReader(_directory(partition), _raise_unless_removed)

    def size(self) -> int:
        """Return the index of the next record."""
        first = files.first_in_name(files.list_files(self._reader.directory, files.RECORDS)[-1])
        return first + sum(1 for _ in self._reader.records(first))

    def read(self, since: str, report_damage: ReportDamage, start: int = 0) -> Iterator[Entry]:
        """Yield the readable records from the time ``since`` and the index ``start``, in log order."""
        lines = query.matching(self._reader, query.Filter(since), start)
        return parse_entries(self._partition, lines, report_damage)

    def newest_first(self) -> Iterator[AuditRecord]:
        """Yield the readable records in reverse log order."""
        window = 4 * BLOCK_RECORDS
        for end in range(self.size(), query.first_index(self._reader.directory), -window):
            lines = [line for _, line in self._reader.records(max(0, end - window), end)]
            yield from filter(None, map(AuditRecord.parse_or_none, reversed(lines)))


def _raise_unless_removed(error: Exception) -> None:
    if not isinstance(error, FileNotFoundError):  # the partition has just removed its oldest file
        raise LogUnavailable(str(error)) from None


class Tail:
    """Follows a log as it grows, from the start of its newest file. Raises OSError if that is unreadable."""

    def __init__(self, partition: PartitionConnection) -> None:
        self._directory = _directory(partition)
        self._first = files.first_in_name(files.list_files(self._directory, files.RECORDS)[-1])
        """The index in the name of the file that is being read."""
        self._position = 0
        """The position in that file of the last record that was returned."""

    def containing(self, text: str) -> list[AuditRecord]:
        """Return the new records that contain ``text``. The others are not parsed, to keep up with a load."""
        wanted = text.encode()
        return list(filter(None, (AuditRecord.parse_or_none(line) for line in self._new() if wanted in line)))

    def _new(self) -> Iterator[bytes]:
        for path in files.list_files(self._directory, files.RECORDS):
            first = files.first_in_name(path)
            if first < self._first:
                continue
            if first > self._first:
                self._first = first
                self._position = 0
            for position, line in framing.read_records(path, self._position):
                if position > self._position:
                    self._position = position
                    yield line


def _directory(partition: PartitionConnection) -> Path:
    if not partition.is_here:
        raise LogUnavailable(f"the audit log of partition {partition.index} is on another machine")
    directory = Path(partition.data_directory) / "audit"
    if not files.list_files(directory, files.RECORDS):
        raise LogUnavailable(f"the audit log of partition {partition.index} is missing or not readable")
    return directory
