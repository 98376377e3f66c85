"""Full backups to Azure Blob Storage over REST on a real pool, with Microsoft's emulator (G1, G3, G7, G8)."""

from __future__ import annotations

import re
import socket
from collections.abc import Iterator
from typing import Any

import pytest

from hsm_pool.common.settings import PartitionSettings, load
from hsm_pool.partition.core.access.roles import BACKUP_USER, CRYPTO_USER
from tests.selection import default_cases
from tests.support.object_stores import Azurite, azurite
from tests.support.rest_client import Reply, RestClient
from tests.support.running_pool import RunningPool, until

pytestmark = [
    pytest.mark.needs("azurite"),
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.shared_pool("vaults"),
]

CONTAINER = "backups"


@pytest.fixture(scope="module")
def storage(pool: RunningPool, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Azurite]:
    """An emulator under a certificate that the pool trusts, with a container."""
    from azure.storage.blob import BlobServiceClient

    settings = load(PartitionSettings, pool.directory / "nodes" / "0" / "partition.json")
    identity = settings.client_plane
    with azurite(tmp_path_factory.mktemp("azurite"), identity) as running:
        client = BlobServiceClient.from_connection_string(
            running.connection, connection_verify=identity.ca_file
        )
        client.create_container(CONTAINER)
        yield running


@pytest.fixture(scope="module")
def user(pool: RunningPool) -> RestClient:
    return RestClient(pool, name="development")


def container(storage: Azurite, **more: Any) -> dict[str, Any]:
    return {"storageResourceUri": f"{storage.url}/{CONTAINER}", **more}


def await_job(user: RestClient, begun: Reply) -> Any:
    """Wait for a job, asking each partition in turn; return how it ended."""
    assert begun.status == 202, begun.value
    assert begun.value["status"] == "InProgress"
    seen: list[Any] = []

    def over() -> bool:
        reply = user.at(len(seen) % 3).follow(begun)
        assert reply.status == 200, reply.value
        seen.append(reply.value)
        return bool(reply.value["status"] != "InProgress")

    until(over, 60, "the end of a backup job")
    assert seen[-1]["jobId"] == begun.value["jobId"]
    return seen[-1]


def create_key(user: RestClient, name: str) -> str:
    """Create a key; return its id without the server URL."""
    created = user.call("POST", f"/keys/{name}/create", {"kty": "EC-HSM"})
    assert created.status == 200, created.value
    return str(created.value["key"]["kid"]).partition("/keys/")[2]


def newest(user: RestClient, name: str) -> str | None:
    found = user.call("GET", f"/keys/{name}")
    return str(found.value["key"]["kid"]).partition("/keys/")[2] if found.status == 200 else None


def remove(user: RestClient, name: str) -> None:
    assert user.call("DELETE", f"/keys/{name}").status == 200
    assert user.call("DELETE", f"/deletedkeys/{name}").status == 204


@pytest.mark.parametrize(
    "by_identity", default_cases([True, False], True), ids=["managed-identity", "signature"]
)
def test_a_full_backup_restores_all_keys(user: RestClient, storage: Azurite, by_identity: bool) -> None:
    """After a backup one key is purged and one created; the restore reverts both changes."""
    opened = (
        container(storage, useManagedIdentity=True)
        if by_identity
        else container(storage, token=storage.shared_access_signature(CONTAINER, "rcdwl"))
    )
    kept = create_key(user, f"kept-{by_identity}")
    assert await_job(user, user.call("POST", "/prebackup", opened))["status"] == "Succeeded"
    taken = await_job(user, user.call("POST", "/backup", opened))
    assert taken["status"] == "Succeeded", taken
    folder = taken["azureStorageBlobContainerUri"].removeprefix(f"{storage.url}/{CONTAINER}/")
    assert folder.startswith("mhsm-")
    remove(user, f"kept-{by_identity}")
    create_key(user, f"new-{by_identity}")

    back = {"sasTokenParameters": opened, "folderToRestore": folder}
    assert await_job(user, user.call("PUT", "/prerestore", back))["status"] == "Succeeded"
    restored = await_job(user, user.call("PUT", "/restore", back))
    assert restored["status"] == "Succeeded", restored
    assert newest(user, f"kept-{by_identity}") == kept
    assert newest(user, f"new-{by_identity}") is None
    assert "azureStorageBlobContainerUri" not in restored


@pytest.mark.full
def test_a_single_key_is_restored(user: RestClient, storage: Azurite) -> None:
    """A purged key is restored, an intact one is kept, and a recreated one is not overwritten."""
    opened = container(storage, useManagedIdentity=True)
    purged, present = create_key(user, "purged"), create_key(user, "present")
    create_key(user, "recreated")
    folder = await_job(user, user.call("POST", "/backup", opened))["azureStorageBlobContainerUri"]
    back = {"sasTokenParameters": opened, "folder": folder.rpartition("/")[2]}
    remove(user, "purged")
    remove(user, "recreated")
    other = create_key(user, "recreated")
    rotated = create_key(user, "present")
    assert rotated != present

    def restore(name: str) -> Any:
        return await_job(user, user.call("PUT", f"/keys/{name}/restore", back))

    def counts(job: Any) -> tuple[str, list[str]]:
        return job["status"], re.findall(r"\d+", job["statusDetails"])

    assert counts(restore("purged")) == ("Succeeded", ["1", "0"])
    assert newest(user, "purged") == purged
    assert counts(restore("present")) == ("Succeeded", ["0", "1"])
    assert newest(user, "present") == rotated, "versions that came after the backup are lost"
    refused = restore("recreated")
    assert (refused["status"], refused["error"]["code"]) == ("Failed", "KeyExists")
    assert newest(user, "recreated") == other
    missing = restore("missing")
    assert (missing["status"], missing["error"]["code"]) == ("Failed", "No key versions are updated")


@pytest.mark.full
def test_a_failed_job_reports_its_cause(user: RestClient, storage: Azurite) -> None:
    """A wrong SAS token, a missing container and a missing folder each fail the job with their cause."""
    signature = storage.shared_access_signature(CONTAINER)
    wrong = container(storage, token=signature[:-8] + "AAAAAAA=")
    nowhere = {**container(storage, useManagedIdentity=True), "storageResourceUri": f"{storage.url}/nowhere"}
    for body, code, message in (
        (wrong, "StorageUnavailable", "AuthorizationFailure"),
        (nowhere, "InvalidField", "no container"),
    ):
        for path in ("/prebackup", "/backup"):
            failed = await_job(user, user.call("POST", path, body))
            assert (failed["status"], failed["error"]["code"]) == ("Failed", code), failed
            assert message in failed["error"]["message"]
            assert wrong["token"][-20:] not in str(failed), "the signature is shown"
    failed = await_job(user, user.call("POST", "/backup", nowhere | {"storageResourceUri": storage.url}))
    assert failed["error"]["code"] == "InvalidQueryParameterValue"
    opened = container(storage, useManagedIdentity=True)
    back = {"sasTokenParameters": opened, "folderToRestore": "mhsm-never"}
    for path in ("/prerestore", "/restore"):
        failed = await_job(user, user.call("PUT", path, back))
        assert "no complete backup" in failed["error"]["message"]


def test_a_job_works_with_a_token_for_the_resource_of_the_challenge(
    pool: RunningPool, user: RestClient, storage: Azurite
) -> None:
    """Azure's SDKs request that resource. The job passes the token on to gRPC, which has other audiences."""
    from azure.identity import ClientSecretCredential

    rest, host = pool.connection.rest, f"127.0.0.1:{user.port}"
    challenge = user.call("GET", "/keys", Authorization="", Host=host).headers["www-authenticate"]
    (resource,) = re.findall(r'resource="(.*?)"', challenge)
    credential = ClientSecretCredential(
        rest.tenant_id,
        rest.client_id,
        rest.client_secret,
        authority=rest.authority,
        connection_verify=rest.ca_file,
    )
    bearer = f"Bearer {credential.get_token(f'{resource}/.default').token}"
    body = container(storage, useManagedIdentity=True)
    job = await_job(user, user.call("POST", "/backup", body, Authorization=bearer, Host=host))
    assert job["status"] == "Succeeded", job


def test_an_invalid_request_starts_no_job(user: RestClient) -> None:
    """A request with no storage, both credentials or neither, or no folder is rejected immediately."""
    url = "https://127.0.0.1:1/account/container"
    both = {"storageResourceUri": url, "token": "a", "useManagedIdentity": True}
    long = {"storageResourceUri": url + "a" * 40_000, "useManagedIdentity": True}
    odd = {"storageResourceUri": url, "token": "\n"}
    for body in ({}, {"storageResourceUri": url}, both, {"storageResourceUri": 7}, long, odd):
        reply = user.call("POST", "/backup", body)
        assert (reply.status, reply.code) == (400, "BadParameter"), reply.value
    reply = user.call("PUT", "/restore", {"sasTokenParameters": {"storageResourceUri": url, "token": "a"}})
    assert (reply.status, reply.code) == (400, "BadParameter")
    for job in ("0" * 32, "unknown", "..%2Ftoken"):
        reply = user.call("GET", f"/backup/{job}/pending")
        assert (reply.status, reply.code) == (404, "NotFound")
        assert reply.value["error"]["innererror"] is None


def test_a_job_needs_the_matching_role(pool: RunningPool, user: RestClient) -> None:
    """A Crypto User cannot start jobs; a Backup User can back up but not restore."""
    url = "https://127.0.0.1:1/account/container"
    backup = {"storageResourceUri": url, "useManagedIdentity": True}
    restore = {"sasTokenParameters": backup, "folderToRestore": "folder"}
    with pool.client("administrator") as administrator:
        for name, role in (("signs", CRYPTO_USER), ("saves", BACKUP_USER)):
            caller = RestClient(pool, name=name)
            administrator.create_role_assignment(caller.principal, role.role_definition_id)
    signs, saves = RestClient(pool, name="signs"), RestClient(pool, name="saves")
    for reply in (signs.call("POST", "/backup", backup), saves.call("PUT", "/restore", restore)):
        assert (reply.status, reply.code) == (403, "AccessDenied"), reply.value
    begun = saves.call("POST", "/backup", backup)
    assert begun.status == 202, begun.value
    assert signs.follow(begun).status == 403
    assert saves.follow(begun).status == 200


def test_only_a_partition_can_submit_jobs_to_the_courier(pool: RunningPool) -> None:
    """Any local process can reach the cloud process, so its job API requires a partition's certificate."""
    import json
    import ssl
    import urllib.error
    import urllib.request

    connection = pool.connection
    assert connection.token_issuer
    url = connection.token_issuer["issuer"] + "/backup-jobs"
    administrator = connection.clients["administrator"]
    for identity in (None, administrator):
        context = ssl.create_default_context(cafile=connection.client_ca_file)
        if identity:
            context.load_cert_chain(identity.certificate_file, identity.key_file)
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        )
        with pytest.raises(urllib.error.HTTPError) as refused:
            opener.open(url, json.dumps({"kind": "backup"}).encode(), timeout=60)
        assert refused.value.code == 403


def test_a_job_is_throttled_while_the_courier_is_busy(user: RestClient) -> None:
    """G8: jobs are slow when the storage is unresponsive."""
    # A job gives up on a closed port at once or within seconds, but on a silent server after 30 seconds.
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"https://127.0.0.1:{silent.getsockname()[1]}/account/container"
        body = {"storageResourceUri": url, "useManagedIdentity": True}
        replies = [user.call("POST", "/prebackup", body) for _ in range(5)]
    for reply in replies:
        if reply.status == 202:
            assert await_job(user, reply)["status"] == "Failed"  # frees its slot
    # Not always the last one: a job of another test may end meanwhile.
    refused = next(reply for reply in replies if reply.status != 202)
    assert (refused.status, refused.code) == (429, "Throttled"), refused.value
    assert int(refused.headers["retry-after"]) >= 1
