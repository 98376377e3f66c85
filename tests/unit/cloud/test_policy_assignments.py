"""Policy assignments and initiatives, and their effect on Resource Manager's own requests."""

import pytest

from hsm_pool import limits
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager import state
from hsm_pool.cloud.resource_manager.policy import assignments
from hsm_pool.cloud.resource_manager.policy.assignments import assigned
from hsm_pool.common.azure.azure_policy.model import Definition
from hsm_pool.common.azure.azure_policy.pool_policy import EXEMPTION_ACTION
from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.access.azure_roles import MANAGEMENT_ROLES
from tests.unit.cloud.deployments import D, Deployer, request, resource, site, template
from tests.unit.cloud.resource_manager import APPLICATION, GROUP, HSMS, VAULT_ID, S

AUTHORIZATION = "/providers/Microsoft.Authorization"
ASSIGNMENTS = f"{AUTHORIZATION}/policyAssignments"
DEFINITIONS = f"{AUTHORIZATION}/policyDefinitions"
INITIATIVE = f"{S}{AUTHORIZATION}/policySetDefinitions/set"
RBAC = f"{DEFINITIONS}/12d4fa5e-1f9f-4c21-97a9-b99b3c6611b5"
HSM_PURGE = f"{DEFINITIONS}/c39ba22d-4428-4149-b981-70acb31fc383"
HSM_FIREWALL = f"{DEFINITIONS}/19ea9d63-adee-4431-a95e-1913c6c1c75f"
PRIVATE_ENDPOINT = f"{DEFINITIONS}/5f0bc445-3935-4915-9981-011aa2b46147"
SECRET_EXPIRY = f"{DEFINITIONS}/98728c90-32c7-4049-8429-847dc0f4fe37"
CA_NAMES = f"{DEFINITIONS}/d3e82b87-6673-410b-8501-1896b688b9a3"
VAULTS = f"{GROUP}/providers/Microsoft.KeyVault/vaults"
DENIED = "RequestDisallowedByPolicy"


def effect(value):
    return {"effect": {"value": value}}


class Governed(Deployer):
    def __init__(self, directory):
        self.synced, self.is_down = [], False
        super().__init__(directory, sync_policy=self.sync)

    def sync(self):
        self.synced = [rule.effect for scoped in assigned(self.documents) for rule in scoped.rules]
        if self.is_down:
            raise ApiError(503, "ServiceUnavailable", "One pool did not respond.")

    def assign(self, definition=RBAC, scope=S, name="rule", caller="development", **properties):
        properties = {"policyDefinitionId": definition, "parameters": effect("Deny"), **properties}
        return self.code("PUT", f"{scope}{ASSIGNMENTS}/{name}", {"properties": properties}, caller)

    def define(self, value="[parameters('effect')]", definition=RBAC, declared="effect"):
        members = [{"policyDefinitionId": definition, "parameters": effect(value)}]
        properties = {"parameters": {declared: {"type": "string"}}, "policyDefinitions": members}
        return self.code("PUT", INITIATIVE, {"properties": properties})

    def define_shared_parameter(self, members, items=100):
        """Each member expands to 260 bytes for each item."""
        values = {"caCommonNames": {"value": "[parameters('names')]"}}
        names = {"type": "Array", "defaultValue": [f"{number:0256}" for number in range(items)]}
        definitions = [{"policyDefinitionId": CA_NAMES, "parameters": values}] * members
        properties = {"parameters": {"names": names}, "policyDefinitions": definitions}
        return self.call("PUT", INITIATIVE, {"properties": properties})

    def put_vault(self, name="new", **properties):
        return self.code("PUT", f"{VAULTS}/{name}", {"properties": properties})


@pytest.fixture
def cloud(tmp_path):
    return Governed(tmp_path)


def test_denial_names_the_cause_and_ends_with_the_assignment(cloud):
    assert (cloud.assign(), cloud.assign(nonComplianceMessages=[{"message": "Use RBAC"}])) == (201, 201)
    response = cloud.call("PUT", f"{VAULTS}/new", {"Properties": {"ENABLERBACAUTHORIZATION": False}})
    error = response.value["error"]
    assert (response.status, error["code"], error["target"]) == (403, DENIED, "new")
    for text in ("Reasons: 'Use RBAC'", "'rule'", "RBAC permission model", "must be true, but is false"):
        assert text in error["message"]
    assert error["additionalInfo"][0]["info"]["policyDefinitionId"] == RBAC
    assert not cloud.pool.changes
    assert cloud.code("PUT", f"{VAULTS}/new", {}, APPLICATION) == "AuthorizationFailed"
    assert cloud.put_vault(enableRbacAuthorization=True) == 200
    assert [cloud.code("DELETE", f"{S}{ASSIGNMENTS}/rule") for _ in range(2)] == [200, 204]
    assert (cloud.put_vault(), cloud.synced) == (200, [])


def test_put_is_checked_before_defaults_and_patch_after_merging(cloud):
    assert cloud.create("old").is_success
    cloud.assign(HSM_PURGE)
    assert cloud.create("new", enablePurgeProtection=True).error_code == DENIED  # lacks enableSoftDelete
    assert cloud.code("PATCH", f"{HSMS}/old", {"tags": {"a": "b"}}) == 200
    assert cloud.code("PATCH", f"{HSMS}/old", {"properties": {"publicNetworkAccess": "Enabled"}}) == DENIED
    assert cloud.code("PATCH", f"{HSMS}/old", {"properties": {"enablePurgeProtection": True}}) == 200


@pytest.mark.parametrize(
    ("body", "outcome"),
    [
        ({"properties": {"networkAcls": {"defaultAction": ""}}}, DENIED),
        ({"PROPERTIES": {"NetworkAcls": {"DEFAULTACTION": ""}}}, DENIED),
        ({"properties": {"networkAcls": {"defaultAction": "", "DefaultAction": None}}}, DENIED),
        ({"Properties": {"networkAcls": {"defaultAction": "allow"}}, "properties": None}, DENIED),
        ({"properties": {"networkAcls": {"defaultAction": None}}}, 200),
        ({"properties": {"networkAcls": None, "publicNetworkAccess": ""}}, 200),
        ({"properties": {"networkAcls": {}}}, 200),
    ],
)
def test_patch_cannot_open_a_firewall_that_a_policy_requires(cloud, body, outcome):
    cloud.assign(HSM_FIREWALL)
    assert cloud.create("closed", networkAcls={"defaultAction": "Deny"}).is_success
    assert cloud.code("PATCH", f"{HSMS}/closed", body) == outcome
    assert state.firewall_of(cloud.store.read().hsms["closed"].written).networks == ()


def test_empty_string_resets_a_network_setting_visibly(cloud):
    cloud.create("closed", networkAcls={"defaultAction": "Deny"}, publicNetworkAccess="Disabled")
    body = {"properties": {"networkAcls": {"defaultAction": ""}, "publicNetworkAccess": ""}}
    shown = cloud.call("PATCH", f"{HSMS}/closed", body).value["properties"]
    assert (shown["networkAcls"]["defaultAction"], shown["publicNetworkAccess"]) == ("Allow", "Enabled")


def test_request_cannot_claim_a_private_endpoint(cloud):
    cloud.assign(PRIVATE_ENDPOINT)
    claim = {"PrivateEndpointConnections": [{"id": "claimed"}]}
    assert cloud.put_vault(**claim) == cloud.code("PATCH", VAULT_ID, {"properties": claim}) == DENIED


def test_only_a_real_recovery_is_exempt(cloud):
    cloud.assign()
    assert cloud.put_vault(createMode="recover") == 200
    assert cloud.code("PATCH", VAULT_ID, {"properties": {"createMode": "recover"}}) == DENIED


def test_scopes(cloud):
    assert cloud.assign(scope=VAULT_ID) == 201
    assert (cloud.put_vault("kv1"), cloud.put_vault()) == (DENIED, 200)  # kv1 answers in any group
    cloud.assign(scope=GROUP, notScopes=[f"{VAULTS}/NEW"])
    assert (cloud.put_vault(), cloud.put_vault("newer")) == (200, DENIED)
    assert cloud.assign(scope=f"{S}/resourceGroups/none") == "ResourceGroupNotFound"
    for scope in (f"{VAULT_ID}/secrets/a", "/providers/Microsoft.Management/managementGroups/a", ""):
        assert cloud.assign(scope=scope) == "InvalidPolicyAssignmentScope"


@pytest.mark.parametrize("scope", [GROUP, VAULT_ID])
def test_deleting_a_scope_removes_its_rules_from_the_pools(cloud, scope):
    cloud.assign(scope=scope)
    assert cloud.synced == ["Deny"]
    assert (cloud.code("DELETE", scope), cloud.synced) == (200, [])


def test_unenforced_denial_is_a_finding(cloud):
    cloud.assign(enforcementMode="DoNotEnforce")
    cloud.assign(name="audit", parameters=effect("Audit"))
    assert (cloud.put_vault(), cloud.findings.rules()) == (200, ["azure-policy"])


def test_unsupported_input_is_rejected_by_name(cloud):
    for name, value in {
        "overrides": [{"kind": "policyEffect", "value": "Disabled"}],
        "resourceSelectors": [{"name": "europe"}],
        "enforcementMode": "Enroll",
        "definitionVersion": "9.*.*",
        "notScope": [GROUP],
        "notScopes": [f"{VAULT_ID}/secrets/a"],
        "parameters": {"effect": "Deny"},
    }.items():
        with pytest.raises(InvalidField, match=name):
            cloud.assign(**{name: value})
    assert cloud.assign(parameters=effect("Modify")) == "PolicyParameterValueNotAllowed"
    assert cloud.assign(f"{DEFINITIONS}/other") == "PolicyDefinitionNotFound"
    assert cloud.assign(INITIATIVE) == "PolicySetDefinitionNotFound"
    assert cloud.code("PUT", f"{S}{DEFINITIONS}/custom", {}) == "InvalidResourceType"
    assert cloud.define(definition=f"{DEFINITIONS}/other") == "PolicyDefinitionNotFound"
    assert cloud.define("[concat('De', 'ny')]") == "InvalidPolicyParameters"
    assert cloud.define(declared="other") == "UndefinedPolicyParameter"
    assert cloud.define("Modify") == "PolicyParameterValueNotAllowed"
    assert cloud.names(S + ASSIGNMENTS) == []


def test_assignments_are_limited(cloud, monkeypatch):
    monkeypatch.setattr(limits, "POLICY_ASSIGNMENTS_MAX", 1)
    assert [cloud.assign(name=name) for name in "aab"] == [201, 201, "QuotaExceeded"]


def test_expansion_stops_at_the_limit(cloud, monkeypatch):
    assert cloud.define_shared_parameter(200, items=1000).is_success
    expanded, assign = [], Definition.assign
    monkeypatch.setattr(
        Definition, "assign", lambda *args, **options: expanded.append(1) or assign(*args, **options)
    )
    response = cloud.call("PUT", f"{S}{ASSIGNMENTS}/rule", {"properties": {"policyDefinitionId": INITIATIVE}})
    assert (response.status, response.error_code) == (409, "QuotaExceeded")
    assert "4,194,304 bytes" in response.value["error"]["message"]
    assert len(expanded) < 20
    assert cloud.names(S + ASSIGNMENTS) == []


@pytest.mark.slow
def test_the_limit_covers_all_assignments_and_later_edits_of_an_initiative(cloud):
    cloud.define_shared_parameter(60)
    codes = [cloud.assign(INITIATIVE, name=name, parameters={}) for name in "abbc"]
    assert codes == [201, 201, 201, "QuotaExceeded"]
    assert cloud.define_shared_parameter(90).error_code == "QuotaExceeded"
    assert len(cloud.properties(INITIATIVE)["policyDefinitions"]) == 60
    assert sum(len(scoped.rules) for scoped in assigned(cloud.documents)) == 120
    assert cloud.define_shared_parameter(70).is_success


def test_a_vault_write_does_not_decode_unchanged_assignments(cloud):
    def reads():
        before = cloud.documents.read_count()
        assert cloud.put_vault(enableRbacAuthorization=True) == 200
        return cloud.documents.read_count() - before

    without_assignments = reads()
    for name in "abc":
        cloud.assign(name=name)
    assert [reads(), reads()] == [without_assignments + 3, without_assignments]


def test_a_reset_replaces_the_decoded_assignments(cloud):
    cloud.assign()
    cloud.documents.set_baseline()
    cloud.assign(parameters=effect("Audit"))
    assert cloud.put_vault() == 200
    cloud.documents.reset("next")
    assert cloud.put_vault() == DENIED


def test_assignments_from_before_the_limit_work_but_cannot_grow(cloud, monkeypatch):
    cloud.define_shared_parameter(3)
    cloud.assign(INITIATIVE, name="large", parameters={})
    cloud.assign()
    monkeypatch.setattr(assignments, "RULES_BYTES_MAX", 1000)
    assert cloud.put_vault() == DENIED
    assert cloud.code("PATCH", f"{S}{ASSIGNMENTS}/large", {"properties": {"notScopes": [GROUP]}}) == 200
    assert cloud.assign(name="new") == cloud.define_shared_parameter(4).error_code == "QuotaExceeded"
    assert cloud.define_shared_parameter(2).is_success


@pytest.mark.parametrize(
    ("definition", "properties", "requirement"),
    [
        (SECRET_EXPIRY, {"nonComplianceMessages": [{"message": "a"}]}, "keys, secrets or certificates"),
        (RBAC, {"nonComplianceMessages": [{"message": "a"}, {"message": "b"}]}, "at most one item"),
        (RBAC, {"nonComplianceMessages": [{}]}, "must have a message"),
        (
            INITIATIVE,
            {"nonComplianceMessages": [{"message": "a", "policyDefinitionReferenceId": "2"}]},
            "member",
        ),
        (RBAC, {"displayName": "n" * 129}, "at most 128"),
        (RBAC, {"description": "d" * 513}, "at most 512"),
        (RBAC, {"name": "rule."}, "period"),
    ],
)
def test_invalid_assignment_is_a_finding_or_rejected(cloud, definition, properties, requirement):
    cloud.define()
    cloud.enforce("policy-assignment")
    assert cloud.assign(definition, **properties) == "InvalidCreatePolicyAssignmentRequest"
    assert cloud.names(S + ASSIGNMENTS) == []
    cloud.enforce()
    assert cloud.assign(definition, **properties) == 201
    assert cloud.findings.rules() == ["policy-assignment"] * 2
    assert requirement in cloud.findings[1][1]


def test_identity_needs_a_location(cloud):
    body = {"identity": {"type": "SystemAssigned"}, "properties": {"policyDefinitionId": RBAC}}
    cloud.enforce("policy-assignment")
    assert cloud.code("PUT", f"{S}{ASSIGNMENTS}/rule", body) == "InvalidCreatePolicyAssignmentRequest"
    assert cloud.code("PUT", f"{S}{ASSIGNMENTS}/rule", body | {"location": "westeurope"}) == 201


def test_valid_messages_and_patches_of_other_fields_are_not_findings(cloud):
    cloud.assign(name="old", displayName="n" * 129)
    cloud.enforce("policy-assignment")
    assert cloud.code("PATCH", f"{S}{ASSIGNMENTS}/old", {"properties": {"notScopes": [GROUP]}}) == 200
    cloud.define()
    messages = [{"message": "a"}, {"message": "b", "policyDefinitionReferenceId": "1"}]
    assert cloud.assign(INITIATIVE, nonComplianceMessages=messages, displayName="n" * 128) == 201
    assert len(cloud.findings) == 1


def test_no_role_gets_an_exemption(cloud):
    cloud.pool.grant(S, "*")
    for caller in (APPLICATION, "alice"):
        assert cloud.code("POST", f"{S}/providers/{EXEMPTION_ACTION}", {}, caller) == "AuthorizationFailed"


@pytest.mark.parametrize(
    ("name", "expected"), [("Contributor", "AuthorizationFailed"), ("Resource Policy Contributor", 201)]
)
def test_roles(cloud, name, expected):
    role = next(role.azure for role in MANAGEMENT_ROLES if role.role_name == name)
    cloud.pool.grant(GROUP, *role.actions, excluded=role.not_actions)
    assert cloud.assign(scope=GROUP, caller=APPLICATION) == expected
    assert cloud.assign(caller=APPLICATION) == "AuthorizationFailed"


def test_assigned_initiative(cloud):
    assert (cloud.define(), cloud.assign(INITIATIVE), cloud.put_vault()) == (201, 201, DENIED)
    assert cloud.code("DELETE", INITIATIVE) == "InvalidDeletePolicySetDefinitionRequest"
    assert cloud.define("Audit", declared="other") == "InvalidPolicySetParameterUpdate"
    assert "effect" in cloud.properties(INITIATIVE)["parameters"]
    assert (cloud.define("Audit"), cloud.synced, cloud.put_vault()) == (200, ["Audit"], 200)
    cloud.call("DELETE", f"{S}{ASSIGNMENTS}/rule")
    assert cloud.code("DELETE", INITIATIVE) == 200


def test_write_is_rolled_back_if_a_pool_does_not_commit_it(cloud):
    cloud.define()
    cloud.assign(INITIATIVE)
    cloud.is_down = True
    codes = {cloud.assign(name="new"), cloud.assign(parameters=effect("Audit")), cloud.define("Audit")}
    assert (codes, cloud.synced) == ({"ServiceUnavailable"}, ["Deny"])


def test_list_filters(cloud):
    shop = f"{S}/resourceGroups/shop"
    cloud.assign(HSM_PURGE, name="above")
    for name, scope in {"at": shop, "below": VAULT_ID, "beside": GROUP}.items():
        cloud.assign(scope=scope, name=name)
    for text, names in {
        "": ["above", "at", "below"],
        "atScope()": ["above", "at"],
        "atExactScope()": ["at"],
        f"policyDefinitionId eq '{RBAC}'": ["at", "below"],
    }.items():
        assert cloud.names(f"{shop}{ASSIGNMENTS}?$filter={text}") == names
    with pytest.raises(InvalidField, match="filter"):
        cloud.names(f"{S}{ASSIGNMENTS}?$filter=name eq 'at'")
    assert cloud.names(f"{S}{DEFINITIONS}?$filter=policyType eq 'Custom'") == []
    assert len(cloud.names(f"{DEFINITIONS}?$filter=category eq 'Key Vault'")) == 39


def test_deployment_is_denied_before_it_starts_or_when_its_values_are_known(cloud):
    cloud.assign()
    vault = resource("Microsoft.KeyVault/vaults", "new", properties={})
    for method, path in (("PUT", D), ("POST", f"{D}/validate"), ("POST", f"{D}/whatIf")):
        error = cloud.call(method, path, request(template(vault))).value["error"]
        assert (error["code"], error["details"][0]["code"]) == ("InvalidTemplateDeployment", DENIED)
    vault["properties"] = {"enableRbacAuthorization": "[reference('app').rbac]"}
    (detail,) = cloud.deploy(template(site("app", {"rbac": False}), vault))["error"]["details"]
    assert (detail["code"], detail["additionalInfo"][0]["type"]) == (DENIED, "PolicyViolation")
    assert not cloud.pool.changes


def test_placeholder_in_an_assignment_fails_the_deployment(cloud):
    properties = {"policyDefinitionId": RBAC, "notScopes": "[reference('app').unknown]"}
    assignment = resource("Microsoft.Authorization/policyAssignments", "rule", properties=properties)
    (detail,) = cloud.deploy(template(site("app"), assignment))["error"]["details"]
    assert (detail["code"], cloud.synced) == ("PlaceholderInPolicy", [])


@pytest.mark.parametrize("query", ["policyStates/latest/summarize", "policyEvents/default/queryResults"])
def test_compliance_queries_point_to_the_report(cloud, query):
    response = cloud.call("POST", f"{S}/providers/Microsoft.PolicyInsights/{query}")
    assert "mhsm policy report" in response.value["error"]["message"]
