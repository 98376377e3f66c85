"""Tracks which old audit records were legitimately deleted to keep a log within its size limit.

A retention boundary names the oldest record and checkpoint that a log must still contain. A log's own
statement of its boundary cannot be trusted: an attacker with disk access could append such a statement, and
the partition would sign it after a restart.

The running partition therefore commits the boundary to the pool's shared store, and every partition writes an
audit record of it before anything is removed. Each of these records lists the boundaries of all logs. The
newest record therefore always has every boundary, and none is lost when older records are removed.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from hsm_pool.partition.audit import files


@dataclass(frozen=True, slots=True)
class RetentionBoundary:
    """The oldest record and checkpoint that an audit log must still contain.

    Earlier records and checkpoints may have been removed to limit the log's size.
    """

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
    """Return the retention boundaries to commit to the shared store.

    A boundary names the oldest record that an audit log must retain. The result has one boundary for each log
    whose old records may have been removed.

    Args:
        known: The retention boundaries that are already committed to the shared store.
        removal: The boundary of a new removal of old records, if any.
    """
    boundaries = {log.log_id: log for log in known if log.first_record}
    if removal:
        boundaries[removal.log_id] = removal
    return tuple(boundaries.values())


def boundaries_in(record: bytes) -> list[RetentionBoundary]:
    """Return the retention boundaries that an audit record contains.

    A boundary identifies the oldest record that a log must still contain. Only the audit record of a
    NoteCheckpoint operation has boundaries. For any other record, the result is [].
    """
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
    """Collects the retention boundaries recorded in a pool's audit logs.

    A boundary identifies the oldest record that a log must still contain.
    """

    def __init__(self) -> None:
        self._claims: list[tuple[int, int, int, RetentionBoundary]] = []
        self._covered: dict[int, tuple[int, int]] = {}

    def add_record(self, partition: int, record: bytes, sequence: int, size: int) -> None:
        """Collect the retention boundaries that an audit record states, if any.

        A retention boundary names the oldest record that a log must still contain.

        Args:
            partition: The partition whose log contains the record.
            record: The record.
            sequence: The sequence number of the record's transaction.
            size: The size of that log including this record.
        """
        self._claims.extend((partition, sequence, size, boundary) for boundary in boundaries_in(record))

    def cover(self, partition: int, size: int, sequence: int) -> None:
        """Record how many of a log's records are covered by signed checkpoints.

        Later records are unsigned and could be forged. A retention boundary (the oldest record that a log
        must keep) is therefore ignored if it comes from an unsigned record.

        Args:
            partition: The partition that owns the log.
            size: The number of records that the checkpoints cover.
            sequence: The highest transaction sequence number among those records.
        """
        self._covered[partition] = (size, sequence)

    def boundary(self, partition: int, log_id: str) -> RetentionBoundary:
        """Return the oldest record and checkpoint that a log must contain. Call it after reading all logs.

        The result is called the log's retention boundary. Audit records state these boundaries, and the
        latest one that can be trusted is returned. A boundary counts only if a checkpoint covers the record
        that states it. Such a boundary is always trusted if it appears in another partition's log.

        A boundary that appears only in the log itself could be forged. However, it could also be genuine, if
        the other logs were exported just before it was committed. It is therefore trusted only if its
        transaction is newer than every transaction in the other logs. A forged boundary that passes this
        check is exposed later, when the other logs record a different transaction with the same sequence
        number.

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
