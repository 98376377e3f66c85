"""The status that a client sees for a backup job."""

from __future__ import annotations

import time

from hsm_pool.identity.backup_courier import JOB_SECONDS_MAX, _Job


class _EndsMeanwhile(_Job):
    """Succeeds between the first check and the second."""

    looks = 0

    def __getattribute__(self, name: str) -> object:
        if name != "ended_at":
            return super().__getattribute__(name)
        _EndsMeanwhile.looks += 1
        return None if _EndsMeanwhile.looks == 1 else time.time()


def test_a_job_that_finishes_during_a_status_check_is_not_failed() -> None:
    """Azure's clients stop polling when they see a failure."""
    job = _EndsMeanwhile({}, begun=time.monotonic() - JOB_SECONDS_MAX / 2)
    assert job.status().status == "InProgress"
    assert job.status().status == "Succeeded"
