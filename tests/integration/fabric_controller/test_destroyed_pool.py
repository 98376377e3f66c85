"""A faulty canary without a self-test or read-back destroys a pool. The commands name the way back."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

import pytest

from tests.support import tutorials
from tests.support.firmware import edited_sources, release
from tests.support.running_pool import ROOT, RunningPool, mhsm

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]


def faulty_sources(home: Path) -> Path:
    sources = edited_sources(
        home, "hsm_pool/partition/store/sealing.py", "_pad(body), binding)", "_pad(body), binding[1:])"
    )
    for name, check in (("store/read_back.py", "if difference:"), ("start_checks.py", "if fault is None:")):
        file = sources / "hsm_pool/partition" / name
        assert file.read_text().count(check) == 1
        file.write_text(file.read_text().replace(check, "if False:"))
    return sources


@pytest.mark.sampled
@pytest.mark.parametrize("attended", [False, True], ids=["unattended", "attended"])
def test_up_and_status_fail_and_the_guide_recovers_the_keys(tmp_path, request, attended):
    pool = RunningPool(tmp_path / "pool", attended=attended, options=("--activate", "--testing"))
    request.addfinalizer(pool.down)
    at = ("--data-dir", str(pool.directory))
    mhsm("key", "create", "signer", "--type", "EC", "--curve", "P-256", *at)
    with pool.client() as client:
        signature = client.sign("keys/signer", "ES256", bytes(32))
    mhsm("backup", "create", "--output", str(tmp_path / "backup"), *at)
    release(pool.directory)
    release(pool.directory, "--sources", str(faulty_sources(tmp_path)))
    mhsm("fabric", "patch", "2", "--partition", "2", "--no-wait", *at)
    pool.await_states(["QUARANTINED"] * 3)

    status = mhsm("status", *at, check=False)
    assert status.returncode == 5
    assert "firmware version 2 was installed on partition 2" in status.stdout
    assert next(line for line in status.stderr.splitlines() if "next:" in line) == "next: mhsm help recovery"
    pool.down()
    up = mhsm("up", *["--activate"] * attended, "--json", *at, check=False)
    assert up.returncode == 5, up.stdout + up.stderr
    error = json.loads(up.stderr.splitlines()[-1])["error"]
    assert (error["reason"], error["next"][0]) == ("NO_PARTITION_CAN_SERVE", "mhsm help recovery")
    assert "firmware version 2" in error["message"]

    page = (ROOT / "docs/guides/operating/recovery.md").read_text()
    if attended:  # the guide says to give the lost pool's options to the new one
        page = page.replace("\nmhsm up ", "\nmhsm up --attended ")
    variables = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    tutorials.follow(tutorials.section(page, "From a backup"), [], variables, tmp_path)
    with pool.client() as client:
        client.verify("keys/signer", "ES256", bytes(32), signature)
