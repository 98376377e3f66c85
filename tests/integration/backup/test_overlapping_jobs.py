"""Azure runs one backup or restore job at a time."""

from __future__ import annotations

import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from hsm_pool.cloud.process import backup_courier
from hsm_pool.cloud.process.backup_courier import BackupCourier, JobOverlaps, Outcome
from tests.support.rest_client import RestClient
from tests.support.running_pool import RunningPool, until

JSON = {"Content-Type": "application/json"}


def test_only_a_transfer_in_progress_is_overlapped(monkeypatch):
    monkeypatch.setattr(backup_courier, "_SHORTEST_SECONDS", 0)
    finish = threading.Event()
    courier = BackupCourier(lambda _: finish.wait(60) and Outcome())
    try:
        started = [courier.begin({"kind": kind}) for kind in ("check_backup", "restore_key", "check_restore")]
        assert [overlaps for _, overlaps in started] == [False] * 3
        with pytest.raises(JobOverlaps):
            courier.begin({"kind": "backup", "exclusive": True})
        started.append(courier.begin({"kind": "backup"}))
        assert started[-1][1]
    finally:
        finish.set()
    until(
        lambda: all(courier.get(job["job_id"])["ended_at"] for job, _ in started), 30, "the end of the jobs"
    )
    assert not courier.begin({"kind": "backup", "exclusive": True})[1]


@pytest.mark.pool
@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(("option", "statuses"), [("--no-strict", [202] * 3), ("--strict", [202, 409, 409])])
def test_simultaneous_jobs_are_a_finding(make_pool, officers, option, statuses):
    pool: RunningPool = make_pool(options=(option,))
    pool.up()
    pool.activate(officers, 2)
    caller = RestClient(pool)
    with socket.create_server(("127.0.0.1", 0)) as silent, ThreadPoolExecutor(3) as threads:
        url = f"https://127.0.0.1:{silent.getsockname()[1]}/account/backups"
        body = {"storageResourceUri": url, "useManagedIdentity": True}
        replies = threads.map(lambda index: caller.at(index).call("POST", "/backup", body, **JSON), range(3))
        assert sorted(reply.status for reply in replies) == statuses
    with pool.client("administrator") as administrator:
        assert "one-backup-job" in {finding.rule for finding in administrator.compat_findings()}
