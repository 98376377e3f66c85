"""Azure runs one backup or restore job at a time."""

from __future__ import annotations

import threading

import pytest

from hsm_pool.common.backup_job import RUNNING, BackupJob
from hsm_pool.identity import backup_courier
from hsm_pool.identity.backup_courier import BackupCourier, Outcome
from tests.support.rest_client import RestClient
from tests.support.running_pool import until

STORAGE = {"storageResourceUri": "https://localhost/account/backups", "useManagedIdentity": True}


@pytest.fixture
def courier(monkeypatch):
    """A courier whose jobs run until the test ends, or sets ``finish``."""
    monkeypatch.setattr(backup_courier, "_SHORTEST_SECONDS", 0)
    finish = threading.Event()
    created = BackupCourier(lambda _: finish.wait(60) and Outcome())
    created.finish = finish
    yield created
    finish.set()


def test_only_a_transfer_in_progress_counts(courier):
    courier.begin({"kind": "check_backup"})
    assert courier.get(RUNNING) is None
    job = courier.begin({"kind": "restore_key"})
    assert courier.get(RUNNING)["job_id"] == job["job_id"]
    courier.finish.set()
    until(lambda: courier.get(RUNNING) is None, 30, "the end of the job")


@pytest.mark.parametrize(("strict", "status"), [(False, 202), (True, 409)])
def test_a_second_job_is_a_finding(api_pool, courier, monkeypatch, strict, status):
    services = api_pool.servers[0].services
    monkeypatch.setattr(services.backup_jobs, "is_busy", lambda: courier.get(RUNNING) is not None)
    monkeypatch.setattr(
        services.backup_jobs, "begin", lambda kind, *_, **__: BackupJob(**courier.begin({"kind": kind}))
    )
    monkeypatch.setattr(services.compatibility, "strict_rules", ("one-backup-job",) if strict else ())
    caller = RestClient(api_pool)
    with api_pool.client("administrator") as administrator:

        def is_reported():
            return "one-backup-job" in {finding.rule for finding in administrator.compat_findings()}

        administrator.clear_compat_findings()
        assert [caller.call("POST", path, STORAGE).status for path in ("/backup", "/prebackup")] == [202, 202]
        assert not is_reported()
        assert caller.call("POST", "/backup", STORAGE).status == status
        assert is_reported()
