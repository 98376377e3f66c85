"""A resource in a group that the pool does not have is assumed to exist. Elsewhere, it is missing."""

from __future__ import annotations

import pytest

from hsm_pool.common.azure.compat_rules import ASSUMED_RESOURCE, RULES
from tests.unit.cloud.deployments import Deployer, outputs, resource, template
from tests.unit.cloud.resource_manager import GROUP, VAULT_ID, S

IDENTITY = "Microsoft.ManagedIdentity/userAssignedIdentities"
AUDIT = {"logs": [{"category": "AuditEvent", "enabled": True}]}


def placed(kind, **fields):
    return template(resource(kind, "shop", location="westeurope", **fields))


def setting(name, **destination):
    kind = "Microsoft.Insights/diagnosticSettings"
    return resource(kind, name, scope=VAULT_ID, properties=AUDIT | destination)


def endpoint(target, group):
    link = {"name": "link", "properties": {"privateLinkServiceId": target, "groupIds": [group]}}
    subnet = {"id": f"{GROUP}/providers/Microsoft.Network/virtualNetworks/one/subnets/one"}
    properties = {"subnet": subnet, "privateLinkServiceConnections": [link]}
    return placed("Microsoft.Network/privateEndpoints", properties=properties)


REFERENCES = {
    "Microsoft.Storage/storageAccounts": lambda target: template(setting("audit", storageAccountId=target)),
    IDENTITY: lambda target: placed(
        "Microsoft.Web/sites", identity={"type": "UserAssigned", "userAssignedIdentities": {target: {}}}
    ),
    IDENTITY.lower(): lambda target: placed(
        "Microsoft.ContainerService/managedClusters",
        identity={"type": "SystemAssigned"},
        properties={"identityProfile": {"kubeletidentity": {"resourceId": target}}},
    ),
    "Microsoft.KeyVault/vaults": lambda target: endpoint(target, "vault"),
    "Microsoft.KeyVault/managedHSMs": lambda target: endpoint(target, "managedhsm"),
    "Microsoft.OperationalInsights/workspaces": lambda target: template(
        outputs=outputs(customer=f"[reference('{target}', '2023-09-01').customerId]")
    ),
    "Microsoft.ServiceBus/namespaces": lambda target: template(
        outputs=outputs("securestring", key=f"[listKeys('{target}', '2023-09-01').primaryKey]")
    ),
}


@pytest.fixture
def cloud(tmp_path):
    created = Deployer(tmp_path)
    created.enforce(*RULES)
    return created


@pytest.mark.exhaustive
@pytest.mark.parametrize("kind", REFERENCES)
def test_a_reference_fails_only_if_the_pool_has_the_group(cloud, kind):
    group = f"{S}/resourceGroups/central"
    source = REFERENCES[kind](f"{group}/providers/{kind}/shared")
    deployed = cloud.deploy(source)
    assert deployed["provisioningState"] == "Succeeded", deployed["error"]
    assumed = [item["target"] for item in deployed["diagnostics"] if item["code"] == "ResourceAssumed"]
    assert [target.rpartition("/")[2] for target in assumed] == ["shared"]
    assert ({rule for rule, _ in cloud.findings.notices}, cloud.findings) == ({ASSUMED_RESOURCE.name}, [])
    cloud.call("PUT", group, {"location": "westeurope"}).result()
    assert cloud.deploy(source)["provisioningState"] == "Failed"


def test_two_secure_destinations_are_not_taken_for_the_same_one(cloud):
    settings = [setting(name, workspaceId=f"[parameters('{name}')]") for name in ("a", "b")]
    source = template(*settings, parameters={name: {"type": "securestring"} for name in "ab"})
    workspaces = f"{GROUP}/providers/Microsoft.OperationalInsights/workspaces"
    deployed = cloud.deploy(source, {name: f"{workspaces}/{name}" for name in "ab"})
    assert deployed["provisioningState"] == "Succeeded"
