"""Where a backup job may connect. These tests open no connection."""

from __future__ import annotations

import base64
import hmac
import json
from dataclasses import asdict, replace
from urllib.parse import parse_qs, unquote, urlencode

import pytest
from azure.storage.blob import generate_account_sas, generate_container_sas

from hsm_pool.cloud.blobs import sas
from hsm_pool.cloud.blobs.backups import PATH, BackupRouter, Job, Route, request_route
from hsm_pool.cloud.messages import ApiError, Request
from hsm_pool.cloud.resource_manager.providers.storage_accounts import StorageAccounts
from hsm_pool.cloud.routing import routes, run_addresses
from hsm_pool.cloud.tenant.directory import Directory
from hsm_pool.cloud.tenant.principals import Principals
from hsm_pool.data_directory.issuer_files import new_key
from tests.unit.cloud.resource_manager import TENANT, Cloud

GROUP = f"/subscriptions/{TENANT}/resourceGroups/backups"
ACCOUNT = f"{GROUP}/providers/Microsoft.Storage/storageAccounts/copies"
IDENTITY = f"{GROUP}/providers/Microsoft.ManagedIdentity/userAssignedIdentities/copier"
HSM = f"/subscriptions/{TENANT}/resourceGroups/mhsm/providers/Microsoft.KeyVault/managedHSMs/first"
JOB = Job("first", "backup", "https", "copies.blob.core.windows.net", 443, "full", False, {}, "", True)
TYPO = "copeis.blob.core.windows.net"
EXPIRY = "2030-01-01T00:00:00Z"


class Backups(Cloud):
    def __init__(self, directory):
        super().__init__(directory)
        for name in ("token-issuer", routes.DIRECTORY):
            (directory / name).mkdir()
        routes.write(directory / routes.FILE, replace(self.routes, allowed_hosts=("pool.test",)))
        self.signer = Principals(TENANT, new_key(), bytes(32), "", directory=Directory(self.documents))
        accounts = StorageAccounts(self.encrypted)
        self.router = BackupRouter(
            directory, accounts, self.store, self.documents, self.signer, self.compat, lambda: 7
        )
        self.credential = (directory / "token-issuer/courier-credential").read_text()
        for resource in (GROUP, ACCOUNT, IDENTITY):
            self.put(resource)
        identity = {"type": "UserAssigned", "userAssignedIdentities": {IDENTITY: {}}}
        self.call("PATCH", HSM, {"identity": identity}).result()

    def put(self, path, **body):
        return self.call("PUT", path, {"location": "westeurope", **body}).result()

    def route(self, **changes):
        target = PATH + urlencode({"job": json.dumps(asdict(JOB) | changes)})
        return Route(**self.router.handle(Request("GET", target, {"authorization": self.credential})).value)

    def error(self, **changes):
        try:
            self.route(**changes)
        except ApiError as error:
            return str(error)
        return ""


@pytest.fixture
def cloud(tmp_path):
    return Backups(tmp_path)


def test_a_simulated_host_never_leads_outside(cloud):
    assert cloud.route() == cloud.route(host=f"{JOB.host}.") == Route("http://127.0.0.1:7")
    assert "not a blob endpoint" in cloud.error(host="kv1.vault.azure.net")
    assert "must start with" in cloud.error(scheme="http", port=80)
    for prefix in ("copies.dfs", "copies-secondary.blob", "copies.privatelink.blob"):
        assert "must start with" in cloud.error(host=f"{prefix}.core.windows.net")


def container_sas(name, key):
    return generate_container_sas(name, "full", key, permission="rcwd", expiry=EXPIRY, protocol="https")


def account_sas(name, key):
    return generate_account_sas(name, key, "co", "rcwd", EXPIRY)


def old_container_sas(name, key):
    text = f"rcwd\n\n{EXPIRY}\n/blob/{name}/full\n\n\n\n2018-11-09\nc\n\n\n\n\n\n"
    signature = base64.b64encode(hmac.digest(base64.b64decode(key), text.encode(), "sha256"))
    return urlencode({"sv": "2018-11-09", "sr": "c", "sp": "rcwd", "se": EXPIRY, "sig": signature})


@pytest.mark.parametrize("sign", [container_sas, account_sas, old_container_sas])
def test_a_simulated_accounts_sas_is_never_sent_to_another_host(cloud, sign):
    first, second = (key["value"] for key in cloud.call("POST", f"{ACCOUNT}/listKeys", {}).result()["keys"])
    for token in (sign("copies", first), sign("copeis", second), unquote(sign("copies", second))):
        for kind in ("backup", "restore"):
            error = cloud.error(host=TYPO, kind=kind, redacted_sas=sas.redact(token))
            assert f"must start with https://{JOB.host}/, but its host is {TYPO}" in error
        assert not cloud.error(redacted_sas=sas.redact(token))
    foreign = sign("copeis", base64.b64encode(bytes(64)).decode())
    assert not cloud.error(host="pool.test", redacted_sas=sas.redact(foreign))
    assert parse_qs(foreign)["sig"][0] not in sas.redact(foreign).values()


def test_a_job_fails_if_the_accounts_cannot_be_looked_up(tmp_path):
    with pytest.raises(OSError, match="cannot look up storage accounts"):
        request_route(tmp_path, JOB)


def test_the_identity_is_used_only_for_simulated_accounts_and_while_it_exists(cloud):
    caller = cloud.signer.caller(cloud.route(managed_identity=True).token)
    assert caller.object_id == cloud.call("GET", IDENTITY).value["properties"]["principalId"]
    outside = cloud.route(host="pool.test", managed_identity=True)
    assert outside.proxy_url == outside.token == ""
    cloud.call("DELETE", IDENTITY).result()
    cloud.put(IDENTITY)
    assert "no user-assigned identity" in cloud.error(managed_identity=True)


def test_a_request_needs_the_credential(cloud):
    cloud.credential = ""
    assert "only a Managed HSM" in cloud.error()


def test_a_job_reaches_only_the_hosts_that_the_pool_or_its_run_allows(cloud, tmp_path):
    always = {JOB.host, "localhost", "127.0.0.1", "::1", "pool.test"}
    hosts = always | {"run.test", "port.test", "other.blob.core.windows.net", "localhost.test"}

    def reachable(address):
        return {host for host in hosts if not cloud.error(host=host, caller_address=address)}

    with (
        run_addresses.register(tmp_path, ("run.*", "port.test:1")) as first,
        run_addresses.register(tmp_path, ()) as second,
    ):
        assert reachable(first) == always | {"run.test"}
        assert reachable(second) == reachable("127.0.0.1") == reachable("::1") == always
    assert reachable(first) == always
    assert f"(no storage account is named copeis); to allow it, pass --allow-host {TYPO}" in cloud.error(
        host=TYPO
    )


@pytest.mark.parametrize(
    ("properties", "admits_identity"),
    [
        ({"publicNetworkAccess": "Disabled"}, True),
        ({"networkAcls": {"defaultAction": "Deny", "bypass": "Logging, AzureServices"}}, True),
        ({"networkAcls": {"defaultAction": "Deny", "bypass": "None"}}, False),
    ],
)
def test_a_firewall_admits_only_an_identity_as_a_trusted_service(cloud, properties, admits_identity):
    cloud.put(ACCOUNT, properties=properties)
    assert "restricts network access" in cloud.error()
    assert (not cloud.error(managed_identity=True)) == admits_identity


def test_immutable_storage_can_only_be_restored_from(cloud):
    for child in ("", "/containers/full", "/containers/full/immutabilityPolicies/default"):
        cloud.put(f"{ACCOUNT}/blobServices/default{child}")
    assert "immutability policy" in cloud.error()
    assert cloud.error(container="other") == cloud.error(kind="restore") == ""
    policy = {"enabled": True, "immutabilityPolicy": {"state": "Unlocked"}}
    cloud.put(ACCOUNT, properties={"immutableStorageWithVersioning": policy})
    assert "immutability policy" in cloud.error(container="other")


@pytest.mark.parametrize(
    ("rule", "job"),
    [
        ("backup-sas-permissions", {"redacted_sas": {"sp": "rcw"}}),
        ("backup-sas-permissions", {"kind": "restore_key", "redacted_sas": {"sp": "r"}}),
        ("backup-before-restore", {"kind": "restore", "redacted_sas": {"sp": "rl"}, "has_backup": False}),
    ],
)
def test_a_job_that_azure_rejects_is_reported(cloud, rule, job):
    cloud.findings.clear()
    assert cloud.error(has_backup=False) == cloud.error(**job) == ""
    assert cloud.findings.rules() == [rule]
    cloud.enforce(rule)
    assert rule in cloud.error(**job)


def test_an_exception_of_a_restore_is_a_notice_also_in_strict_mode(cloud):
    cloud.enforce("restore-exception")
    target = PATH + urlencode({"exception": "gave first a backup"})
    assert cloud.router.handle(Request("GET", target, {"authorization": cloud.credential})).is_success
    assert dict(cloud.findings.notices)["restore-exception"] == "gave first a backup"
