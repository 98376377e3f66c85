"""Managed HSMs that programs create through Resource Manager, and temporary pools: real processes."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from hsm_pool.node.process_control.process_facts import supervisor_process_id
from hsm_pool.node.process_control.processes import is_running
from tests.support.rest_client import DOWNLOAD, download_body
from tests.support.running_pool import mhsm, until
from tests.support.second_hsm import SECOND, SecondHsm

pytestmark = [pytest.mark.pool(count=2), pytest.mark.slow]

FIRST = "https://first.managedhsm.azure.net"


@pytest.fixture
def second(make_pool):
    """The first pool is not activated: Resource Manager does not need its keys."""
    pool = make_pool(attended=False, options=("--name", "first"))
    second = SecondHsm(pool)
    second.put(initialAdminObjectIds=[second.alice.client_id])
    yield second
    pool.down()


def test_a_created_hsm_is_a_separate_pool_that_only_its_administrators_can_use(second, officers):
    listed = {one["data_directory"]: one for one in json.loads(mhsm("pools", "--json").stdout)["pools"]}
    assert listed[str(second.directory)]["pool_id"] != second.pool.connection.pool_id
    assert second.properties()["securityDomainProperties"]["activationStatus"] == "NotActivated"
    assert second.owner.call("POST", SECOND + DOWNLOAD, download_body(officers, 2)).status == 403
    second.activate(officers)
    assert second.alice.call("GET", f"{SECOND}/settings").status == 200
    assert second.owner.call("GET", f"{SECOND}/keys").status == 403
    assert second.owner.call("GET", f"{FIRST}/keys").code == "NotActivated"
    assert "starts and stops with" in mhsm("down", "--data-dir", str(second.directory), check=False).stderr

    second.delete_and_purge()
    assert list(second.directory.parent.iterdir()) == []
    with pytest.raises(OSError, match="403"):
        second.alice.call("GET", f"{SECOND}/settings")


@pytest.mark.full
def test_a_created_hsm_keeps_its_data_across_a_restart_and_a_recovery(second, officers):
    second.activate(officers)
    assignments = f"{SECOND}/providers/Microsoft.Authorization/roleAssignments"
    before = second.alice.call("GET", assignments).value
    assert second.alice.client_id in json.dumps(before)

    second.pool.down()
    assert supervisor_process_id(second.directory) is None
    second.pool.up()
    assert second.alice.call("GET", assignments).value == before

    second.complete("DELETE", second.url)
    assert supervisor_process_id(second.directory) is None
    second.put(createMode="recover")
    assert second.alice.call("GET", assignments).value == before


@pytest.mark.parametrize("killed", [False, True])
@pytest.mark.full
def test_a_temporary_pool_is_removed(killed):
    script = '"$0" -m hsm_pool.cli key list >/dev/null && echo "$AZURE_MANAGEDHSM_URL $MHSM_DATA_DIR"'
    program = [sys.executable, "-m", "hsm_pool.cli", "run", "--temporary", "--name", "brief"]
    program += ["--", "sh", "-c", f"{script}; read -r _; exit 7", sys.executable]
    with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        url, directory = process.stdout.readline().split()
        supervisor = supervisor_process_id(Path(directory))
        assert (url, bool(supervisor)) == ("https://brief.managedhsm.azure.net", True)
        if killed:
            process.kill()
            until(lambda: not Path(directory).parent.exists(), 60, "the removal of the pool")
    assert process.returncode == (-9 if killed else 7)
    assert not Path(directory).parent.exists()
    until(lambda: not is_running(supervisor), 10, "the end of the supervisor")
