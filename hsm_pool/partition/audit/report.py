"""The result of verifying a pool's audit logs."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple

from hsm_pool.limits import PARTITIONS
from hsm_pool.partition.audit.lost_logs import LostLog


class Period(NamedTuple):
    """A time in which every acknowledged request has a record. Both ends come from signed records."""

    start: datetime
    end: datetime


@dataclass(frozen=True, slots=True)
class Finding:
    """A sign of tampering or damage in a log."""

    partition: int
    description: str
    is_lost_log: bool = False


@dataclass(slots=True)
class LogReport:
    partition: int
    directory: str
    log_id: str = ""
    first_record: int = 0
    first_checkpoint: int = 1
    records: int = 0
    checkpoints: int = 0
    cosigned: int = 0
    """The number of checkpoints that at least one other partition cosigned."""
    covered: int = 0
    """The number of records that the log's own checkpoints cover. Later records are not yet protected."""
    sequences: tuple[int, int] = (0, 0)
    """The sequence numbers of the first and last committed transactions that the log has records of."""
    last_cosigned: int = 0
    """The number of records that the last cosigned checkpoint covers."""
    period: Period | None = None
    """What this log alone proves. Like ``sealed_at``, it means nothing if the report has findings."""
    sealed_at: datetime | None = None
    has_dropped_records: bool = False
    """Whether the partition served requests without records, under ``--audit-failure continue``."""

    @property
    def excluded(self) -> int:
        """The number of records after the last checkpoint. They prove nothing."""
        return max(0, min(self.records, self.first_record + self.records - self.covered))

    @property
    def removed(self) -> int:
        """The number of oldest records that are gone. Without findings, retention has removed them."""
        return self.first_record


@dataclass(slots=True)
class Report:
    logs: list[LogReport] = field(default_factory=list)
    anchors: int = 0
    """The number of external checkpoints that were compared with the records."""
    anchors_before: int = 0
    """The number of external checkpoints that were skipped because they predate the retained records."""
    findings: list[Finding] = field(default_factory=list)
    beyond: set[str] = field(default_factory=set)
    """The sources, such as peers or backups, whose checkpoints cover more records than the log has."""
    lost: list[LostLog] = field(default_factory=list)
    """The logs that no longer exist.

    Each is also reported in ``findings``, unless the operator has acknowledged its loss.
    """
    repeated_names: dict[str, int] = field(default_factory=dict)
    """The signer names that have several keys, each with its number of keys.

    A name contains the partition's boot count, so names repeat after a partition loses its disk.
    """

    unread: list[int] = field(default_factory=list)
    """The partitions whose logs were not available, and so are neither verified nor known to be lost."""

    @property
    def ok(self) -> bool:
        return not self.findings and not self.unread

    @property
    def period(self) -> Period | None:
        """The period that all three logs prove; None if there is none, or the verification did not pass."""
        periods = [log.period for log in self.logs if log.period]
        if not self.ok or len(periods) < PARTITIONS:
            return None
        start, end = max(period.start for period in periods), min(period.end for period in periods)
        return Period(start, end) if start <= end else None

    @property
    def sealed_at(self) -> datetime | None:
        """The time of the earliest seal; None unless all three logs are sealed and passed."""
        times = [log.sealed_at for log in self.logs if log.sealed_at]
        return min(times) if self.ok and len(times) == PARTITIONS else None

    @property
    def sealed(self) -> bool:
        return self.sealed_at is not None
