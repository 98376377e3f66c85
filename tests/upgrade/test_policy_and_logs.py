"""The records and documents that were added after 1.0 still take effect after an upgrade."""

from __future__ import annotations

import json

import pytest

from hsm_pool.errors import DisallowedByPolicy
from tests.support.diagnostic_logs import Logs
from tests.upgrade.control_plane_content import ControlPlane
from tests.upgrade.released import WITH_POLICY
from tests.upgrade.resource_content import LOCATION, PROVIDER
from tests.upgrade.stored_pool import StoredPool, kept

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.needs("azurite")]

GROUP = "/resourceGroups/vaults"
VAULTS = f"{GROUP}{PROVIDER}/vaults"
SITE = f"{GROUP}/providers/Microsoft.Web/sites/storefront"
SECRETS = "https://shop.vault.azure.net/secrets"
DEFINITIONS = {
    "expiry": "Key Vault keys should have an expiration date",  # enforced by the partitions
    "firewall": "55615ac9-af46-4a59-874e-391cc3dfb490",  # enforced by Resource Manager
}
SEED = {
    "vaults": {"shop": {}},
    "policy_assignments": {
        name: {"definition": definition, "parameters": {"effect": "Deny"}}
        for name, definition in DEFINITIONS.items()
    },
}


@pytest.fixture
def pool(program_of, tmp_path):
    """A pool that runs with the released program."""
    (tmp_path / "seed.yaml").write_text(json.dumps(SEED))
    pool = StoredPool(tmp_path)
    try:
        program_of(WITH_POLICY).commands("mhsm up --activate --seed-file seed.yaml", home=tmp_path)
        yield pool
    finally:
        pool.end()


def test_policy_assignments_diagnostic_settings_and_app_settings_survive(pool):
    cloud = ControlPlane(pool.data)
    logs = Logs(cloud, f"{cloud.subscription}{VAULTS}/shop")
    cloud.ask("PUT", f"{SECRETS}/before", {"value": "v"})
    delivered = logs.lines_with("before")
    cloud.put(SITE, LOCATION, siteConfig={"appSettings": [{"name": "MODE", "value": "live"}]})
    assignments = (f"/providers/Microsoft.Authorization/policyAssignments/{name}" for name in DEFINITIONS)
    before = {path: cloud.read(path) for path in (SITE, logs.setting, *assignments)}

    pool.down()
    pool.up()

    assert [path for path, document in before.items() if not kept(document, cloud.read(path))] == []
    assert cloud.ask("POST", f"{SITE}/config/appsettings/list")["properties"] == {"MODE": "live"}
    with pool.client() as client, pytest.raises(DisallowedByPolicy, match="'expiry'"):
        client.create_key("permanent", key_type="EC", curve="P-256", vault="shop")
    properties = {
        "tenantId": cloud.variables["AZURE_TENANT_ID"],
        "sku": {"family": "A", "name": "standard"},
        "enableRbacAuthorization": True,
    }
    denied = cloud.call("PUT", f"{cloud.subscription}{VAULTS}/public", {**LOCATION, "properties": properties})
    assert denied.value["error"]["code"] == "RequestDisallowedByPolicy"
    cloud.ask("PUT", f"{SECRETS}/after", {"value": "v"})
    assert logs.lines_with("after")[: len(delivered)] == delivered
