"""Reads a partition's audit log from its disk, which works while the partition is dead or paused."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from hsm_pool.client.audit_records import ReportDamage, damage_message
from hsm_pool.client.connection import PartitionConnection
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.partition.audit import files, framing, query


class LogUnavailable(OSError):
    """The records that are needed cannot be read on this machine."""


def oldest_first(
    partition: PartitionConnection, start: int, report_damage: ReportDamage
) -> Iterator[tuple[int, AuditRecord]]:
    """Yield the index and content of each readable record, from the index ``start``."""
    for index, line in query.records_from(_directory(partition), start):
        if record := AuditRecord.parse_or_none(line):
            yield index, record
        else:
            report_damage(damage_message(partition.index, index))


def size(partition: PartitionConnection) -> int:
    """Return the index of the next record."""
    directory = _directory(partition)
    first = files.first_in_name(files.list_files(directory, files.RECORDS)[-1])
    return first + sum(1 for _ in query.records_from(directory, first))


def newest_first(partition: PartitionConnection) -> Iterator[AuditRecord]:
    """Yield the readable records, or raise OSError."""
    for path in reversed(files.list_files(_directory(partition), files.RECORDS)):
        lines = []
        with suppress(FileNotFoundError):  # the partition has just removed its oldest file
            try:
                lines = [line for _, line in framing.read_records(path)]
            except files.Unreadable as error:
                raise LogUnavailable(str(error)) from None
        yield from filter(None, map(AuditRecord.parse_or_none, reversed(lines)))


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
