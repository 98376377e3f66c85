"""Which diagnostic settings deliver, and which are only recorded or reported."""

from __future__ import annotations

import pytest

from hsm_pool.cloud.blobs import azurite
from hsm_pool.cloud.resource_manager.encrypted import PRIVATE
from hsm_pool.cloud.resource_manager.providers.diagnostic_settings import TYPE
from hsm_pool.common.azure.resource_ids import ResourceId
from tests.unit.cloud.deployments import Deployer, resource, template
from tests.unit.cloud.diagnostics.conftest import ACCOUNT, AUDIT, SETTINGS, STANDARD
from tests.unit.cloud.resource_manager import APPLICATION, GROUP, VAULT_ID

SETTING, DESTINATION = "diagnostic-setting", "diagnostic-destination"
WORKSPACES = f"{GROUP}/providers/Microsoft.OperationalInsights/workspaces"
EVENTS = {"category": "AuditEvent", "enabled": True}


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("properties", "delivers", "rules"),
    [
        ({"logs": [{"categoryGroup": "allLogs", "category": None, "enabled": True}]}, True, []),
        ({"logs": [{"CategoryGroup": "Audit", "Enabled": "True"}]}, True, []),
        ({"logs": [{"category": "AuditEvent", "enabled": False}]}, False, []),
        ({"logs": [{"category": "AzurePolicyEvaluationDetails", "enabled": True}]}, False, []),
        ({"logs": None, "metrics": [{"timeGrain": "PT1M", "enabled": True}]}, False, []),
        ({"storageAccountId": "", "workspaceId": f"{WORKSPACES}/logs"}, False, []),
        ({"storageAccountId": "notsimulated0123abcd"}, False, []),
        ({"storageAccountId": "cargo"}, False, [DESTINATION]),
        ({"storageAccountId": "***"}, False, [DESTINATION]),
        ({"workspaceId": "logs"}, True, [DESTINATION]),
        ({"logs": [EVENTS, {"categoryGroup": "allLogs", "enabled": True}]}, True, [SETTING]),
        ({"logs": [EVENTS, {"categoryGroup": "allLogs", "enabled": False}]}, True, []),
        ({"metrics": [{"category": "Availability", "enabled": True}]}, True, [SETTING]),
        ({"logs": [{"category": "AuditEvents", "enabled": True}]}, False, [SETTING]),
        ({"storageAccountId": None}, False, [SETTING]),
        ({"storageAccountId": f"{ACCOUNT}2"}, False, [DESTINATION]),
    ],
)
def test_only_audit_events_for_an_existing_account_are_delivered(site, properties, delivers, rules):
    assert site.put(**properties).status == 200
    assert (bool(site.status()), site.cloud.findings.rules()) == (delivers, rules)
    site.cloud.enforce(SETTING, DESTINATION)
    assert site.put(**properties).status == (400 if rules else 200)


@pytest.mark.parametrize(("section", "entry"), [("logs", EVENTS), ("metrics", {"enabled": True})])
def test_only_an_existing_setting_can_have_a_retention_period(site, section, entry):
    def put(name, **policy):
        return site.put(name, **{section: [entry | {"retentionPolicy": policy}]}).status

    assert (put("lenient", enabled=True, days=30), site.cloud.findings.rules()) == (200, [SETTING])
    site.cloud.enforce(SETTING)
    assert put("lenient", enabled=True, days=60) == 200
    for policy, status in (((True, 30), 400), ((True, 0), 200), ((False, 30), 200)):
        site.cloud.call("DELETE", f"{SETTINGS}/lenient")
        assert put("lenient", enabled=policy[0], days=policy[1]) == status


def test_a_secure_destination_is_not_malformed(tmp_path):
    cloud = Deployer(tmp_path)
    setting = resource(
        TYPE, "audit", scope=VAULT_ID, properties=AUDIT | {"storageAccountId": "[parameters('id')]"}
    )
    deployed = cloud.deploy(template(setting, parameters={"id": {"type": "securestring"}}), {"id": ACCOUNT})
    assert (deployed["provisioningState"], cloud.findings) == ("Succeeded", [])


def test_strict_mode_applies_the_limits_of_azure(site):
    site.cloud.enforce(SETTING, DESTINATION)
    for number, fields in enumerate(({"location": "y"}, {"sku": {"name": "Premium_LRS"}})):
        site.cloud.call("PUT", f"{ACCOUNT}{number}", STANDARD | fields).result()
        assert site.put(storageAccountId=f"{ACCOUNT}{number}").status == 400
    assert (site.put().status, site.put("same").status) == (200, 409)
    statuses = [
        site.put(name, storageAccountId=None, workspaceId=f"{WORKSPACES}/{name}").status for name in "abcde"
    ]
    assert statuses == [200, 200, 200, 200, 409]


def test_the_caller_needs_rights_on_the_vault_and_the_account(site):
    assert site.put(caller=APPLICATION).error_code == "AuthorizationFailed"
    site.cloud.pool.grant(VAULT_ID, f"{TYPE}/write")
    assert (site.put(caller=APPLICATION).status, site.status()) == (200, None)
    site.cloud.enforce(DESTINATION)
    assert site.put(caller=APPLICATION).error_code == "LinkedAuthorizationFailed"
    site.cloud.pool.grant(ACCOUNT, "Microsoft.Storage/storageAccounts/listkeys/action")
    assert site.put(caller=APPLICATION).status == 200
    assert site.status()


def test_private_fields_are_neither_returned_nor_accepted(site):
    assert PRIVATE not in site.put().value | site.cloud.call("GET", SETTINGS).value["value"][0]
    site.cloud.call("PUT", f"{SETTINGS}/audit", {PRIVATE: {"instance": "chosen"}}).result()
    assert site.status() is None


def test_a_setting_of_release_1_0_delivers_once_it_is_written_again(site):
    path = f"{SETTINGS}/audit"
    stored = {"id": path, "name": "audit", "type": TYPE, "properties": AUDIT}
    site.cloud.documents.put(ResourceId.parse(path).key, TYPE, stored)
    assert site.cloud.call("GET", path).value == stored
    site.cloud.call("PATCH", path, {}).result()
    site.record("read")
    assert site.deliver() == ["read"]


def test_the_categories_are_those_of_a_vault(site):
    assert site.cloud.names(f"{SETTINGS}Categories") == [
        "AllMetrics",
        "AuditEvent",
        "AzurePolicyEvaluationDetails",
    ]


@pytest.mark.parametrize(
    ("program", "properties", "warned"),
    [
        ("main.js", {}, ""),
        (None, {}, "mhsm setup --azurite"),
        ("main.js", {"workspaceId": "w", "metrics": [{"enabled": True}]}, "no effect: workspaceId, metrics."),
        ("main.js", {"workspaceId": "w", "storageAccountId": None}, "is recorded, but has no effect"),
    ],
)
def test_a_template_with_the_legacy_type_reports_what_has_no_effect(
    tmp_path, monkeypatch, program, properties, warned
):
    monkeypatch.setattr(azurite, "find", lambda: program)
    cloud = Deployer(tmp_path)
    cloud.call("PUT", ACCOUNT, STANDARD).result()
    kind, name = "Microsoft.KeyVault/vaults/providers/diagnosticSettings", "kv1/Microsoft.Insights/service"
    deployed = cloud.deploy(
        template(resource(kind, name, apiVersion="2016-09-01", properties=AUDIT | properties))
    )
    assert deployed["provisioningState"] == "Succeeded"
    assert [warned in item["message"] for item in deployed.get("diagnostics", ())] == [True] * bool(warned)
    cloud.logs.close()
    cloud.documents.close()
