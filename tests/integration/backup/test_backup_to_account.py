"""Backup jobs of a real pool in strict mode, with a simulated storage account."""

from __future__ import annotations

import re
import uuid
from datetime import UTC, datetime, timedelta

import pytest
from azure.storage.blob import generate_container_sas

from tests.support.gateway_client import GatewayClient
from tests.support.running_pool import mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.needs("azurite")]

HSM = "https://contoso.managedhsm.azure.net"
CONTAINER = "https://copies.blob.core.windows.net/full"
READER, CONTRIBUTOR = "2a2b9908-6ea1-4ae2-8e65-a410df84e7d1", "ba92f5b4-2d11-453d-a403-e96b0029c9fe"
BY_IDENTITY = {"storageResourceUri": CONTAINER, "useManagedIdentity": True}


def test_jobs_need_the_access_that_azure_requires(make_pool, tmp_path):
    pool = make_pool(attended=False, options=("--activate", "--strict"))
    client = GatewayClient(pool.directory)

    def call(method, url, body=None):
        reply = client.call(method, url, body)
        assert reply.status < 300, reply.value
        return reply.value

    def job(path, storage, **restore):
        body = {"sasTokenParameters": storage, **restore} if restore else storage
        started = client.call("PUT" if restore else "POST", f"{HSM}{path}?api-version=7.6", body)
        assert started.status == 202, started.value
        url = started.headers["azure-asyncoperation"]
        until(lambda: call("GET", url)["status"] != "InProgress", 120, "the end of the job")
        return call("GET", url)

    def error(path, storage, **restore):
        return job(path, storage, **restore)["statusDetails"] or ""

    def assign(role):
        url = f"{account}/providers/Microsoft.Authorization/roleAssignments/{uuid.uuid4()}"
        properties = {"roleDefinitionId": role, "principalId": identity["properties"]["principalId"]}
        call("PUT", url, {"properties": properties | {"principalType": "ServicePrincipal"}})
        return url

    def by_sas(permissions):
        key = call("POST", f"{account}/listKeys", {})["keys"][0]["value"]
        expiry = datetime.now(UTC) + timedelta(hours=1)
        token = generate_container_sas("copies", "full", key, permission=permissions, expiry=expiry)
        return {"storageResourceUri": CONTAINER, "token": token}

    group, location = f"{client.subscription}/resourceGroups/backups", {"location": "westeurope"}
    account = f"{group}/providers/Microsoft.Storage/storageAccounts/copies"
    call("PUT", group, location)
    call("PUT", account, location | {"kind": "StorageV2", "sku": {"name": "Standard_LRS"}})
    identity = call(
        "PUT", f"{group}/providers/Microsoft.ManagedIdentity/userAssignedIdentities/hsm", location
    )
    assert "no container" in error("/prebackup", by_sas("crdw"))
    bearer = {"Authorization": f"Bearer {client.token('https://storage.azure.com')}"}
    container = f"{account}/blobServices/default/containers/full"
    call("PUT", container, {})

    assert "no user-assigned identity" in error("/backup", BY_IDENTITY)
    hsm = f"{client.subscription}/resourceGroups/mhsm/providers/Microsoft.KeyVault/managedHSMs/mhsm"
    call("PATCH", hsm, {"identity": {"type": "UserAssigned", "userAssignedIdentities": {identity["id"]: {}}}})
    assign(READER)
    assert "AuthorizationPermissionMismatch" in error("/prebackup", BY_IDENTITY)
    contributor = assign(CONTRIBUTOR)
    assert error("/prebackup", BY_IDENTITY) == error("/prebackup", by_sas("crdw")) == ""
    assert client.send("HEAD", f"{CONTAINER}/.write-check", None, bearer).status == 404
    malformed = by_sas("crdw") | {"token": "NotSimulated"}
    assert job("/prebackup", malformed)["error"]["code"] == "BadRequest"
    elsewhere = by_sas("crdw") | {"storageResourceUri": "https://localhost:1/copies/full"}
    assert "signed with a key of the simulated storage account copies" in error("/backup", elsewhere)
    assert "backup-sas-permissions" in error("/backup", by_sas("crw"))
    assert "backup-before-restore" in error("/restore", BY_IDENTITY, folderToRestore="other")

    key = call("POST", f"{HSM}/keys/before/create", {"kty": "EC-HSM"})["key"]
    folder = job("/backup", BY_IDENTITY)["azureStorageBlobContainerUri"].removeprefix(f"{CONTAINER}/")
    assert re.fullmatch(r"mhsm-contoso-20\d{14}", folder)
    call("DELETE", contributor)
    assert "AuthorizationPermissionMismatch" in error("/backup", BY_IDENTITY)
    call("POST", f"{HSM}/keys/after/create", {"kty": "EC-HSM"})
    assert error("/prerestore", by_sas("rl"), folderToRestore=folder) == ""
    assert error("/restore", BY_IDENTITY, folderToRestore=folder) == ""
    assert call("GET", f"{HSM}/keys/before")["key"] == key
    assert client.call("GET", f"{HSM}/keys/after").status == 404

    firewall = pool.directory / "policy/firewall.json"
    rules = {"defaultAction": "Deny", "ipRules": [{"value": "20.1.2.0/24"}]}
    call("PATCH", hsm, {"properties": {"networkAcls": rules}})
    until(firewall.exists, 60, "the firewall is in force")
    mhsm("backup", "create", f"--output={tmp_path}/backup", f"--data-dir={pool.directory}")
    call("PATCH", hsm, {"properties": {"networkAcls": {"defaultAction": "Allow"}}})
    until(lambda: not firewall.exists(), 60, "the firewall is open")
    for file in (tmp_path / "backup").iterdir():
        query = by_sas("crdw")["token"]
        headers = {"x-ms-blob-type": "BlockBlob"}
        assert (
            client.send("PUT", f"{CONTAINER}/closed/{file.name}?{query}", file.read_bytes(), headers).status
            == 201
        )
    restored = job("/restore", BY_IDENTITY, folderToRestore="closed")
    _, exception = restored["statusDetails"].splitlines()
    assert (restored["status"], exception.partition(":")[0]) == ("Succeeded", "network rules")
    assert exception in mhsm("compat", "report", f"--data-dir={pool.directory}", check=False).stdout

    call("DELETE", container)
    assert f"no container at {CONTAINER};" in error("/backup", by_sas("crdw"))
