"""An extended Managed HSM behind Azure's host names, with real processes."""

from __future__ import annotations

import http.client
import subprocess
import time
import uuid
from contextlib import ExitStack, closing, suppress

import pytest

from hsm_pool.partition.core.access.roles import CRYPTO_USER
from tests.support.diagnostic_logs import PLACED, Logs
from tests.support.extended_pool import REGION, ExtendedPool
from tests.support.gateway_client import GatewayClient
from tests.support.policy_rules import HSM_KEY_EXPIRY
from tests.support.running_pool import until
from tests.support.second_hsm import SECOND
from tests.support.unprivileged_machine import MHSM, TOKEN
from tests.support.vault_client import body_of

pytestmark = [pytest.mark.pool(count=2), pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(400)]

HOST = "first.managedhsm.azure.net"
KEYS = f"https://{HOST}/keys"
HSM = "/resourceGroups/mhsm/providers/Microsoft.KeyVault/managedHSMs/first"
CONTRIBUTOR = "/providers/Microsoft.Authorization/roleDefinitions/b24988ac-6180-42a0-ab88-20f7382dd24c"
FAILOVER_SECONDS = 8
"""Azure's 5 seconds, and an allowance for a busy machine."""
PRINT_REGION = f"""{TOKEN}
curl -sS --fail-with-body "$@" -o /dev/null -w '%header{{x-ms-keyvault-region}}' \
    -H "Authorization: Bearer $(token https://managedhsm.azure.net)" '{KEYS}?api-version=7.5'
"""


class OpenConnection:
    """A client that keeps its connection, and reconnects after a failure."""

    def __init__(self, owner: GatewayClient) -> None:
        self._connection = owner.tunnel(HOST, seconds=60)
        self._headers = {"Authorization": f"Bearer {owner.token('https://managedhsm.azure.net')}"}

    def region(self) -> str | None:
        with suppress(OSError, http.client.HTTPException):
            self._connection.request("GET", "/keys?api-version=7.5", headers=self._headers)
            with self._connection.getresponse() as response:
                response.read()
                return response.getheader("x-ms-keyvault-region")
        self.close()
        return None

    def close(self) -> None:
        self._connection.close()


def run(regions: ExtendedPool, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [*MHSM, "run", "--data-dir", str(regions.pool.directory), *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def region_of_run(regions: ExtendedPool, *options: str) -> str:
    direct = ["--noproxy", "*"] if "--isolate" in options else []
    ended = run(regions, *options, "sh", "-c", PRINT_REGION, "sh", *direct)
    assert ended.returncode == 0, ended.stderr
    assert "findings were not checked" not in ended.stderr
    return ended.stdout


def await_failback(owner: GatewayClient) -> None:
    until(lambda: owner.call("GET", KEYS).headers.get("x-ms-keyvault-region") == "local", 90, "the failback")


def test_callers_reach_their_region_and_fail_over(extended_pool: ExtendedPool) -> None:
    regions, files, owner = extended_pool, extended_pool.files, GatewayClient(extended_pool.pool.directory)
    assert region_of_run(regions) == region_of_run(regions, "--region=local") == "local"
    for options in ((), ("--network=private",), ("--isolate",)):
        assert region_of_run(regions, f"--region={REGION}", *options) == REGION
    unknown = run(regions, "--region=ukwest", "true")
    assert (unknown.returncode, "must be one of local, uksouth" in unknown.stderr) == (2, True)

    with closing(OpenConnection(owner)) as client:
        for part in ("partition", "store_member"):
            client.close()
            assert client.region() == "local"
            with ExitStack() as stack:
                for index in range(3):
                    stack.enter_context(regions.pool.paused(index, part))
                began = time.monotonic()
                until(lambda: client.region() == REGION, 60, f"the failover from each paused {part}")
                assert time.monotonic() - began < FAILOVER_SECONDS
            await_failback(owner)
        client.close()
        assert client.region() == "local"
        files.stop(files.primary)
        assert REGION in {client.region(), client.region()}

    for options in ((), ("--isolate",)):
        assert region_of_run(regions, *options) == REGION
    vault = run(regions, "curl", "-sS", "https://kv1.vault.azure.net/keys")
    assert "vaults are not replicated, and their region, local, is stopped" in vault.stderr
    files.start(files.primary)
    await_failback(owner)


def test_resource_manager_and_its_services_while_the_first_pool_is_stopped(
    extended_pool: ExtendedPool,
) -> None:
    regions, files, owner = extended_pool, extended_pool.files, GatewayClient(extended_pool.pool.directory)
    alice = GatewayClient(regions.pool.directory, "--as", "alice")
    remote = GatewayClient(regions.pool.directory, region=REGION)
    group = f"{owner.subscription}/resourceGroups/shop"
    body_of(owner.call("PUT", group, PLACED))
    account = f"{group}/providers/Microsoft.Storage/storageAccounts/shop"
    body = PLACED | {"sku": {"name": "Standard_LRS"}, "identity": {"type": "SystemAssigned"}}
    identity = body_of(owner.call("PUT", account, body))["identity"]
    with regions.primary.client("administrator") as administrator:
        administrator.create_role_assignment(identity["principalId"], CRYPTO_USER.role_definition_id)
    body_of(owner.call("POST", f"{KEYS}/root/create", {"kty": "RSA-HSM"}))
    key = {"keyvaulturi": f"https://{HOST}/", "keyname": "root", "keyversion": ""}
    encryption = {"keySource": "Microsoft.Keyvault", "keyvaultproperties": key}
    body_of(owner.call("PATCH", account, {"properties": {"encryption": encryption}}))
    grant = {"properties": {"roleDefinitionId": CONTRIBUTOR, "principalId": alice.client_id}}
    assignments = f"{owner.subscription}/providers/Microsoft.Authorization/roleAssignments"
    body_of(owner.call("PUT", f"{assignments}/{uuid.uuid4()}", grant))
    body_of(alice.call("PATCH", owner.subscription + HSM, {"tags": {"by": "alice"}}))
    rotated = body_of(owner.call("POST", f"{KEYS}/root/create", {"kty": "RSA-HSM"}))["key"]["kid"]
    with regions.primary.client("administrator") as administrator:
        administrator.advance_clock("25h")  # the account's next request then finds the new version
    body_of(owner.call("POST", f"{KEYS}/last/create", {"kty": "EC-HSM"}))
    until(lambda: remote.call("GET", f"{KEYS}/last").status == 200, 60, "the replication")

    files.stop(files.primary)
    assert alice.call("GET", KEYS).status == 403, "Resource Manager's roles must not lead to a key"
    began = time.monotonic()
    for caller, method, url in ((alice, "PATCH", owner.subscription + HSM), (owner, "GET", assignments)):
        failed = caller.call(method, url, {"tags": {}} if method == "PATCH" else None)
        assert failed.status == 503
        assert "holds the vaults and Azure's role assignments" in failed.value["error"]["message"]
    assert time.monotonic() - began < FAILOVER_SECONDS
    assert len(body_of(alice.call("GET", f"{owner.subscription}{HSM}/regions"))["value"]) == 2

    used = body_of(owner.call("GET", account))["properties"]["encryption"]["keyvaultproperties"]
    assert used["currentVersionedKeyIdentifier"] == rotated


@pytest.mark.needs("azurite")
def test_policy_firewall_and_diagnostic_logs_cover_both_regions(extended_pool: ExtendedPool) -> None:
    regions, files, owner = extended_pool, extended_pool.files, GatewayClient(extended_pool.pool.directory)
    remote = GatewayClient(regions.pool.directory, region=REGION)
    hsm = owner.subscription + HSM
    logs = Logs(owner, hsm)
    for client, name in ((owner, "local"), (remote, REGION)):
        created = client.call("POST", f"{KEYS}/in-{name}/create", {"kty": "oct-HSM"})
        assert created.headers["x-ms-keyvault-region"] == name
    lines = logs.lines_with("in-local", f"in-{REGION}")
    assert len(lines) == 2, "replication must add no records"

    def inner_errors(*clients: GatewayClient) -> set[str]:
        replies = [client.call("POST", f"{KEYS}/denied/create", {"kty": "oct-HSM"}) for client in clients]
        return {reply.value["error"]["innererror"]["code"] for reply in replies}

    policy = f"{owner.subscription}/providers/Microsoft.Authorization/policyAssignments/expiry"

    denial = {"policyDefinitionId": HSM_KEY_EXPIRY.id, "parameters": {"effect": {"value": "Deny"}}}
    body_of(owner.call("PUT", policy, {"properties": denial}))
    assert inner_errors(remote, owner) == {"ForbiddenByGovernancePolicy"}

    files.stop(files.extension)
    body_of(owner.call("DELETE", policy))
    body_of(owner.call("POST", f"{KEYS}/allowed/create", {"kty": "oct-HSM"}))
    files.start(files.extension)
    until(lambda: remote.call("GET", KEYS).headers.get("x-ms-keyvault-region") == REGION, 90, "the start")
    body_of(remote.call("POST", f"{KEYS}/also-allowed/create", {"kty": "oct-HSM"}))

    body_of(owner.call("PATCH", hsm, {"properties": {"publicNetworkAccess": "Disabled"}}))
    assert inner_errors(remote, owner) == {"ForbiddenByFirewall"}


def test_regions_in_a_creating_put_lead_to_an_extension_after_the_activation(second_hsm, officers) -> None:
    second_hsm.put(initialAdminObjectIds=[second_hsm.alice.client_id], regions=[{"name": REGION}])
    second_hsm.activate(officers)
    regions = ExtendedPool(second_hsm.pool, "SecondHSM")
    regions.await_added()
    remote = GatewayClient(second_hsm.pool.directory, "--as", "alice", region=REGION)
    for client, name in ((second_hsm.alice, "westeurope"), (remote, REGION)):
        reply = client.call("GET", f"{SECOND}/providers/Microsoft.Authorization/roleAssignments")
        assert reply.headers["x-ms-keyvault-region"] == name
    removal = second_hsm.owner.call("PATCH", second_hsm.url, {"properties": {"regions": []}})
    until(lambda: second_hsm.owner.call("GET", removal.headers["location"]).status == 200, 60, "the removal")
    assert second_hsm.properties()["regions"] == []
