"""G5: the supervisor keeps the admission policy in force, and the development repository valid."""

from __future__ import annotations

import json
import shlex
import shutil

import pytest

from hsm_pool.common.files import spare_files
from hsm_pool.data_directory.pool_files import ADMISSION_POLICY
from hsm_pool.partition.attestation import admission_policy
from hsm_pool.tools.development.development_firmware import KEYS
from hsm_pool.tools.firmware_repository import Repository
from tests.support.firmware import edited_sources, expire, release, versions
from tests.support.running_pool import mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(600)]


def test_only_accepting_its_loss_removes_an_admission_policy(make_pool):
    pool = make_pool(options=("--activate",))
    at = ("--data-dir", str(pool.directory))
    policy, spare = spare_files.copies(pool.directory / ADMISSION_POLICY)
    policy.write_text(admission_policy.default_document(security_version_floor=99))
    until(spare.exists, 30, "the spare")
    policy.unlink()
    mhsm("kill", "1", *at)
    pool.await_states(["SERVING", "LOCKED", "SERVING"])
    log = pool.directory / "nodes/1/logs/partition.log"
    until(lambda: "greaterOrEquals 99" in log.read_text(), 30, "the rejection of the peers")
    assert ADMISSION_POLICY in mhsm("status", "--json", *at, check=False).stdout
    pool.down()
    assert "--accept-loss" in mhsm("up", *at, check=False).stderr
    mhsm("up", "--activate", "--accept-loss", ADMISSION_POLICY, *at)
    pool.await_states(["SERVING"] * 3)


def test_a_typing_error_in_the_policy_is_reported_and_stops_no_partition(make_pool):
    pool = make_pool(options=("--activate",))
    at = ("--data-dir", str(pool.directory))
    policy, spare = spare_files.copies(pool.directory / ADMISSION_POLICY)
    valid = admission_policy.default_document()
    policy.write_text(valid)
    until(spare.exists, 30, "the spare")
    policy.write_text(valid.replace(",", ",,", 1))
    status = mhsm("status", *at, check=False)
    assert f"{policy} is invalid" in status.stdout + status.stderr
    assert "line 2" in status.stdout + status.stderr
    restart = mhsm("fabric", "restart", "--all", *at, check=False)
    assert restart.returncode == 1
    assert "admission policy" in restart.stderr
    mhsm("kill", "1", *at)
    pool.await_states(["SERVING"] * 3)
    assert spare.read_text() == valid
    pool.down()
    (remedy,) = json.loads(mhsm("up", "--json", *at, check=False).stderr.splitlines()[-1])["error"]["next"]
    mhsm(*shlex.split(remedy)[1:])
    assert spare_files.find(policy) is None


def test_an_empty_node_gets_its_firmware_after_the_repository_has_expired(make_pool, tmp_path):
    pool = make_pool(options=("--activate", "--testing"))
    repository = pool.directory / "policy/firmware"
    sources = edited_sources(tmp_path, "hsm_pool/limits.py", "from __future__", "\nfrom __future__")
    version = release(pool.directory, "--sources", str(sources))
    mhsm("fabric", "patch", str(version), "--data-dir", str(pool.directory))
    expire(repository, pool.directory / KEYS)
    for path in (pool.directory / "nodes/1/firmware").iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()
    mhsm("kill", "1", "--data-dir", str(pool.directory))
    until(lambda: not Repository(repository).expiring(), 60, "the renewal")
    until(lambda: versions(pool.directory) == [version] * 3, 120, "the firmware of the peers")
    pool.await_states(["SERVING"] * 3)
