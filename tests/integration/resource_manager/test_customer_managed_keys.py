"""Customer-managed keys: Resource Manager's engine in front of an in-process testing pool."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from hsm_pool.cloud.resource_manager.key_client import Cause, KeyProblem
from hsm_pool.errors import InvalidField
from hsm_pool.node.cloud.firewall_files import FirewallFiles
from hsm_pool.partition.core.access.roles import CRYPTO_USER
from tests.support.vault_site import PLACED, WITH_IDENTITY, Site

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_hedging")]

NOT_FOUND = "KeyVaultEncryptionKeyNotFound"
MINUTE, HOUR, DAY = 60, 3_600, 86_400


@pytest.fixture(scope="module")
def pool(make_api_pool, officers):
    testing_pool = make_api_pool(testing=True)
    testing_pool.activate(officers, 2)
    return testing_pool


@pytest.fixture
def site(pool, tmp_path):
    return Site(pool, tmp_path)


@pytest.fixture
def encrypted(site):
    site.assignment = site.grant()
    assert site.encrypt() == 200
    return site


@pytest.mark.full
def test_set_up_needs_permission_and_a_suitable_key(site):
    assert site.encrypt() == "KeyVaultAuthenticationFailure"
    site.grant()
    site.new_version("curve", kty="EC")
    site.new_version("signer", key_ops=["sign"])
    site.new_version("off", attributes={"enabled": False})
    assert [site.encrypt(name) for name in ("curve", "signer")] == ["KeyVaultPolicyError"] * 2
    assert [site.encrypt(name) for name in ("off", "missing")] == [NOT_FOUND] * 2
    assert site.encrypt(host="missing.managedhsm.azure.net") == "KeyVaultVaultNotFound"
    with pytest.raises(InvalidField, match="keyvaultproperties"):
        site.encrypt(host="localhost")
    assert site.properties(site.account)["encryption"]["keySource"] == "Microsoft.Storage"
    assert (site.encrypt(), site.current()) == (200, site.url)


@pytest.mark.full
def test_set_up_needs_purge_protection(pool, tmp_path):
    site = Site(pool, tmp_path, enablePurgeProtection=None)
    site.grant()
    assert site.encrypt() == "KeyVaultPolicyError"


@pytest.mark.full
def test_a_managed_hsm_needs_purge_protection_only_in_strict_mode(site, pool):
    host = "first.managedhsm.azure.net"
    with pool.client("administrator") as administrator:
        administrator.create_role_assignment(site.principal, CRYPTO_USER.role_definition_id)
    with pool.client() as client:
        client.create_key("cargo", key_type="RSA", size_bits=2048)
    site.cloud.enforce("hsm-purge-protection")
    assert site.encrypt("cargo", host=host) == "KeyVaultPolicyError"
    site.cloud.enforce()
    assert site.encrypt("cargo", host=host) == 200
    assert site.cloud.findings.rules().count("hsm-purge-protection") == 2
    assert site.error() is None


@pytest.mark.parametrize(
    "loss", ["disable", *(pytest.param(one, marks=pytest.mark.full) for one in ("delete", "expire", "deny"))]
)
def test_storage_fails_ten_minutes_after_the_loss_and_recovers(encrypted, loss):
    site = encrypted
    if loss == "expire":
        site.set_key(exp=site.cloud.keys.now_ms() // 1000 + DAY)
    site.advance(DAY)  # no request notices the time of the loss
    if loss == "disable":
        site.set_key(enabled=False)
    elif loss == "delete":
        site.send("DELETE", "/keys/key").result()
    elif loss == "deny":
        assert site.error() is None  # a removed role leaves no date
        site.cloud.call("DELETE", site.assignment).result()
    site.advance(5 * MINUTE)
    assert site.error() is None
    site.advance(5 * MINUTE)
    assert site.error() == NOT_FOUND
    if loss == "delete":
        site.send("POST", "/deletedkeys/key/recover").result()
    elif loss == "deny":
        site.grant()
    else:
        site.set_key(enabled=True, exp=site.cloud.keys.now_ms() // 1000 + DAY)
    assert site.error() is None


@pytest.mark.full
def test_storage_fails_without_its_vault(encrypted):
    encrypted.cloud.call("DELETE", encrypted.vault).result()
    encrypted.advance(10 * MINUTE)
    assert encrypted.error() == NOT_FOUND  # its role assignments went with it


@pytest.mark.full
def test_an_unavailable_pool_is_not_a_revocation(encrypted):
    for encrypted.link.failure in (429, 503):
        for _ in range(2):
            encrypted.advance(HOUR)
            assert encrypted.error() is None
    assert encrypted.encrypt("other") == "ServiceUnavailable"


def test_only_the_service_passes_the_firewall_and_only_with_the_bypass(encrypted):
    site, principals = encrypted, encrypted.cloud.keys.principals
    token = principals.access_token(
        principals.directory.by_object_id(site.principal), "https://vault.azure.net"
    )
    for bypass, expected in (("AzureServices", None), ("None", NOT_FOUND)):
        closed = {"publicNetworkAccess": "Disabled", "networkAcls": {"bypass": bypass}}
        site.cloud.call("PATCH", site.vault, {"properties": closed}).result()
        site.advance(10 * MINUTE)
        assert site.error() == expected
        unwrap = next(one for one in reversed(site.link.requests) if one.parts[-1] == "unwrapkey")
        denied = site.link.forward(
            replace(unwrap, headers={**unwrap.headers, "authorization": f"Bearer {token.value}"})
        )
        assert denied.value["error"]["innererror"]["code"] == "ForbiddenByFirewall"


@pytest.mark.full
def test_a_managed_hsm_admits_the_service_only_with_the_bypass(site, pool):
    def denial(bypass):
        settings = {"publicNetworkAccess": "Disabled", "networkAcls": {"bypass": bypass}}
        FirewallFiles().update(pool.directory, settings)
        try:
            with pytest.raises(KeyProblem) as raised:
                site.cloud.keys.call(site.principal, "first.managedhsm.azure.net", "/keys/key")
        finally:
            FirewallFiles().update(pool.directory, {})
        assert raised.value.cause is Cause.DENIED
        return str(raised.value)

    assert "networkAcls.bypass is not AzureServices" in denial("None")
    assert "not authorized to access" in denial("AzureServices"), "only its role is missing"


@pytest.mark.full
def test_rotation_rewraps_the_same_root_key_which_is_not_stored(encrypted):
    site = encrypted
    second = site.new_version()
    assert site.current() == second
    third = site.new_version()
    site.advance(DAY)
    site.set_key(second, enabled=False)
    site.advance(HOUR)
    assert (site.error(), site.current()) == (None, third)
    (root_key,) = {one.json()["value"] for one in site.link.requests if one.parts[-1] == "wrapkey"}
    assert root_key not in json.dumps(site.cloud.documents.below(""))
    site.new_version()
    site.set_key(third, enabled=False)  # before Azure would have noticed the new version
    site.advance(10 * MINUTE)
    assert site.error() == NOT_FOUND


@pytest.mark.full
def test_a_pinned_version_stays_and_a_revoked_key_cannot_be_replaced(site):
    site.grant()
    assert site.encrypt("key", site.url.rpartition("/")[2]) == 200
    site.new_version()
    assert site.current() == site.url
    site.set_key(enabled=False)
    site.advance(10 * MINUTE)
    own_key = {"properties": {"encryption": {"keySource": "Microsoft.Storage"}}}
    assert site.encrypt() == site.cloud.code("PATCH", site.account, own_key) == NOT_FOUND
    site.set_key(enabled=True)
    assert site.cloud.code("PATCH", site.account, own_key) == 200
    site.link.requests.clear()
    assert (site.error(), site.link.requests) == (None, [])


@pytest.mark.full
def test_an_account_is_created_with_a_user_assigned_identity(site):
    identity = site.path("Microsoft.ManagedIdentity/userAssignedIdentities")
    site.grant(site.put(identity, PLACED)["properties"]["principalId"])
    site.cloud.call("DELETE", site.account).result()
    encryption = site.encryption() | {"identity": {"userAssignedIdentity": identity}}
    body = {**PLACED, "properties": {"encryption": encryption}}
    assert site.cloud.code("PUT", site.account, body) == "KeyVaultAuthenticationFailure"  # it is not attached
    assert site.cloud.code("GET", site.account) == "ResourceNotFound"
    body["identity"] = {"type": "UserAssigned", "userAssignedIdentities": {identity: {}}}
    assert (site.cloud.code("PUT", site.account, body), site.current()) == (200, site.url)
    site.cloud.call("DELETE", identity).result()
    site.advance(10 * MINUTE)
    assert site.error() == "KeyVaultAccessTokenCannotBeAcquired"


@pytest.mark.full
def test_a_database_recovers_by_itself_only_within_thirty_minutes(site):
    server = site.path("Microsoft.Sql/servers")
    created = site.put(server, WITH_IDENTITY, administratorLoginPassword="hunter2")
    assert "hunter2" not in json.dumps(site.cloud.documents.below(""))
    database, protector = f"{server}/databases/one", f"{server}/encryptionProtector/current"
    name = f"{site.name}_key_{site.url.rpartition('/')[2]}"
    key = {"properties": {"serverKeyType": "AzureKeyVault", "uri": site.url}}
    chosen = {"properties": {"serverKeyType": "AzureKeyVault", "serverKeyName": name}}
    assert site.put(database, PLACED)["sku"]["tier"] == "GeneralPurpose"  # az needs a SKU
    assert site.cloud.code("PUT", f"{server}/keys/{name}", key) == "AzureKeyVaultMissingPermissions"
    assert site.cloud.code("PUT", protector, chosen) == "ServerKeyDoesNotExists"
    site.grant(created["identity"]["principalId"])
    site.cloud.call("PUT", f"{server}/keys/{name}", key).result()
    assert site.cloud.call("PUT", protector, chosen).result()["properties"]["uri"] == site.url
    assert site.cloud.code("DELETE", f"{server}/keys/{name}") == "AzureKeyVaultKeyInUse"
    for minutes, expected in ((10, "Online"), (25, "Inaccessible")):
        site.set_key(enabled=False)
        assert site.properties(database)["status"] == "Online"
        site.advance(10 * MINUTE)
        assert site.properties(database)["status"] == "Inaccessible"
        assert site.cloud.code("POST", f"{protector}/revalidate") == "AzureKeyVaultKeyDisabled"
        site.advance(minutes * MINUTE)
        site.set_key(enabled=True)
        site.advance(HOUR)
        assert site.properties(database)["status"] == expected
    site.cloud.call("POST", f"{protector}/revalidate").result()
    assert site.properties(database)["status"] == "Online"
    latest = site.new_version()
    assert site.properties(protector)["uri"] == site.url
    site.put(protector, **chosen["properties"], autoRotationEnabled=True)
    assert site.properties(protector)["uri"] == site.properties(server)["keyId"] == latest
    site.put(f"{server}/keys/{site.name}_key", serverKeyType="AzureKeyVault", uri=latest.rpartition("/")[0])
    site.put(protector, serverKeyType="AzureKeyVault", serverKeyName=f"{site.name}_key")
    assert site.new_version() == site.properties(server)["keyId"]
    assert site.properties(protector)["serverKeyName"] == f"{site.name}_key"
    assert (
        site.put(protector, serverKeyType="ServiceManaged")["properties"]["serverKeyName"] == "ServiceManaged"
    )


@pytest.fixture
def database_status(site):
    """Returns the status of a database whose server follows the latest version of the key."""
    server = site.path("Microsoft.Sql/servers")
    site.grant(site.put(server, WITH_IDENTITY)["identity"]["principalId"])
    site.put(server, WITH_IDENTITY, keyId=site.url, autoRotationEnabled=True)
    site.put(f"{server}/databases/one", PLACED)
    return lambda: site.properties(f"{server}/databases/one")["status"]


@pytest.mark.full
@pytest.mark.usefixtures("database_status")
def test_sql_has_an_error_code_for_each_state_of_a_key(site):
    site.new_version("off", attributes={"enabled": False})
    site.new_version("old", attributes={"exp": 1_600_000_000})
    for name, status, code in (
        ("off", 400, "AzureKeyVaultKeyDisabled"),
        ("old", 400, "AzureKeyVaultInvalidExpirationDate"),
        ("none", 409, "AzureKeyVaultKeyNameNotFound"),
    ):
        path = f"{site.path('Microsoft.Sql/servers')}/keys/{site.name}_{name}"
        response = site.cloud.call("PUT", path, {"properties": {"uri": f"https://{site.host}/keys/{name}"}})
        assert (response.status, response.error_code) == (status, code)


@pytest.mark.full
@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize("hours", [2, 24])
def test_sql_needs_the_previous_version_for_a_day(site, database_status, hours, strict):
    site.new_version()
    if strict:
        site.cloud.enforce("key-rotation-delay")
        assert database_status() == "Online"  # a request does not speed up the rotation
    site.advance(hours * HOUR)
    site.set_key(enabled=False)
    site.advance(DAY)
    assert database_status() == ("Inaccessible" if strict and hours < 24 else "Online")
    assert ("key-rotation-delay" in site.cloud.findings.rules()) == (not strict and hours < 24)


@pytest.mark.full
@pytest.mark.parametrize(("strict", "minutes"), [(False, 15), (True, 5), (True, 15)])
def test_a_database_heals_after_an_hour_in_strict_mode(site, database_status, strict, minutes):
    if strict:
        site.cloud.enforce("sql-healing-delay")
    site.set_key(enabled=False)
    site.advance(minutes * MINUTE)
    assert database_status() == ("Inaccessible" if minutes > 10 else "Online")
    site.set_key(enabled=True)
    for _ in range(3):
        assert database_status() == ("Inaccessible" if strict and minutes > 10 else "Online")
        site.advance(20 * MINUTE)
    assert database_status() == "Online"


@pytest.mark.full
def test_a_disk_encryption_set_reports_the_loss_after_an_hour(site):
    path = site.path("Microsoft.Compute/diskEncryptionSets")

    def error():
        return site.properties(path).get("autoKeyRotationError", {}).get("code")

    created = site.put(path, WITH_IDENTITY, activeKey={"keyUrl": site.url})
    assert error() == "KeyVaultAccessForbidden"
    site.grant(created["identity"]["principalId"])
    assert error() is None
    site.set_key(enabled=False)
    site.advance(50 * MINUTE)
    assert error() is None
    site.advance(10 * MINUTE)
    assert error() == "KeyVaultKeyNotEnabled"
