"""A faulty canary of 1.3.0, which reads nothing back, destroys a pool. The commands name the way back."""

from __future__ import annotations

import json
import os
import shutil
import sys
from pathlib import Path

import pytest

from tests.support import tutorials
from tests.support.firmware import release
from tests.support.running_pool import ROOT, RunningPool, mhsm
from tests.upgrade.released import VERSION_1_3

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]


def build_faulty_image(program, home: Path) -> Path:
    for package in ("hsm_pool", "security_domain", "proto/gen/mhsm"):
        shutil.copytree(program.tree / package, home / "sources" / Path(package).name)
    sealing = home / "sources/hsm_pool/partition/store/sealing.py"
    sealing.write_text(sealing.read_text().replace("_pad(body), binding)", "_pad(body), binding[1:])"))
    program.commands("mhsm firmware build --version 2 --sources sources --output 2.zip", home=home)
    return home / "2.zip"


@pytest.mark.parametrize("attended", [False, True], ids=["unattended", "attended"])
def test_up_and_status_fail_and_the_guide_recovers_the_keys(program_of, tmp_path, request, attended):
    image = build_faulty_image(program_of(VERSION_1_3), tmp_path)
    pool = RunningPool(tmp_path / "pool", attended=attended, options=("--activate", "--testing"))
    request.addfinalizer(pool.down)
    at = ("--data-dir", str(pool.directory))
    mhsm("key", "create", "signer", "--type", "EC", "--curve", "P-256", *at)
    with pool.client() as client:
        signature = client.sign("keys/signer", "ES256", bytes(32))
    mhsm("backup", "create", "--output", str(tmp_path / "backup"), *at)
    release(pool.directory)
    mhsm("firmware", "publish", "--image", str(image), *at)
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
