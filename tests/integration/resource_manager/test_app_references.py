"""The check of apps' Key Vault references: Resource Manager's engine in front of an in-process pool."""

from __future__ import annotations

import json
import uuid

import pytest

from hsm_pool import limits
from hsm_pool.cloud.resource_manager import apps
from tests.support.vault_site import PLACED, Site
from tests.unit.cloud.deployments import DEPLOYMENTS, SECRET, join_deployments, request, resource, template
from tests.unit.cloud.resource_manager import S

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_hedging")]

RULE, CODE = "container-app-secret", "InvalidParameterValueInContainerTemplate"
SECRETS_USER = f"{S}/providers/Microsoft.Authorization/roleDefinitions/4633458b-17de-408a-b874-0445c86b69e6"
CONTAINER_APP = "Microsoft.App/containerApps"


class Shop(Site):
    """Adds the secret "db", and a user-assigned identity without a role."""

    def __init__(self, pool, directory):
        super().__init__(pool, directory)
        self.put(f"{self.vault}/secrets/db", value=SECRET)
        self.url = f"https://{self.host}/secrets/db"
        self.identity = self.path("Microsoft.ManagedIdentity/userAssignedIdentities")
        self.principal = self.put(self.identity, PLACED)["properties"]["principalId"]
        self.fields = PLACED | {
            "identity": {"type": "UserAssigned", "userAssignedIdentities": {self.identity: {}}}
        }
        self.cloud.findings.clear()

    def role(self, **fields):
        properties = {"roleDefinitionId": SECRETS_USER, "principalId": self.principal}
        name = str(uuid.uuid5(uuid.NAMESPACE_URL, self.principal))
        return resource("Microsoft.Authorization/roleAssignments", name, properties=properties, **fields)

    def web(self, *urls, **properties):
        settings = [
            {"name": f"S{index}", "value": f"@Microsoft.KeyVault(SecretUri={url})"}
            for index, url in enumerate(urls or [self.url])
        ]
        defaults = {"keyVaultReferenceIdentity": self.identity, "siteConfig": {"appSettings": settings}}
        return resource("Microsoft.Web/sites", "web", properties=defaults | properties, **self.fields)

    def worker(self, **changes):
        secrets = [{"name": "db", "keyVaultUrl": self.url, "identity": self.identity} | changes]
        return resource(
            CONTAINER_APP, "worker", properties={"configuration": {"secrets": secrets}}, **self.fields
        )

    def deploy(self, *resources, error=None, secure=None):
        """Return the warnings about references."""
        path = f"{self.group}/{DEPLOYMENTS}/main"
        source = template(*resources, parameters={"secure": {"type": "secureObject"}})
        self.cloud.call("PUT", path, request(source, {"secure": secure or {}})).result()
        join_deployments()
        result = self.properties(path)
        assert error in json.dumps(result["error"]) if error else "error" not in result, result["error"]
        assert SECRET not in json.dumps(result) + str(self.cloud.findings)
        return [
            item["message"]
            for item in result.get("diagnostics", [])
            if item["code"].startswith("KeyVaultRef")
        ]


@pytest.fixture(scope="module")
def pool(make_api_pool, officers):
    testing_pool = make_api_pool(testing=True)
    testing_pool.activate(officers, 2)
    return testing_pool


@pytest.fixture
def shop(pool, tmp_path):
    return Shop(pool, tmp_path)


def test_a_web_app_deploys_with_a_warning_for_each_failing_reference(shop, monkeypatch):
    shop.cloud.enforce(RULE)
    cause = f"the identity {shop.name} has no role that can read the secret ({shop.url})"
    assert shop.deploy(shop.web()) == [f"The Key Vault reference in the setting S0 cannot be read: {cause}."]
    shop.put(f"{shop.vault}/secrets/db-off", value="x", attributes={"enabled": False})
    causes = {
        f"{shop.url}x": "the secret does not exist",
        f"{shop.url}-off": "the secret is disabled",
        shop.url.replace(shop.name, "absent"): "the pool does not have the vault",
        "db": "the reference must have",
    }
    warnings = shop.deploy(shop.web(shop.url, *causes), shop.role(dependsOn=["web"]))
    for cause, warning in zip(causes.values(), warnings, strict=True):
        assert cause in warning
    assert "no system-assigned identity" in shop.deploy(shop.web(keyVaultReferenceIdentity=None))[0]
    monkeypatch.setattr(limits, "APP_REFERENCES_CHECKED_MAX", 1)
    assert "S2 could not be checked" in shop.deploy(shop.web(shop.url, shop.url, f"{shop.url}x"))[0]


def test_a_container_app_is_a_finding_and_fails_in_strict_mode(shop):
    assert "the secret db cannot be read" in shop.deploy(shop.worker())[0]
    assert list(shop.cloud.findings.rules()) == [RULE]
    shop.cloud.enforce(RULE)
    shop.deploy(shop.worker(), error=CODE)
    path, body = shop.path(CONTAINER_APP), shop.fields | {"properties": shop.worker()["properties"]}
    assert (shop.cloud.code("PUT", path, body), shop.cloud.code("GET", path)) == (CODE, "ResourceNotFound")
    assert shop.deploy(shop.worker(), shop.role()) == []
    assert shop.cloud.call("PUT", path, body).result()
    assert shop.cloud.call("PATCH", path, {"properties": body["properties"]}).result()
    missing = shop.worker(keyVaultUrl=f"{shop.url}x")["properties"]
    assert shop.cloud.code("PATCH", path, {"properties": missing}) == CODE


def test_a_container_app_may_name_a_vault_that_the_pool_does_not_have(shop):
    shop.cloud.enforce(RULE)
    (warning,) = shop.deploy(shop.worker(keyVaultUrl=shop.url.replace(shop.name, "central")))
    assert "could not be checked" in warning
    assert (shop.cloud.findings, shop.cloud.findings.notices[-1][0]) == ([], "assumed-resource")


def test_a_new_system_assigned_identity_cannot_have_access(shop):
    shop.cloud.enforce(RULE)
    shop.fields["identity"] = {"type": "SystemAssigned"}
    shop.deploy(shop.worker(identity="system"), error="does not exist yet")
    created = shop.put(f"{shop.group}/providers/{CONTAINER_APP}/worker", shop.fields)
    shop.principal = created["identity"]["principalId"]
    assert shop.deploy(shop.worker(identity="system"), shop.role()) == []


def test_a_closed_vault_needs_a_private_endpoint_and_a_virtual_network(shop):
    shop.cloud.enforce(RULE)
    rules = {"defaultAction": "Deny", "ipRules": [{"value": "203.0.113.1"}]}
    shop.cloud.call("PATCH", shop.vault, {"properties": {"networkAcls": rules}}).result()
    assert "could not be checked" in shop.deploy(shop.worker(), shop.role())[0]
    shop.cloud.call("PATCH", shop.vault, {"properties": {"publicNetworkAccess": "Disabled"}}).result()
    subnet = shop.path("Microsoft.Network/virtualNetworks") + "/subnets/apps"
    assert "has no private endpoint" in shop.deploy(shop.web(virtualNetworkSubnetId=subnet))[0]
    link = {"name": "vault", "properties": {"privateLinkServiceId": shop.vault, "groupIds": ["vault"]}}
    endpoint = shop.path("Microsoft.Network/privateEndpoints")
    shop.put(endpoint, PLACED, subnet={"id": subnet}, privateLinkServiceConnections=[link])
    assert shop.deploy(shop.web(virtualNetworkSubnetId=subnet)) == []
    shop.deploy(shop.worker(), error="the app is not in a virtual network")


def test_secure_settings_reach_the_app_but_no_message(shop):
    url = f"{shop.url}{SECRET}"
    secure = {
        "secrets": [
            {"name": SECRET, "keyVaultUrl": url, "identity": shop.identity},
            {"name": "a", "value": SECRET},
        ],
        "settings": {"A": SECRET, "B": f"@Microsoft.KeyVault(SecretUri={url})"},
    }
    properties = {
        "configuration": {"secrets": "[parameters('secure').secrets]"},
        "template": {"containers": [{"name": "main", "env": [{"name": "A", "secretRef": "a"}]}]},
    }
    settings = [{"name": name, "value": f"[parameters('secure').settings.{name}]"} for name in "AB"]
    web = shop.web(siteConfig={"appSettings": settings})
    warnings = shop.deploy(shop.worker() | {"properties": properties}, web, secure=secure)
    assert ["has no role" in warning for warning in warnings] == [True, True]
    for name in ("worker", "web"):
        [(app, _)] = apps.find(shop.cloud.documents, name)
        assert app.settings().values["A"] == SECRET
