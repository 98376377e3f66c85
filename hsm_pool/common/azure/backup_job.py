"""The status of a backup or restore job.

The service that copies backups to and from Azure Blob Storage reports this status to the partitions.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Literal

JOBS_PATH: Final = "/backup-jobs"
OVERLAP_HEADER: Final = "x-mhsm-overlaps"
"""In the response that starts a job, it shows that another backup or restore was in progress."""
KEY_NOT_RESTORED: Final = "KEY_NOT_RESTORED"
"""The ``error_reason`` of a selective restore whose name matches no single key in the backup."""

Status = Literal["InProgress", "Succeeded", "Failed"]


@dataclass(frozen=True, slots=True)
class BackupJob:
    job_id: str
    status: Status
    started_at: int
    """Unix seconds, as is ``ended_at``."""
    ended_at: int | None
    folder_url: str
    """The URL of the backup's folder; empty until the backup is complete."""
    error_reason: str
    """Empty unless the job failed; then the error's reason, or its code if it has no reason."""
    error_message: str
    """Why the job failed, or the details of its success. Released partitions accept no other field."""
