"""The compatibility rules that Resource Manager checks."""

from __future__ import annotations

import uuid

import pytest

from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.tenant import directory
from hsm_pool.common.azure import placeholder_text
from hsm_pool.common.azure.compat_rules import RULES
from hsm_pool.common.azure.directory_ids import new_id
from tests.unit.cloud.resource_manager import APPLICATION, GROUP, VAULT_ID, Cloud

LOCATION = {"location": "westeurope"}
IDENTITY = f"{GROUP}/providers/Microsoft.ManagedIdentity/userAssignedIdentities/app"
ASSIGNMENT = f"{GROUP}/providers/Microsoft.Authorization/roleAssignments/{uuid.UUID(int=1)}"
ACCOUNTS = f"{GROUP}/providers/Microsoft.Storage/storageAccounts"


@pytest.fixture(params=[False, True], ids=["default", "strict"])
def cloud(request, tmp_path):
    cloud = Cloud(tmp_path)
    cloud.enforce(*(RULES if request.param else ()))
    cloud.call("PUT", GROUP, LOCATION)
    return cloud


@pytest.fixture
def ids(cloud):
    ids = cloud.call("PUT", IDENTITY, LOCATION).value["properties"]
    ids["deleted"] = cloud.call("PUT", IDENTITY + "2", LOCATION).value["properties"]["principalId"]
    cloud.call("DELETE", IDENTITY + "2")
    for kind in (directory.APPLICATION, directory.GROUP):
        ids[kind] = new_id()
        document = {"id": ids[kind], "appId": new_id(), "displayName": "portal"}
        directory.Directory(cloud.documents).put(kind, document)
    return ids | {"foreign": str(uuid.UUID(int=2)), "cosmos": "a232010e-820c-4083-83bb-3ace5fc29d0b"}


def check(cloud, path, body, rule="", code="", method="PUT", **options):
    """Assert that a request violates only ``rule``, and that strict mode rejects it with ``code``."""
    cloud.findings.clear()
    before = cloud.documents.below(""), list(cloud.pool.changes)
    response = cloud.call(method, path, body, **options)
    assert response.error_code == (code if cloud.compat.strict_rules else "")
    assert cloud.findings.rules() == [rule] * bool(rule)
    if response.error_code:
        assert f"rule {rule}" in response.value["error"]["message"]
        assert (cloud.documents.below(""), cloud.pool.changes) == before


def test_the_principal_of_a_role_assignment(cloud, ids):
    for name, declared, *expected in [
        ("principalId", None),
        ("principalId", "servicePrincipal"),
        ("group", "Group"),
        ("foreign", None),
        ("foreign", "User"),
        ("principalId", "User", "principal-type", "UnmatchedPrincipalType"),
        ("group", "ServicePrincipal", "principal-type", "UnmatchedPrincipalType"),
        ("clientId", None, "role-principal", "PrincipalNotFound"),
        ("deleted", None, "role-principal", "PrincipalNotFound"),
        ("application", None, "role-principal", "PrincipalTypeNotSupported"),
        ("clientId", "ServicePrincipal", "object-id"),
        ("cosmos", None, "role-principal", "PrincipalNotFound"),
        ("cosmos", "ServicePrincipal", "object-id"),
    ]:
        properties = {"PrincipalId": ids[name].upper(), "principalType": declared}
        check(cloud, ASSIGNMENT, {"properties": properties}, *expected)


def test_a_caller_without_a_role_learns_nothing_about_a_principal(cloud, ids):
    cloud.pool.forward = lambda _: ApiError(403, "AuthorizationFailed", "").response
    body = {"properties": {"principalId": ids["clientId"]}}
    assert cloud.code("PUT", ASSIGNMENT, body, APPLICATION) == "AuthorizationFailed"
    assert cloud.findings == []


def test_an_access_policy_for_a_client_id(cloud, ids):
    def policy(name):
        return {"properties": {"accessPolicies": [{"objectId": ids[name]}]}}

    check(cloud, VAULT_ID, policy("principalId"))
    check(cloud, f"{VAULT_ID}/accessPolicies/remove", policy("clientId"))
    check(cloud, f"{VAULT_ID}/accessPolicies/add", policy("clientId"), "object-id")
    assert ids["principalId"] in cloud.findings[0][1]
    check(cloud, f"{VAULT_ID}/accessPolicies/add", policy("cosmos"), "object-id")


def test_tag_names(cloud):
    invalid = {**LOCATION, "tags": {"app.kubernetes.io/name": "x"}}
    for path in (GROUP, IDENTITY, VAULT_ID):
        check(cloud, path, {**LOCATION, "tags": {"hidden-link:/a": "x", "a.b c": "<>/"}})
        check(cloud, path, invalid, "tag-names", "InvalidTagNameCharacters", "PATCH")
    check(cloud, f"{VAULT_ID}/secrets/one", invalid)
    check(cloud, GROUP, {**LOCATION, "tags": {"\x1b[2J": ""}}, "tag-names", "InvalidTagNameCharacters")
    assert cloud.findings[0][1].isprintable()


def test_storage_account_names_and_required_fields(cloud):
    account = {**LOCATION, "sku": {"name": "Standard_LRS"}}
    check(cloud, f"{ACCOUNTS}/{'a' * 24}", account)
    check(cloud, f"{ACCOUNTS}/nosku", LOCATION, "storage-required-fields", "BadRequest")
    for name in ("ab", "a" * 25, "Upper", "a-b"):
        check(cloud, f"{ACCOUNTS}/{name}", account, "storage-account-name", "AccountNameInvalid")


def test_a_source_has_one_system_topic(cloud):
    topics = f"{GROUP}/providers/Microsoft.EventGrid/systemTopics"

    def topic(source):
        return {**LOCATION, "properties": {"source": source, "topicType": "Microsoft.KeyVault.vaults"}}

    check(cloud, f"{topics}/first", topic(VAULT_ID))
    check(cloud, f"{topics}/first", topic(VAULT_ID))
    check(cloud, f"{topics}/other", topic(VAULT_ID + "2"))
    check(cloud, f"{topics}/second", topic(VAULT_ID.upper()), "one-system-topic", "InvalidRequest")


def test_a_disk_key_needs_a_version(cloud):
    cloud.enforce("disk-key-version")
    key = {"activeKey": {"keyUrl": "https://kv1.vault.azure.net/keys/root"}}
    body = {**LOCATION, "identity": {"type": "SystemAssigned"}, "properties": key}
    path = f"{GROUP}/providers/Microsoft.Compute/diskEncryptionSets/disks"
    check(cloud, path, body, "disk-key-version", "InvalidParameter")


def test_an_action_that_azure_withdrew_from_a_role(cloud):
    path, action = f"{GROUP}/providers/Microsoft.Resources/deployments", "Microsoft.Resources/deployments/*"
    cloud.pool.grant(GROUP, action)
    cloud.pool.roles[0]["withdrawnActions"] = [action]
    check(cloud, path, None, "reader-deployments", "AuthorizationFailed", "GET", caller=APPLICATION)
    check(cloud, f"{path}/d", None, "reader-deployments", "AuthorizationFailed", "DELETE", caller=APPLICATION)
    cloud.pool.grant(GROUP, "*/read")
    check(cloud, path, None, method="GET", caller=APPLICATION)


def test_a_retiring_api_version_is_only_a_notice(cloud):
    check(cloud, VAULT_ID, LOCATION)
    message = "used api-version 2023-07-01 for Microsoft.KeyVault/vaults"
    assert cloud.findings.notices == [("retiring-api-version", message)]


def test_rules_apply_while_the_pool_cannot_record_findings(cloud):
    cloud.findings.forward = lambda _: ApiError(503, "ServiceUnavailable", "").response
    assert cloud.call("PUT", f"{ACCOUNTS}/a-b", LOCATION).is_success != bool(cloud.compat.strict_rules)


SITE = f"{GROUP}/providers/Microsoft.Web/sites/shop"
PLAN = f"{GROUP}/providers/Microsoft.Web/serverFarms/plan"


@pytest.mark.parametrize(
    ("site", "expected"),
    [
        ({"properties": {}}, ()),
        ({"kind": "functionapp,linux", "properties": {}}, ("app-settings", "BadRequest")),
        ({"properties": {"reserved": True}}, ("app-settings", "BadRequest")),
        ({"properties": {"serverFarmId": PLAN}}, ("app-settings", "BadRequest")),
        ({"properties": {"siteConfig": {"linuxFxVersion": "PYTHON|3.13"}}}, ("app-settings", "BadRequest")),
    ],
)
def test_the_setting_names_of_a_linux_app(cloud, site, expected):
    check(cloud, PLAN, LOCATION | {"properties": {"reserved": True}})
    check(cloud, SITE, LOCATION | site)
    check(cloud, f"{SITE}/config/appsettings", {"properties": {"Database__Pass.word": "a", "A:B": None}})
    listed = {"appSettings": [{"name": "api-key", "value": "a"}]}
    check(cloud, f"{SITE}/config/web", {"properties": listed}, *expected)
    check(cloud, SITE, {"properties": {"siteConfig": listed}}, *expected, method="PATCH")
    check(cloud, f"{SITE}/config/appsettings", {"properties": {"A:B": "hunter2", "C=hunter2": ""}}, *expected)
    assert "hunter2" not in str(cloud.findings)


@pytest.mark.parametrize("kind", ["containerApps", "jobs"])
def test_the_secrets_of_a_container_app(cloud, kind):
    for secret, reference, *code in [
        ({"name": "db-1", "value": "hunter2"}, "db-1"),
        ({"name": "***", "value": "***"}, "db"),
        ({"name": "Db", "value": "hunter2"}, "Db", "ContainerAppInvalidSecretName"),
        ({"name": "db-", "value": "hunter2"}, None, "ContainerAppInvalidSecretName"),
        ({"name": "db"}, "db", "ContainerAppSecretInvalid"),
        ({"name": "db", "value": "", "keyVaultUrl": ""}, "db", "ContainerAppSecretInvalid"),
        ({"name": "db", "value": "hunter2"}, "other", "ContainerAppSecretRefNotFound"),
    ]:
        containers = [{"env": [{"name": "A", "secretRef": reference}]}]
        properties = {"configuration": {"secrets": [secret]}, "template": {"containers": containers}}
        path = f"{GROUP}/providers/Microsoft.App/{kind}/worker"
        check(cloud, path, LOCATION | {"properties": properties}, "app-settings" if code else "", *code)
        assert "hunter2" not in str(cloud.findings)


@pytest.mark.parametrize(
    ("path", "properties"),
    [
        (ASSIGNMENT, {"PrincipalId": placeholder_text.guid("app")}),
        (f"{VAULT_ID}/accessPolicies/add", {"accessPolicies": [{"objectId": placeholder_text.guid("app")}]}),
        (VAULT_ID, {"networkAcls": {"ipRules": [{"value": placeholder_text.address("app")}]}}),
        (
            f"{IDENTITY}/federatedIdentityCredentials/job",
            {"issuer": f"https://aks/{placeholder_text.guid('aks')}/", "subject": "s", "audiences": ["a"]},
        ),
    ],
)
def test_a_placeholder_in_a_grant_is_a_notice(cloud, path, properties):
    cloud.call("PUT", IDENTITY, LOCATION | {"tags": {"key": placeholder_text.KEY}})
    check(cloud, path, {"properties": properties})
    (message,) = [message for rule, message in cloud.findings.notices if rule == "placeholder"]
    assert message.lower().startswith(f"used a placeholder in {next(iter(properties)).lower()} of ")
