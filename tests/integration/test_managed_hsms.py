"""Managed HSMs that programs create through Resource Manager, and temporary pools: real processes."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from hsm_pool.node.supervision.process_facts import supervisor_process_id
from hsm_pool.node.supervision.processes import is_running
from tests.support.gateway_client import GatewayClient
from tests.support.rest_client import DOWNLOAD, SUCCESS, download_body
from tests.support.running_pool import mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]

FIRST = "https://first.managedhsm.azure.net"
SECOND = "https://secondhsm.managedhsm.azure.net"
DELETED = "/providers/Microsoft.KeyVault/locations/westeurope/deletedManagedHSMs/SecondHSM"


class SecondHsm:
    """A Managed HSM whose only administrator is the principal alice."""

    def __init__(self, pool):
        self.pool, self.directory = pool, pool.directory / "hsms" / "secondhsm"
        self.owner, self.alice = GatewayClient(pool.directory), GatewayClient(pool.directory, "--as", "alice")
        group = f"{self.owner.subscription}/resourceGroups/bank"
        self.url = f"{group}/providers/Microsoft.KeyVault/managedHSMs/SecondHSM"
        assert self.owner.call("PUT", group, {"location": "westeurope"}).status in {200, 201}

    def put(self, **properties):
        assert (
            self.owner.call("PUT", self.url, {"location": "westeurope", "properties": properties}).status
            == 200
        )
        until(lambda: self.properties()["provisioningState"] != "Provisioning", 60, "provisioning")
        assert self.properties()["provisioningState"] == "Succeeded"

    def properties(self):
        return self.owner.call("GET", self.url).value["properties"]

    def activate(self, officers):
        reply = self.alice.call("POST", SECOND + DOWNLOAD, download_body(officers, 2))
        status_url = reply.headers["azure-asyncoperation"]
        assert status_url.startswith("https://SecondHSM.managedhsm.azure.net/")  # az needs this spelling
        until(lambda: self.alice.call("GET", status_url).value.get("status") == SUCCESS, 60, "activation")
        until(
            lambda: self.properties()["securityDomainProperties"]["activationStatus"] == "Active",
            60,
            "Active",
        )

    def complete(self, method, url):
        accepted = self.owner.call(method, url)
        assert accepted.status == 202
        until(lambda: self.owner.call("GET", accepted.headers["location"]).status == 200, 60, method)

    def delete_and_purge(self):
        self.complete("DELETE", self.url)
        self.complete("POST", f"{self.owner.subscription}{DELETED}/purge")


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
