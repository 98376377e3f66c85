"""Secrets and keys as Resource Manager resources, the secrets of deployments, and vault conventions."""

from __future__ import annotations

import base64
import itertools
import json
import uuid
from collections.abc import Callable
from typing import Any

import pytest

from hsm_pool.common.azure.cloud_identity import PURGE_PROTECTION_FILE
from hsm_pool.common.keys.key_kinds import Curve, KeyType
from hsm_pool.data_directory.purge_protection import request_purge_protection
from hsm_pool.errors import PurgeProtected
from hsm_pool.partition.core.model import POOL
from hsm_pool.partition.runtime.jobs.housekeeping import Housekeeper
from tests.support.in_process.pool import InProcessPool
from tests.support.rest_client import Reply, RestClient
from tests.support.running_pool import TestOfficer, until
from tests.support.vault_client import whole_vault

pytestmark = pytest.mark.slow

S = "/subscriptions/s"
PROVIDER = "/providers/Microsoft.KeyVault"
HSM = f"{S}/resourceGroups/mhsm{PROVIDER}/managedHSMs/contoso"
CONTRIBUTOR = "b24988ac-6180-42a0-ab88-20f7382dd24c"
READER = "acdd72a7-3385-48ef-bd42-f606fba81ae7"
OWNER = "8e3af657-a8ff-443c-a75c-2fe8c4bcb635"
SECRETS_OFFICER = "b86a8fe4-44ce-4948-aee5-eccb2c155cd7"
CRYPTO_USER = "21dbd100-6940-42c2-9190-5d6cb909625b"
VALUE = "correct-horse-battery"
ROTATION = {
    "attributes": {"expiryTime": "P2Y"},
    "lifetimeActions": [
        {"trigger": {"timeBeforeExpiry": "P2M"}, "action": {"type": "rotate"}},
        {"trigger": {"timeBeforeExpiry": "P30D"}, "action": {"type": "notify"}},
    ],
}
_numbers = itertools.count()


def arm(client: RestClient, method: str, path: str, properties: Any = None, **body: Any) -> Reply:
    sent = {"properties": properties, **body} if properties is not None else body or None
    return client.call(method, path, sent, version="2023-07-01", Host="management.azure.com")


def ok(reply: Reply) -> Any:
    assert reply.status in {200, 201}, reply.value
    return reply.value


class Vault:
    """A new vault in a resource group of its own."""

    def __init__(self, pool: InProcessPool) -> None:
        self.pool, self.administrator = pool, RestClient(pool)
        self.name = f"child{next(_numbers)}"
        self.group = f"{S}/resourceGroups/{self.name}-group"
        self.id = f"{self.group}{PROVIDER}/vaults/{self.name}"
        properties = whole_vault(enableRbacAuthorization=True)["properties"]
        ok(arm(self.administrator, "PUT", self.id, properties, location="West Europe"))

    def call(self, method: str, path: str = "", properties: Any = None, **body: Any) -> Reply:
        return arm(self.administrator, method, self.id + path, properties, **body)

    def put(self, **properties: Any) -> Reply:
        return self.call("PUT", **whole_vault(**properties))

    def data(self, method: str, path: str, client: RestClient | None = None) -> Reply:
        return (client or self.administrator).call(method, path, Host=f"{self.name}.vault.localhost")

    def caller(self, role: str, scope: str = "") -> RestClient:
        client = RestClient(self.pool, 1, f"caller{next(_numbers)}")
        path = f"{scope or self.group}/providers/Microsoft.Authorization/roleAssignments/{uuid.uuid4()}"
        definition = f"{S}/providers/Microsoft.Authorization/roleDefinitions/{role}"
        ok(
            arm(
                self.administrator,
                "PUT",
                path,
                {"roleDefinitionId": definition, "principalId": client.principal},
            )
        )
        return client

    def deploy(self, client: RestClient, **more: str) -> Reply:
        body = {"vaultId": self.id, "secretName": "db", **more}
        return client.call("POST", "/_mhsm/deploymentSecret", body, version="", Host="management.azure.com")


@pytest.fixture
def vault(api_pool: InProcessPool) -> Vault:
    return Vault(api_pool)


def test_a_secret_is_stored_but_never_returned(vault: Vault) -> None:
    attributes = {"enabled": True, "exp": 4_000_000_000, "nbf": None}
    given = {"value": VALUE, "contentType": "text/plain", "attributes": attributes}
    created = ok(vault.call("PUT", "/secrets/Db", given, tags={"a": "b"}))
    stored = ok(vault.data("GET", "/secrets/db"))
    assert (stored["value"], stored["attributes"]["exp"], stored["tags"]) == (
        VALUE,
        4_000_000_000,
        {"a": "b"},
    )
    uri = f"https://{vault.name}.vault.azure.net/secrets/Db"
    assert (created["id"], created["location"]) == (f"{vault.id}/secrets/Db", "westeurope")
    assert created["properties"]["secretUri"] == uri
    assert created["properties"]["secretUriWithVersion"] == f"{uri}/{stored['id'][-32:]}"
    assert ok(vault.call("GET", "/secrets/db")) == created
    assert ok(vault.call("GET", "/secrets"))["value"] == [created]
    assert VALUE not in json.dumps(created)
    assert vault.call("DELETE", "/secrets/db").code == "DisallowedResourceOperation"
    assert vault.call("PUT", "/secrets/db", {"contentType": "x"}).status == 400
    assert vault.call("PUT", "/secrets/db", {"value": "x", "expires": 1}).status == 400


def test_only_a_change_adds_a_secret_version(vault: Vault) -> None:
    def version(method: str, **properties: Any) -> str:
        return ok(vault.call(method, "/secrets/db", properties))["properties"]["secretUriWithVersion"]

    assert vault.call("PATCH", "/secrets/db", {"value": "1"}).code == "ResourceNotFound"
    first = version("PUT", value="1")
    assert version("PUT", value="1") == version("PATCH", attributes={"exp": 4_000_000_000}) == first
    assert version("PATCH", value="2") != first
    stored = ok(vault.data("GET", "/secrets/db"))
    assert (stored["value"], stored["attributes"]["exp"]) == ("2", 4_000_000_000)
    version("PUT", value="2", attributes={"enabled": False, "exp": 4_000_000_000})
    assert vault.data("GET", "/secrets/db").status == 403
    assert len(ok(vault.data("GET", "/secrets/db/versions"))["value"]) == 3
    ok(vault.data("DELETE", "/secrets/db"))
    assert vault.call("PUT", "/secrets/db", {"value": "2"}).code == "ConflictError"


def test_a_key_is_created_once_with_its_policies(vault: Vault) -> None:
    rules = {
        "version": "1.0.0",
        "anyOf": [{"authority": "https://a", "allOf": [{"claim": "a", "equals": "b"}]}],
    }
    release = {"data": base64.urlsafe_b64encode(json.dumps(rules).encode()).decode().rstrip("=")}
    given = {"kty": "ec-hsm", "curveName": "p-384", "keySize": -1, "keyOps": ["Verify", "sign"]}
    given |= {"attributes": {"exportable": True}, "rotationPolicy": ROTATION, "release_policy": release}
    created = ok(vault.call("PUT", "/keys/signer", given))["properties"]
    assert (created["kty"], created["curveName"], created["keyOps"]) == (
        "EC-HSM",
        "P-384",
        ["verify", "sign"],
    )
    assert created["rotationPolicy"]["lifetimeActions"] == ROTATION["lifetimeActions"]
    stored = ok(vault.data("GET", "/keys/signer"))
    assert (stored["key"]["crv"], stored["release_policy"]["data"]) == ("P-384", release["data"])
    assert ok(vault.data("GET", "/keys/signer/rotationpolicy"))["attributes"]["expiryTime"] == "P2Y"

    again = ok(vault.call("PUT", "/keys/signer", {"kty": "RSA", "curveName": "", "rotationPolicy": {}}))
    assert again["properties"]["keyUriWithVersion"] == created["keyUriWithVersion"]
    (version,) = ok(vault.call("GET", "/keys/signer/versions"))["value"]
    assert version["id"] == f"{vault.id}/keys/signer/versions/{stored['key']['kid'][-32:]}"
    assert ok(arm(vault.administrator, "GET", version["id"])) == version


@pytest.mark.parametrize(
    ("properties", "named"),
    [
        ({"keyOps": ["fly"]}, "keyOps"),
        ({"key_ops": ["sign"]}, "key_ops"),
        ({"curveName": "P-1"}, "curveName"),
        ({"releasePolicy": {"data": "e30"}}, "releasePolicy"),
        ({"rotationPolicy": {"attributes": {"expiryTime": "P1D"}}}, "expiry"),
    ],
)
def test_an_invalid_key_is_not_created(vault: Vault, properties: dict[str, Any], named: str) -> None:
    reply = vault.call("PUT", "/keys/k", {"kty": "EC", **properties})
    assert (reply.status, named in reply.value["error"]["message"]) == (400, True)
    assert vault.call("GET", "/keys/k").code == "ResourceNotFound"


def test_management_actions_decide_and_the_firewall_does_not(vault: Vault) -> None:
    contributor, reader = vault.caller(CONTRIBUTOR), vault.caller(READER)
    officer, neighbor = vault.caller(SECRETS_OFFICER), vault.caller(CONTRIBUTOR, f"{S}/resourceGroups/other")
    ok(vault.call("PATCH", "", {"publicNetworkAccess": "Disabled"}))
    for path, properties in [("/secrets/db", {"value": VALUE}), ("/keys/k", {"kty": "EC"})]:
        for denied in (reader, neighbor):
            assert arm(denied, "PUT", vault.id + path, properties).code == "AuthorizationFailed"
        elsewhere = vault.id.replace(f"{vault.name}-group", "other") + path
        for client in (neighbor, vault.administrator):
            assert arm(client, "PUT", elsewhere, properties).code == "ResourceNotFound"
        ok(arm(contributor, "PUT", vault.id + path, properties))
        ok(arm(reader, "GET", vault.id + path))
    ok(vault.call("PATCH", "", {"publicNetworkAccess": "Enabled"}))
    assert [vault.data("GET", "/secrets/db", one).status for one in (contributor, officer)] == [403, 200]


def test_a_deployment_needs_the_action_the_setting_and_the_bypass(vault: Vault) -> None:
    contributor, officer = vault.caller(CONTRIBUTOR), vault.caller(SECRETS_OFFICER)
    first = ok(vault.call("PUT", "/secrets/db", {"value": VALUE}))["properties"]["secretUriWithVersion"][-32:]
    vault.call("PUT", "/secrets/db", {"value": "newer"})
    assert "enabledForTemplateDeployment" in vault.deploy(contributor).value["error"]["message"]
    vault.call("PATCH", "", {"enabledForTemplateDeployment": True, "networkAcls": {"defaultAction": "Deny"}})
    assert ok(vault.deploy(contributor)) == {"value": "newer"}
    assert ok(vault.deploy(contributor, secretVersion=first)) == {"value": VALUE}
    assert vault.deploy(officer).code == "AuthorizationFailed"
    assert vault.deploy(contributor, secretName="missing").status == 404
    assert vault.deploy(vault.administrator, vaultId=vault.id.replace("-group", "-other")).status == 404
    assert vault.deploy(contributor, vaultId=f"{vault.id}/secrets/db").status == 400
    vault.call("PATCH", "", {"networkAcls": {"bypass": "None"}})
    assert vault.deploy(contributor).status == 403


def test_child_requests_are_audited_without_values(vault: Vault) -> None:
    vault.call("PATCH", "", {"enabledForTemplateDeployment": True})
    for _ in range(2):
        ok(vault.call("PUT", "/secrets/db", {"value": VALUE}))
    ok(vault.deploy(vault.administrator))
    lines = [
        line
        for file in (vault.pool.directory / "nodes/0").rglob("*.jsonl")
        for line in file.read_text().splitlines()
    ]
    names = [json.loads(line)["operationName"] for line in lines if f"{vault.name}/secrets/db" in line]
    assert set(names) == {"PutSecretResource", "GetDeploymentSecret"}
    assert len(names) == 3
    assert VALUE not in "".join(lines)


def test_hsm_keys_need_the_setting_and_a_local_role(vault: Vault) -> None:
    def allow(value: str) -> None:
        ok(
            vault.administrator.call(
                "PATCH", "/settings/AllowKeyManagementOperationsThroughARM", {"value": value}
            )
        )

    owner, user = vault.caller(OWNER, S), RestClient(vault.pool, 2, "key-user")
    with vault.pool.client("administrator") as administrator:
        administrator.create_role_assignment(user.principal, CRYPTO_USER)
    key, body = f"{HSM}/keys/through-arm", {"kty": "EC-HSM"}
    for method in ("PUT", "GET"):
        assert "AllowKeyManagement" in arm(user, method, key, body).value["error"]["message"]
    allow("true")
    assert [arm(one, "PUT", key, body).status for one in (owner, vault.administrator)] == [403, 403]
    created = ok(arm(user, "PUT", key, body))
    assert created["properties"]["keyUri"] == "https://contoso.managedhsm.azure.net/keys/through-arm"
    assert ok(user.call("GET", "/keys/through-arm"))["key"]["crv"] == "P-256"
    assert ok(arm(user, "PUT", key, body)) == created
    assert [arm(one, "GET", f"{HSM}/keys").status for one in (user, owner)] == [200, 403]
    allow("false")
    assert arm(user, "GET", f"{key}/versions").status == 403


def test_a_vault_is_returned_as_azure_normalizes_it(vault: Vault) -> None:
    rules = {"defaultAction": "deny", "ipRules": [{"value": "203.0.113.7"}]}
    rules |= {"virtualNetworkRules": [{"id": "/subscriptions/s/resourceGroups/Net"}]}
    policy = {"objectId": str(uuid.uuid4()), "applicationId": "", "permissions": {"keys": None}}
    policy["tenantId"] = whole_vault()["properties"]["tenantId"]
    given = {"networkAcls": rules, "accessPolicies": [policy]}
    found = ok(vault.put(**given, createMode="default", enableSoftDelete=True))
    assert (found["location"], found["properties"]["publicNetworkAccess"]) == ("westeurope", "Enabled")
    assert found["properties"]["sku"] == {"family": "A", "name": "premium"}
    assert found["properties"]["networkAcls"] == {
        "bypass": "AzureServices",
        "defaultAction": "Deny",
        "ipRules": [{"value": "203.0.113.7/32"}],
        "virtualNetworkRules": [{"id": "/subscriptions/s/resourcegroups/net"}],
    }
    assert "networkAcls" not in ok(vault.put(networkAcls={}))["properties"]


def test_a_deleted_vault_is_only_in_its_location(vault: Vault) -> None:
    def at(location: str, method: str, action: str = "") -> Reply:
        path = f"{S}{PROVIDER}/locations/{location}/deletedVaults/{vault.name}{action}"
        return arm(vault.administrator, method, path)

    vault.call("DELETE")
    assert vault.call("GET").code == vault.call("GET", "/secrets").code == "ResourceNotFound"
    assert vault.put().code == "ConflictError"
    recovery = whole_vault(createMode="recover") | {"location": "eastus"}
    assert vault.call("PUT", **recovery).code == "ResourceNotFound"
    assert at("eastus", "GET").code == at("eastus", "POST", "/purge").code == "ResourceNotFound"
    assert [at("West%20Europe", "GET").status, at("westeurope", "POST", "/purge").status] == [200, 200]


def test_lists_are_filtered_and_paged(vault: Vault) -> None:
    def names(path: str) -> list[list[str]]:
        page = ok(arm(vault.administrator, "GET", path))
        link = page.get("nextLink", "").removeprefix("https://management.azure.com")
        return [[item["name"] for item in page["value"]], *(names(link) if link else [])]

    vaults = f"{vault.group}{PROVIDER}/vaults"
    ok(arm(vault.administrator, "PUT", f"{vaults}/Tagged", **whole_vault(), tags={"a": "b"}))
    for name in "abc":
        vault.call("PUT", f"/secrets/{name}", {"value": ""})
    assert names(f"{vaults}?$top=1") == [[vault.name], ["Tagged"]]
    assert names(f"{vaults}?$filter=tagName%20eq%20'a'") == [["Tagged"]]
    assert names(f"{vault.id}/secrets?$top=2") == [["a", "b"], ["c"]]
    for path in (vaults, f"{vault.id}/keys", f"{S}{PROVIDER}/deletedVaults"):
        for query in ("$filter=color%20eq%20'red'", "$top=0"):
            assert arm(vault.administrator, "GET", f"{path}?{query}").status == 400


def test_an_invalid_vault_name_is_reported_with_azures_codes(vault: Vault) -> None:
    checked = ok(arm(vault.administrator, "POST", f"{S}{PROVIDER}/checkNameAvailability", name="a--b"))
    assert (checked["nameAvailable"], checked["reason"]) == (False, "AccountNameInvalid")
    assert vault.call("PUT", "--b", {}).code == "VaultNameNotValid"


@pytest.mark.slow
def test_purge_protection_that_was_requested_before_activation_is_committed(
    make_api_pool: Callable[..., InProcessPool], officers: list[TestOfficer]
) -> None:
    pool = make_api_pool()
    assert not request_purge_protection(pool.directory / "not-provisioned")
    assert request_purge_protection(pool.directory)
    pool.activate(officers, 2)
    until(lambda: pool.records()[POOL].purge_protection, 60, "purge protection")


def test_requested_purge_protection_applies_before_any_purge(
    make_api_pool: Callable[..., InProcessPool], officers: list[TestOfficer], monkeypatch: pytest.MonkeyPatch
) -> None:
    pool = make_api_pool()  # purge protection cannot be turned off
    pool.activate(officers, 2)
    monkeypatch.setattr(Housekeeper, "_pass", lambda _: None)
    file = pool.directory / "nodes/0" / PURGE_PROTECTION_FILE
    with pool.client() as client:
        client.create_key("protected", key_type=KeyType.EC, curve=Curve.P256)
        client.delete_key("keys/protected")
    file.touch()
    for partition in range(3):
        with pool.client(partition=partition) as client, pytest.raises(PurgeProtected):
            client.purge_deleted_key("keys/protected")
        file.unlink(missing_ok=True)
