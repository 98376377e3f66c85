"""The blob endpoint of a storage account on a real pool, reached from an isolated network."""

from __future__ import annotations

import os
import signal
import sys
import uuid
from datetime import UTC, datetime, timedelta

import pytest
from azure.storage.blob import generate_container_sas

from hsm_pool.data_directory.cloud_settings import BLOB_CA_CERTIFICATE, CA_CERTIFICATE
from hsm_pool.node.process_control.processes import is_running
from tests.support.azurite_process import azurite_of
from tests.support.gateway_client import GatewayClient
from tests.support.running_pool import mhsm, until
from tests.support.vault_client import body_of, whole_vault
from tests.support.vault_site import ENCRYPTION_USER, PLACED, WITH_IDENTITY

pytestmark = [
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.needs("azurite"),
    pytest.mark.shared_pool("testing"),
]

ACCOUNT = {**PLACED, "sku": {"name": "Standard_LRS"}}
BLOB = "https://shop.blob.core.windows.net/files/one"
READER = "2a2b9908-6ea1-4ae2-8e65-a410df84e7d1"
WITHOUT_PROXY = """
import sys, urllib.request
request = urllib.request.Request(sys.argv[1], headers={"Authorization": f"Bearer {sys.argv[2]}"})
print(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request).read().decode())
"""


def status(client, method, url, body=None):
    headers = {"Authorization": f"Bearer {client.token('https://storage.azure.com')}"}
    if body:
        headers |= {"x-ms-blob-type": "BlockBlob"}
    return client.send(method, url, body, headers).status


def upload(client):
    assert status(client, "PUT", "https://shop.blob.core.windows.net/files?restype=container") == 201
    assert status(client, "PUT", BLOB, b"figures") == 201


def test_blobs_are_unreadable_while_their_customer_managed_key_is_disabled(testing_pool):
    owner = GatewayClient(testing_pool.directory)
    group = f"{owner.subscription}/resourceGroups/shop"
    vault = f"{group}/providers/Microsoft.KeyVault/vaults/shop"
    account = f"{group}/providers/Microsoft.Storage/storageAccounts/shop"

    def send(method, url, body=PLACED, **properties):
        return body_of(owner.call(method, url, {**body, "properties": properties}))

    send("PUT", group)
    body_of(owner.call("PUT", vault, whole_vault(enableRbacAuthorization=True, enablePurgeProtection=True)))
    created = body_of(owner.call("POST", "https://shop.vault.azure.net/keys/master/create", {"kty": "RSA"}))
    principal_id = send("PUT", account, WITH_IDENTITY | ACCOUNT)["identity"]["principalId"]
    assignment = f"{vault}/providers/Microsoft.Authorization/roleAssignments/{uuid.uuid4()}"
    send("PUT", assignment, {}, roleDefinitionId=ENCRYPTION_USER, principalId=principal_id)
    key = {"keyvaulturi": "https://shop.vault.azure.net/", "keyname": "master"}
    send("PATCH", account, {}, encryption={"keySource": "Microsoft.Keyvault", "keyvaultproperties": key})
    upload(owner)

    for enabled, expected in ((False, 403), (True, 200)):
        body_of(owner.call("PATCH", created["key"]["kid"], {"attributes": {"enabled": enabled}}))
        mhsm("clock", "advance", "1h", "--data-dir", str(testing_pool.directory))
        assert status(owner, "HEAD", BLOB) == expected


def test_a_full_backup_is_stored_in_an_account_and_restored(testing_pool):
    owner, hsm = GatewayClient(testing_pool.directory), "https://first.managedhsm.azure.net"
    group = f"{owner.subscription}/resourceGroups/shop"
    account = f"{group}/providers/Microsoft.Storage/storageAccounts/shop"
    for url, body in (
        (group, PLACED),
        (account, ACCOUNT),
        (f"{account}/blobServices/default/containers/full", {}),
    ):
        body_of(owner.call("PUT", url, body))
    key = body_of(owner.call("POST", f"{account}/listKeys", {}))["keys"][0]["value"]
    expiry = datetime.now(UTC) + timedelta(hours=1)
    token = generate_container_sas("shop", "full", key, permission="crdwl", expiry=expiry)
    storage = {"storageResourceUri": "https://shop.blob.core.windows.net/full", "token": token}

    def run_job(method, path, body, outcome="Succeeded"):
        url = owner.call(method, hsm + path, body).headers["azure-asyncoperation"]
        until(lambda: owner.call("GET", url).value["status"] != "InProgress", 60, "the end of the job")
        job = owner.call("GET", url).value
        assert job["status"] == outcome, job
        return job

    unsigned = run_job("POST", "/prebackup", storage | {"token": "NotSimulated"}, "Failed")
    assert "backup-sas-format" in unsigned["statusDetails"]
    saved = body_of(owner.call("POST", f"{hsm}/keys/saved/create", {"kty": "EC-HSM"}))["key"]
    folder = run_job("POST", "/backup", storage)["azureStorageBlobContainerUri"]
    assert status(owner, "HEAD", f"{folder}/manifest.json") == 200
    body_of(owner.call("DELETE", f"{hsm}/keys/saved"))
    run_job("PUT", "/restore", {"sasTokenParameters": storage, "folderToRestore": folder.rpartition("/")[2]})
    assert body_of(owner.call("GET", f"{hsm}/keys/saved"))["key"] == saved


@pytest.mark.full
def test_blobs_follow_their_account_and_their_pool(testing_pool):
    pool = testing_pool
    here = ("--data-dir", str(pool.directory))
    owner, alice = GatewayClient(pool.directory), GatewayClient(pool.directory, "--as", "alice")
    group = f"{owner.subscription}/resourceGroups/shop"
    account = f"{group}/providers/Microsoft.Storage/storageAccounts/shop"
    with pytest.raises(OSError, match="403"):
        status(owner, "HEAD", BLOB)
    assert owner.call("PUT", group, {"location": "westeurope"}).status == 201
    assert owner.call("PUT", account, ACCOUNT).status == 200
    upload(owner)

    assert status(alice, "HEAD", BLOB) == 403
    role = {"roleDefinitionId": READER, "principalId": alice.client_id}
    assignment = f"{account}/providers/Microsoft.Authorization/roleAssignments/{uuid.uuid4()}"
    assert owner.call("PUT", assignment, {"properties": role}).status == 201
    program = (sys.executable, "-c", WITHOUT_PROXY, BLOB, alice.token("https://storage.azure.com"))
    assert mhsm("run", *here, "--isolate", "--", *program).stdout == "figures\n"

    # A data directory of an earlier release has no storage CA, and keeps the CA that users have copied.
    child = azurite_of(pool.connection.token_issuer["process_id"])
    copied = (pool.directory / CA_CERTIFICATE).read_bytes()
    pool.down()
    assert not is_running(child)
    (pool.directory / BLOB_CA_CERTIFICATE).unlink()
    pool.up()
    assert (pool.directory / CA_CERTIFICATE).read_bytes() == copied
    owner = GatewayClient(pool.directory)
    assert status(owner, "HEAD", BLOB) == 200

    assert owner.call("DELETE", account).status == 200
    assert owner.call("PUT", account, ACCOUNT).status == 200
    upload(owner)  # the container no longer exists
    assert owner.call("POST", "https://management.azure.com/_mhsm/baseline").status == 200
    mhsm("reset", "--yes", *here)
    assert status(owner, "HEAD", BLOB) == 404

    cloud_process = pool.connection.token_issuer["process_id"]
    child = azurite_of(cloud_process)
    os.kill(cloud_process, signal.SIGKILL)
    until(lambda: not is_running(child), 30, "the end of Azurite")
