"""Retention boundaries: which old records of a log may legitimately be missing (G7).

A log cannot vouch for its own boundary: an attacker with disk access can append a line, which the partition
signs when it resumes. The running partition therefore commits the boundary to the chain, so that all
partitions audit it before anything is removed. Each such record lists the boundaries of all logs, so removing
one log's old records never removes the last statement about another log.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from hsm_pool.partition.audit import files


@dataclass(frozen=True, slots=True)
class RetentionBoundary:
    """The oldest retained record and checkpoint of a log. Earlier ones may have been removed."""

    log_id: str
    first_record: int = 0
    first_checkpoint: int = 1

    def document(self) -> dict[str, str | int]:
        """Return the boundary as a JSON object for an audit record."""
        return {
            "log": self.log_id,
            "firstRecord": self.first_record,
            "firstCheckpoint": self.first_checkpoint,
        }


def boundaries_to_commit(
    known: Iterable[RetentionBoundary], removal: RetentionBoundary | None
) -> tuple[RetentionBoundary, ...]:
    """Return the boundaries to commit: one for each log whose oldest records may have been removed.

    Args:
        known: The boundaries that are already in the chain.
        removal: A new boundary to add, if any.
    """
    boundaries = {log.log_id: log for log in known if log.first_record}
    if removal:
        boundaries[removal.log_id] = removal
    return tuple(boundaries.values())


def boundaries_in(record: bytes) -> list[RetentionBoundary]:
    """Return the retention boundaries in a NoteCheckpoint record, or [] for any other record."""
    if b'"keptFrom":' not in record:
        return []
    try:
        fields = files.parse_json(record)
        if fields["operationName"] != "NoteCheckpoint":
            return []
        return [
            RetentionBoundary(
                str(entry["log"]),
                files.parse_index(entry["firstRecord"]),
                files.parse_index(entry["firstCheckpoint"]),
            )
            for entry in fields["properties"]["keptFrom"]
        ]
    except (ValueError, KeyError, TypeError):
        return []


class Claims:
    """Collects the retention boundaries stated in all logs of a pool."""

    def __init__(self) -> None:
        self._claims: list[tuple[int, int, int, RetentionBoundary]] = []
        self._covered: dict[int, tuple[int, int]] = {}

    def add_record(self, partition: int, record: bytes, sequence: int, size: int) -> None:
        """Collect the boundaries in the audit record of a mutation.

        Args:
            partition: The partition whose log contains the record.
            record: The record.
            sequence: The sequence of the record's transaction.
            size: The size of that log including this record.
        """
        self._claims.extend((partition, sequence, size, boundary) for boundary in boundaries_in(record))

    def cover(self, partition: int, size: int, sequence: int) -> None:
        """Record how much of a log its checkpoints cover. Later records are not trusted.

        Args:
            partition: The partition that owns the log.
            size: The number of records that the checkpoints cover.
            sequence: The newest chain sequence among those records.
        """
        self._covered[partition] = (size, sequence)

    def kept_from(self, partition: int, log_id: str) -> RetentionBoundary:
        """Return the trusted retention boundary of a log. Call it after all logs were read.

        A boundary in another partition's log is trusted. A boundary in the log itself is trusted only if no
        other log has reached its sequence, as when an export read the others first. The next mutation would
        expose a forged one.

        Args:
            partition: The partition that owns the log.
            log_id: Id of the log.
        """
        others = (sequence for index, (_, sequence) in self._covered.items() if index != partition)
        elsewhere = max(others, default=0)
        trusted = [
            boundary
            for index, sequence, size, boundary in self._claims
            if boundary.log_id == log_id
            and size <= self._covered.get(index, (0, 0))[0]
            and (index != partition or sequence > elsewhere)
        ]
        return max(trusted, key=lambda boundary: boundary.first_record, default=RetentionBoundary(log_id))
