"""Requests for backup jobs get the errors that a Managed HSM was recorded to return."""

from __future__ import annotations

import pytest

from hsm_pool.cloud.process.backup_courier import BackupCourier, _Job
from hsm_pool.cloud.process.backup_work import BackupWork
from hsm_pool.common.azure.backup_job import BackupJob
from hsm_pool.partition.api.rest.errors import code_of
from tests.support.rest_client import RestClient

pytestmark = pytest.mark.slow

RULE = "backup-sas-format"
ACCOUNT = "https://127.0.0.1:1/account"
TRANSFERS = ["/backup", "/restore", "/keys/signer/restore"]
CHECKS = ["/prebackup", "/prerestore"]
MALFORMED = ["Sanitized", "sv=2024-11-04", "sp=r&sig=secret", "se=2030-01-01", "se=&sig=secret"]


class Jobs:
    """Starts jobs over REST, and collects what the partition would send to the courier."""

    def __init__(self, pool, monkeypatch):
        self.pool = pool
        self.submitted = []
        self.services = pool.servers[0].services
        self.hsm = RestClient(pool, name="development")
        monkeypatch.setattr(self.services.backup_jobs, "begin", self._submit)

    def _submit(self, _kind, _token, storage, *_, **__):
        self.submitted.append(storage)
        return BackupJob("0" * 32, "InProgress", 1, None, "", "", ""), False

    def begin(self, path, token):
        storage = {"storageResourceUri": f"{ACCOUNT}/backups", "token": token}
        if path.endswith("backup"):
            return self.hsm.call("POST", path, storage)
        folder = "folder" if path.startswith("/keys/") else "folderToRestore"
        return self.hsm.call("PUT", path, {"sasTokenParameters": storage, folder: "saved"})

    def findings(self):
        with self.pool.client("administrator") as administrator:
            return sum(found.count for found in administrator.compat_findings() if found.rule == RULE)


@pytest.fixture
def jobs(api_pool, monkeypatch):
    return Jobs(api_pool, monkeypatch)


@pytest.fixture
def strict_jobs(jobs, monkeypatch):
    monkeypatch.setattr(jobs.services.compatibility, "strict_rules", (RULE,))
    return jobs


@pytest.mark.parametrize("path", TRANSFERS + CHECKS)
def test_a_malformed_sas_is_a_finding_with_no_strict(jobs, path, monkeypatch):
    monkeypatch.setattr(jobs.services.compatibility, "strict_rules", ())
    before = jobs.findings()
    assert jobs.begin(path, "Sanitized").status == 202
    assert [storage.rejection for storage in jobs.submitted] == [""]
    assert jobs.findings() == before + 1


@pytest.mark.parametrize("path", TRANSFERS)
@pytest.mark.parametrize("token", MALFORMED)
def test_a_malformed_sas_starts_no_transfer_in_strict_mode(strict_jobs, path, token):
    reply = strict_jobs.begin(path, token)
    assert (reply.status, reply.code) == (400, "BadRequest")
    if not path.startswith("/keys/"):  # Azure's response to a selective restore was not recorded
        assert reply.value["error"]["innererror"] is None
    assert token not in reply.value["error"]["message"]
    assert not strict_jobs.submitted


@pytest.mark.parametrize("path", CHECKS)
def test_a_check_with_a_malformed_sas_starts_in_strict_mode(strict_jobs, path):
    assert strict_jobs.begin(path, "Sanitized").status == 202
    assert RULE in strict_jobs.submitted[0].rejection


@pytest.mark.parametrize("token", ["se=2030-01-01&sig=a", "?se=2030-01-01&sig=a", "si=policy&sig=a"])
def test_a_complete_sas_is_no_finding(strict_jobs, token):
    before = strict_jobs.findings()
    assert strict_jobs.begin("/backup", token).status == 202
    assert strict_jobs.findings() == before


@pytest.mark.parametrize(
    ("kind", "storage", "code"),
    [
        ("check_backup", {"rejection": "malformed"}, "BadRequest"),
        ("check_restore", {"rejection": "malformed"}, "BadRequest"),
        ("backup", {"url": ACCOUNT}, "InvalidQueryParameterValue"),
        ("backup", {"url": "https://account.blob.invalid/"}, "InvalidQueryParameterValue"),
    ],
)
def test_a_job_fails_before_it_contacts_the_storage(tmp_path, kind, storage, code):
    work = BackupWork("pool", [], "", tmp_path, lambda: ("", 0))
    job = _Job({"kind": kind, "folder": "", "storage": storage, "centiseconds": 0})
    BackupCourier(work.do)._run(job)
    assert code_of(job.error[0]) == code


@pytest.mark.parametrize("path", ["/backup/null/pending", "/restore/null/pending", "/restore/pending"])
def test_an_unknown_job_is_not_found(jobs, path):
    reply = jobs.hsm.call("GET", path)
    assert (reply.status, reply.code) == (404, "NotFound")
    assert reply.value["error"]["innererror"] is None
