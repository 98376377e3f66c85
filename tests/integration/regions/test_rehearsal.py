"""Rehearsals on two real regions: mhsm region, reports, the console, seeds, resets and the fixture."""

import asyncio
import json
import os
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from hsm_pool.client.aio import AsyncPool
from hsm_pool.cloud.region_controls import Regions
from hsm_pool.console.clients import Clients
from tests.integration.console import served
from tests.support import light_plugin
from tests.support.extended_pool import REGION
from tests.support.running_pool import ROOT, mhsm

pytestmark = [pytest.mark.pool(count=2), pytest.mark.slow, pytest.mark.full]

SEED = f"extended_region: {REGION}\nkeys: {{seeded: EC}}"
PROGRAM = """
import os
from azure.identity import EnvironmentCredential
from azure.keyvault.keys import KeyClient
from tests.support.regions_suite import encrypt_without_iv
encrypt_without_iv(KeyClient(os.environ["AZURE_MANAGEDHSM_URL"], EnvironmentCredential()))
"""


def run(directory, command, code=0):
    done = mhsm(*command.split(), "--data-dir", str(directory), check=False)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


def key_names(regions, name):
    with regions.client(name) as pool:
        return sorted(key.name.split("/")[1] for key in pool.list_keys())


def test_commands_and_reports_cover_both_regions(extended_pool, tmp_path):
    first, extension = extended_pool.files.primary, extended_pool.files.extension
    regions = Regions(first)
    primary = regions.names[0]
    (tmp_path / "seed.yaml").write_text(SEED)
    assert "1 created, 0 updated, 1 unchanged" in run(first, f"apply {tmp_path}/seed.yaml")
    assert key_names(regions, REGION) == ["seeded"]
    (tmp_path / "other.yaml").write_text("extended_region: northeurope")
    assert "line 1" in run(first, f"apply {tmp_path}/other.yaml", 1)

    run(first, f"region stop {primary}")
    (tmp_path / "later.yaml").write_text("keys: {later: EC}")
    assert "the seed was not applied" in run(first, f"up --seed-file {tmp_path}/later.yaml", 5)
    run(first, "up")
    program = ("--", sys.executable, "-c", PROGRAM)
    assert "1 Azure compatibility finding" in mhsm("run", "--data-dir", str(first), *program, cwd=ROOT).stderr
    assert len(json.loads(run(first, "compat report --check --json", 1))["findings"]) == 1
    access = run(first, "access report", 5)
    assert "development" in access
    assert "the stopped region" in access
    assert "this region is stopped" in run(first, "key list", 1)
    assert f"region {primary} (primary): stopped" in run(first, "status", 5)
    status = json.loads(run(first, "status --json", 5))
    assert [(item["state"], item["undelivered"]) for item in status["regions"]] == [
        ("stopped", 0),
        ("serving", 1),
    ]
    run(extension, "fault add --status 500 --count 1 --operation ListRoleDefinitions")
    with closing(Clients(first)) as clients, served.in_thread(clients) as link:
        visitor = served.Visitor(link)
        assert "development" in served.text_of(visitor.get("/access"))
        overview = served.text_of(visitor.get("/"))
        assert "1 request" in served.text_of(visitor.get("/compatibility"))
    assert "0 of 1" in run(extension, "fault list")
    run(extension, "fault clear")
    assert f"{primary} (primary) Stopped" in overview
    assert "Serving Changes that have not arrived in the other region: 1" in overview

    async def reset():
        async with AsyncPool.connect(first, "administrator") as pool:
            await pool.reset()

    run(first, "region cut-link")
    assert "the link is cut" in run(first, "region wait", 1)
    asyncio.run(reset())
    assert key_names(regions, primary) == key_names(regions, REGION) == ["seeded"]
    assert "no findings" in run(first, "compat report --check")

    run(first, "region lag 6m")
    run(extension, "key create doomed --type EC")
    assert "nothing was done" in run(first, f"region lose {REGION}", 2)
    assert "but not lost" in run(first, f"region lose {primary} --yes", 1)
    lost = run(first, f"region lose {REGION} --yes")
    assert lost.startswith(f"1 change lost with {REGION}\n")
    assert f"next: mhsm region start {REGION}" in lost
    assert "was lost with its logs" in run(first, "access report", 5)
    refilled = json.loads(run(first, f"region start {REGION} --json"))
    assert refilled["link_failure"] == ""
    assert [item["lag_seconds"] for item in refilled["regions"]] == [360, 360]
    assert key_names(regions, REGION) == ["seeded"]

    run(extension, "key create saved --type EC")
    run(first, f"region stop {REGION}")
    assert f"0 changes lost with {REGION}\n" in run(first, "region remove --yes")
    assert "saved" in run(first, "key list")
    assert "no extended region" in run(first, "region cut-link", 1)


def test_an_additional_hsm_loses_its_primary(second_hsm, officers):
    second_hsm.put(initialAdminObjectIds=[second_hsm.alice.client_id])
    second_hsm.activate(officers)
    assert f"region {REGION} (extension): serving" in run(second_hsm.directory, f"region add {REGION}")
    regions = Regions(second_hsm.directory)
    try:
        assert Regions(second_hsm.pool.directory).names == ()
        regions.cut_link()
        with regions.client("westeurope", "administrator") as pool:
            pool.create_role_assignment("client/lost", "515eb02d-2335-4d2d-92f2-b1cbdf9c3778", "/")
        assert regions.lose("westeurope").changes == 1
        regions.heal()
        with regions.client("westeurope", "administrator") as pool:
            assert not list(pool.list_role_assignments("", "client/lost"))
    finally:
        regions.remove()


@pytest.fixture
def run_suite(tmp_path):
    shutil.copy(ROOT / "tests/support/regions_suite.py", tmp_path / "test_regions.py")
    (tmp_path / "seed.yaml").write_text(SEED)
    (tmp_path / "pytest.ini").write_text("[pytest]\nmhsm_seed_files = seed.yaml")

    def run_pytest(*options, **variables):
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *options]
        variables = os.environ | {"TMPDIR": str(tmp_path)} | variables
        done = subprocess.run(
            command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    yield run_pytest
    for lock in tmp_path.glob("mhsm-reuse-*/*/*/supervisor.lock"):
        run(lock.parent, "down")


def test_the_light_plugin(run_suite, tmp_path):
    site = tmp_path / "site"
    shutil.unpack_archive(light_plugin.build_wheel(tmp_path), site, "zip")
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    output = run_suite("-p", "no:managed-hsm", "test_regions.py", PYTHONPATH=str(site), PATH=path)
    assert "::test_a_write_only_in_the_extension" in output
    assert "::test_outage_with_a_removal" in output
    assert "may be missing" not in output


def test_the_full_plugin_reuses_an_extended_pool(run_suite):
    assert "started a new pool" in run_suite("--mhsm-reuse", "-k", "not outage")
    assert "reused a pool" in run_suite("--mhsm-reuse", "--mhsm-proxy", "-k", "not outage")
