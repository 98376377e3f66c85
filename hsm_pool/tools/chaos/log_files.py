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


def _directory(partition: PartitionConnection) -> Path:
    if not partition.is_here:
        raise LogUnavailable(f"the audit log of partition {partition.index} is on another machine")
    directory = Path(partition.data_directory) / "audit"
    if not files.list_files(directory, files.RECORDS):
        raise LogUnavailable(f"the audit log of partition {partition.index} is missing or not readable")
    return directory
