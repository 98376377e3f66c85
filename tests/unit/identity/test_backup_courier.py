"""The status that a client sees for a backup job."""

from __future__ import annotations

import queue
import time

import pytest

from hsm_pool.client.errors import CallIndefinite, CallRefused, PoolUnreachable
from hsm_pool.cloud.process.backup_courier import JOB_SECONDS_MAX, BackupCourier, Outcome, _Job
from hsm_pool.errors import BackupRefused, MHSMError


class _EndsBetweenChecks(_Job):
    """Succeeds between the first check and the second."""

    looks = 0

    def __getattribute__(self, name: str) -> object:
        if name != "ended_at":
            return super().__getattribute__(name)
        _EndsBetweenChecks.looks += 1
        return None if _EndsBetweenChecks.looks == 1 else time.time()


def test_a_job_that_finishes_during_a_status_check_is_not_failed() -> None:
    """Azure's clients stop polling when they see a failure."""
    job = _EndsBetweenChecks({}, begun=time.monotonic() - JOB_SECONDS_MAX / 2)
    assert job.status().status == "InProgress"
    assert job.status().status == "Succeeded"


@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        (BackupRefused, "BACKUP_REFUSED"),
        (PoolUnreachable, "UNAVAILABLE"),
        (CallIndefinite, "UNAVAILABLE"),
        (CallRefused, "UNKNOWN"),
    ],
)
def test_a_job_fails_if_a_call_to_the_pool_fails(kind: type[MHSMError], reason: str) -> None:
    """Errors that the client raises itself have no ErrorInfo reason, but must also fail the job."""

    def work(_request: object) -> str:
        raise kind("the cause")

    job = _Job({}, begun=time.monotonic() - JOB_SECONDS_MAX / 2)
    BackupCourier(work)._run(job)
    status = job.status()
    assert (status.status, status.error_reason, status.error_message) == ("Failed", reason, "the cause")


def test_simultaneous_jobs_get_different_times_for_their_folders() -> None:
    times = queue.SimpleQueue()
    courier = BackupCourier(lambda request: times.put(request["centiseconds"]) or Outcome())
    for _ in range(4):
        courier.begin({})
    assert len({times.get(timeout=30) for _ in range(4)}) == 4
