"""What a template reads from resources: current values, secure values, and placeholders for the rest."""

from __future__ import annotations

import json

import pytest

from hsm_pool.cloud.messages import Request, Response
from hsm_pool.cloud.resets import Resets
from hsm_pool.cloud.resource_manager.providers import storage_accounts
from hsm_pool.cloud.tenant.principals import Caller
from hsm_pool.common.azure.placeholder_text import contains_placeholder
from tests.unit.cloud.deployments import (
    DEPLOYMENTS,
    SECRET,
    SITES,
    D,
    Deployer,
    module,
    outputs,
    request,
    resource,
    secret,
    site,
    template,
    values,
)
from tests.unit.cloud.resource_manager import ADMIN, GROUP, TENANT, S

pytestmark = pytest.mark.exhaustive

BOATS = "Contoso.Ferries/boats"
BOAT_ID = f"{GROUP}/providers/{BOATS}/b"
BOAT = f"reference('{BOAT_ID}', '1')"
ORIGIN = f"{BOATS}/b.properties.owner"
OWNER = f"{BOAT}.owner"
OWNED = f"createObject('owner', '{ADMIN}')"
MAYBE = f"not(empty({OWNER}))"
SECURE = {"password": {"type": "securestring"}}
PASSWORD = "[parameters('password')]"
POLICY = {"tenantId": TENANT, "objectId": ADMIN, "permissions": {"secrets": ["get"]}}
CLOSED = {"defaultAction": "Deny", "bypass": "None", "ipRules": [], "virtualNetworkRules": []}


@pytest.fixture
def cloud(tmp_path):
    cloud = Deployer(tmp_path)
    cloud.call("PUT", BOAT_ID, {"properties": {"deck": {"seats": 4}, "lines": []}}).result()
    yield cloud
    cloud.documents.close()


def warnings(deployment, code):
    assert deployment["provisioningState"] == "Succeeded", deployment.get("error")
    found = [item for item in deployment.get("diagnostics", ()) if item["code"] == code]
    return "\n".join(f"{item['target'].rpartition('/')[2]}: {item['message']}" for item in found)


def stored(cloud, name):
    return cloud.pool.bodies[name]["properties"]["value"]


def grant(principal=ADMIN, name="grant", **fields):
    properties = {"principalId": principal, "roleDefinitionId": "reader"}
    return resource("Microsoft.Authorization/roleAssignments", name, properties=properties, **fields)


def vault(properties, **fields):
    return resource("Microsoft.KeyVault/vaults", "kv1", properties=properties, **fields)


def given(expression, *resources, kind="string"):
    """Return a module whose parameter ``p`` is an expression's result."""
    return module("inner", template(*resources, parameters={"p": {"type": kind}}), {"p": f"[{expression}]"})


def test_a_module_reads_what_earlier_modules_wrote(cloud):
    write = resource(BOATS, "b", properties={"deck": {"seats": "[parameters('p')]"}})
    add = given(f"add({BOAT}.deck.seats, 1)", write, kind="int")
    cloud.deploy(template(add, add | {"name": "second", "dependsOn": ["inner"]}))
    assert cloud.properties(BOAT_ID)["deck"] == {"seats": 6}


def test_a_secure_value_is_read_back_as_secure_until_it_is_replaced(cloud, tmp_path):
    write = template(resource(BOATS, "b", properties={"owner": PASSWORD}), parameters=SECURE)
    read = template(secret("s", f"[concat('User=', {OWNER})]"), outputs=outputs(owner=f"[{OWNER}]"))
    cloud.deploy(write, {"password": SECRET})
    assert values(cloud.deploy(read)) == {"owner": "***"}
    assert stored(cloud, "s") == f"User={SECRET}"
    assert cloud.properties(BOAT_ID)["owner"] == "***"
    assert not any(SECRET.encode() in file.read_bytes() for file in tmp_path.iterdir())

    cloud.call("PUT", BOAT_ID, {"properties": {"owner": "public"}})
    assert values(cloud.deploy(read)) == {"owner": "public"}
    cloud.call("DELETE", BOAT_ID)
    cloud.call("PUT", BOAT_ID, {"properties": {"owner": "***"}})
    assert ORIGIN in warnings(cloud.deploy(read), "PlaceholderUsed")
    assert contains_placeholder(stored(cloud, "s"))


def test_a_secure_value_in_the_baseline_survives_a_reset(cloud):
    write = template(resource(BOATS, "b", properties={"owner": PASSWORD}), parameters=SECURE)
    cloud.deploy(write, {"password": SECRET})
    sent = Request("POST", "/_mhsm/baseline", body=json.dumps({"resources": [BOAT_ID]}).encode())
    Resets(cloud.documents, cloud.pool, str).change_baseline(sent, Caller(ADMIN, is_owner=True))
    cloud.documents.reset("first")
    cloud.deploy(template(secret("s", f"[{OWNER}]")))
    assert stored(cloud, "s") == SECRET


def test_app_settings_that_are_merged_keep_their_secure_values(cloud):
    settings = f"list('{SITES}/app/config/appsettings', '1').properties"
    first = site("app", {"siteConfig": {"appSettings": [{"name": "A", "value": PASSWORD}]}})
    merged = resource("Microsoft.Web/sites/config", "app/appsettings", properties="[parameters('p')]")
    cloud.deploy(template(first, parameters=SECURE), {"password": SECRET})
    cloud.deploy(template(given(f"union({settings}, createObject('B', 'b'))", merged, kind="object")))
    cloud.deploy(template(secret("s", f"[string({settings})]")))
    assert json.loads(stored(cloud, "s")) == {"A": SECRET, "B": "b"}


def test_a_resource_name_in_an_output_is_not_reported_as_a_leak(cloud):
    source = template(site(PASSWORD), parameters=SECURE, outputs=outputs(name=PASSWORD))
    assert not warnings(cloud.deploy(source, {"password": "app"}), "SecureValueInOutput")


def test_a_service_connector_is_reported(cloud):
    link = resource("Microsoft.ServiceLinker/linkers", "link", scope=BOAT_ID)
    assert warnings(cloud.deploy(template(link)), "ServiceConnectorNotRun").startswith("link: ")


def test_a_secure_value_in_an_ordinary_output_is_reported_and_can_be_read(cloud):
    source = template(
        parameters=SECURE, outputs=outputs(leak=PASSWORD) | outputs("securestring", safe=PASSWORD)
    )
    path = f"{GROUP}/{DEPLOYMENTS}/first"
    assert "deployment: leak. " in warnings(
        cloud.deploy(source, {"password": SECRET}, path), "SecureValueInOutput"
    )
    cloud.deploy(template(secret("s", f"[reference('{path}', '1').outputs.leak.value]")))
    assert stored(cloud, "s") == SECRET


@pytest.mark.parametrize(
    ("expression", "origin"),
    [
        (f"{BOAT}.deck.fqdn", "b.properties.deck.fqdn"),
        (f"{BOAT}.lines[0].ends['north']", "b.properties.lines[0].ends.north"),
        (f"tryGet({BOAT}, 'deck', 'fqdn')", "b.properties.deck.fqdn"),
        (f"union({BOAT}, createObject()).owner", ORIGIN),
        (f"reference({OWNER}, '1').address", ORIGIN),
        (f"listKeys('{BOAT_ID}/rules/root', '1').primary", f"listkeys({BOATS}/b/rules/root).primary"),
        (f"first(listLinks('{BOAT_ID}', '1').links).value", f"listlinks({BOATS}/b).links"),
        ("reference('job').outputs.word", "deploymentScripts/job.properties.outputs.word"),
        (f"listKeys('{BOAT_ID}', '1').keys[5].value", f"listkeys({BOATS}/b).keys[5].value"),
        ("toLogicalZone('s', 'westeurope', 'az1')", "toLogicalZone(az1)"),
    ],
)
def test_an_unknown_value_is_a_stable_placeholder_with_its_origin(cloud, expression, origin):
    source = template(
        resource("Microsoft.Resources/deploymentScripts", "job"), secret("s", f"[{expression}]")
    )
    warning = warnings(cloud.deploy(source), "PlaceholderUsed")
    assert warning.startswith("s: A placeholder was used in properties.value") and origin in warning
    first = cloud.pool.bodies.pop("s")["properties"]["value"]
    cloud.deploy(source)
    assert contains_placeholder(first) and stored(cloud, "s") == first
    assert json.dumps(cloud.call("POST", f"{D}/whatIf", request(source)).result())


@pytest.mark.parametrize(
    ("expression", "cause"),
    [
        ("reference('kv1/s').secretUrl", "'secretUrl' does not exist"),
        (f"reference('{BOAT_ID}', '1', 'full').identity.principalId", "'identity' does not exist"),
        (f"listKeys('{BOAT_ID}2/rules/root', '1').key", "ResourceNotFound"),
        (f"listKeys('{BOAT_ID}/cabins/c/rules/root', '1').key", "ResourceNotFound"),
        (f"reference('{BOAT_ID}2', '1').owner", "ResourceNotFound"),
    ],
)
def test_a_mistake_still_fails(cloud, expression, cause):
    assert cause in str(cloud.deploy(template(secret("s"), secret("t", f"[{expression}]")))["error"])


@pytest.mark.parametrize(
    ("declaration", "expected"),
    [
        ({"type": "string", "maxLength": 2, "allowedValues": ["a"]}, str),
        ({"type": "int", "minValue": 1}, int),
        ({"type": "bool"}, bool),
        ({"type": "array", "minLength": 1}, list),
        ({"type": "object", "properties": {"a": {"type": "int"}}}, dict),
    ],
)
def test_a_placeholder_passes_through_a_module_as_any_type(cloud, declaration, expected):
    inner = template(
        parameters={"p": declaration}, outputs={"o": declaration | {"value": "[parameters('p')]"}}
    )
    result = outputs(declaration["type"], o="[reference('inner').outputs.o.value]")
    done = cloud.deploy(template(module("inner", inner, {"p": f"[{OWNER}]"}), outputs=result))
    assert type(values(done)["o"]) is expected
    assert ORIGIN in warnings(done, "PlaceholderUsed")


GUESSED_GRANTS = {
    "direct": grant(f"[{OWNER}]"),
    "hashed": grant(f"[guid({OWNER})]"),
    "chosen": grant(f"[if({MAYBE}, '{ADMIN}', '')]"),
    "present": grant(f"[if(contains({BOAT}, 'owner'), '{ADMIN}', '')]"),
    "filtered": grant(f"[filter(array('{ADMIN}'), lambda('x', {MAYBE}))[0]]"),
    "distinct": grant(f"[if(equals(length(union(createArray({OWNER}), array('x'))), 2), '{ADMIN}', '')]"),
    "merged": grant(f"[union({OWNED}, {BOAT}).owner]"),
    "nested": grant(f"[union(createObject('a', {OWNED}), createObject('a', {BOAT})).a.owner]"),
    "shallow": grant(f"[shallowMerge(createArray({OWNED}, {BOAT})).owner]"),
    "condition": given(MAYBE, grant(condition="[parameters('p')]"), kind="bool"),
    "module": given(MAYBE, module("deep", template(grant()), condition="[parameters('p')]"), kind="bool"),
    "count": given(OWNER, grant(copy={"name": "all", "count": "[length(split(parameters('p'), ','))]"})),
    "scope": given(f"if({MAYBE}, '{BOAT_ID}', '')", grant(scope="[parameters('p')]")),
    "default": module(
        "inner",
        template(grant("[parameters('p')]"), parameters={"p": {"type": "string", "defaultValue": ADMIN}}),
        {"p": f"[if({MAYBE}, null(), '')]"},
    ),
}


@pytest.mark.parametrize("case", GUESSED_GRANTS)
def test_a_role_that_depends_on_a_placeholder_is_not_assigned(cloud, case):
    done = cloud.deploy(template(GUESSED_GRANTS[case], grant(name="known")))
    warning = warnings(done, "AccessNotGranted")
    assert warning.startswith("grant: It was not deployed") and ORIGIN in warning
    assert list(cloud.pool.bodies) == ["known"] and len(done["outputResources"]) == 1
    assert (ORIGIN in warnings(done, "PlaceholderDecided")) == (case in {"condition", "module", "count"})


def test_a_stored_placeholder_grants_nothing_in_a_later_deployment(cloud):
    cloud.deploy(template(site("app", {"chosen": f"[if({MAYBE}, '{ADMIN}', '')]"})))
    done = cloud.deploy(template(grant(f"[reference('{SITES}/app', '1').chosen]")))
    assert ORIGIN in warnings(done, "AccessNotGranted") and not cloud.pool.bodies


@pytest.mark.parametrize(
    ("principals", "known"),
    [
        (f"concat(array('{ADMIN}'), split({OWNER}, ','))", "0"),
        (f"union(createArray({OWNER}), array('{ADMIN}'))", "1"),
        (f"array(union({BOAT}, {OWNED}).owner)", "0"),
    ],
)
def test_a_loop_assigns_roles_to_its_known_items(cloud, principals, known):
    loop = {"name": "all", "count": "[length(parameters('p'))]"}
    each = grant("[parameters('p')[copyIndex()]]", "[string(copyIndex())]", copy=loop)
    cloud.deploy(template(given(principals, each, kind="array")))
    assert list(cloud.pool.bodies) == [known]


@pytest.mark.parametrize(
    ("properties", "sent"),
    [
        ({"accessPolicies": [POLICY | {"objectId": f"[{OWNER}]"}, POLICY]}, {"accessPolicies": [POLICY]}),
        ({"networkAcls": {"ipRules": [{"value": f"[{OWNER}]"}]}}, {"networkAcls": {"ipRules": []}}),
        ({"networkAcls": f"[if({MAYBE}, null(), createObject())]"}, {"networkAcls": CLOSED}),
        ({"PublicNetworkAccess": f"[if({MAYBE}, 'Enabled', '')]"}, {"publicNetworkAccess": "Disabled"}),
        (
            {"enableRbacAuthorization": f"[{MAYBE}]", "accessPolicies": [POLICY]},
            {"enableRbacAuthorization": False, "accessPolicies": []},
        ),
    ],
)
def test_a_placeholder_does_not_open_a_vault(cloud, properties, sent):
    assert ORIGIN in warnings(cloud.deploy(template(vault(properties))), "AccessNotGranted")
    assert cloud.pool.bodies["kv1"]["properties"] == sent


def test_a_vault_under_a_guessed_condition_is_closed(cloud):
    guessed = vault({"accessPolicies": [POLICY]}, condition="[parameters('p')]")
    cloud.deploy(template(given(MAYBE, guessed, kind="bool")))
    sent = cloud.pool.bodies["kv1"]["properties"]
    assert (sent["accessPolicies"], sent["networkAcls"]) == ([], CLOSED)


def test_a_placeholder_does_not_choose_an_identity(cloud):
    identity = {"type": "SystemAssigned, UserAssigned", "userAssignedIdentities": {f"[{OWNER}]": {}}}
    assert ORIGIN in warnings(cloud.deploy(template(site("app", identity=identity))), "AccessNotGranted")
    assert cloud.call("GET", f"{SITES}/app").value["identity"]["type"] == "SystemAssigned"


def test_a_resource_whose_parent_is_a_placeholder_is_skipped(cloud):
    child = resource(f"{BOATS}/cabins", "[concat(parameters('p'), '/c')]")
    elsewhere = module("deep", template(site("app")), resourceGroup="[parameters('p')]")
    done = cloud.deploy(template(given(OWNER, child, elsewhere, secret("after", dependsOn=["c", "deep"]))))
    assert warnings(done, "ResourceNotDeployed").count(ORIGIN) == 2
    assert list(cloud.pool.bodies) == ["after"]


def test_a_computed_template_evaluates_its_escaped_expressions(cloud):
    results = outputs(own="[[parameters('p')]", outer="[parameters('p')]")
    declared = {"p": {"type": "string"}}
    source = template(
        module("inner", "[variables('inner')]", {"p": "inside"}, scope="Outer"),
        parameters=declared,
        variables={"inner": template(parameters=declared, outputs=results)},
        outputs=outputs(**{name: f"[reference('inner').outputs.{name}.value]" for name in results}),
    )
    assert values(cloud.deploy(source, {"p": "outside"})) == {"own": "inside", "outer": "outside"}


def test_functions_that_describe_the_cloud(cloud, monkeypatch):
    roles = Response(200, {"value": [{"name": ADMIN, "properties": {"roleName": "Key Vault Reader"}}]})
    forward = cloud.pool.forward
    monkeypatch.setattr(
        cloud.pool, "forward", lambda sent: roles if "roleDefinitions" in sent.parts else forward(sent)
    )
    assert "does not exist" in cloud.rejection(template(grant("[roleDefinitions('Key Vault Raeder').id]")))
    role = f"{S}/providers/Microsoft.Authorization/roleDefinitions/{ADMIN}"
    group = "/providers/Microsoft.Management/managementGroups/g"
    expected = {
        "roleDefinitions('key vault reader').id": role,
        "managementGroupResourceId('g', 'A.B/c', 'd')": f"{group}/providers/A.B/c/d",
        "providers('Microsoft.Web', 'sites').apiVersions[0]": "2023-07-01",
        "providers('Microsoft.KeyVault', 'vaults').apiVersions[0]": "2026-12-01",
        "environment().graphAudience": "https://graph.windows.net/",
    }
    assert (
        values(cloud.deploy(template(outputs=outputs(**{text: f"[{text}]" for text in expected}))))
        == expected
    )


def account_admits(cloud, properties, arguments=None):
    """Deploy a storage account. Return whether it admits a backup with a SAS, and with a managed identity."""
    account = resource(storage_accounts.TYPE, "cargo", properties=properties)
    cloud.deploy(template(account, parameters=SECURE if arguments else {}), arguments)
    found = storage_accounts.StorageAccounts(cloud.encrypted).account("cargo")
    return found.admits(trusted_service=False), found.admits(trusted_service=True)


@pytest.mark.parametrize(
    ("properties", "admits"),
    [
        ({"networkAcls": {"defaultAction": "Allow"}, "accessTier": f"[{OWNER}]"}, (True, True)),
        ({"networkAcls": {"defaultAction": f"[if({MAYBE}, 'Allow', 'Deny')]"}}, (False, True)),
        ({"networkAcls": CLOSED | {"bypass": f"[if({MAYBE}, 'AzureServices', 'None')]"}}, (False, False)),
        ({"networkAcls": f"[if({MAYBE}, null(), createObject())]"}, (False, False)),
        ({"networkAcls": CLOSED, "NetworkAcls": f"[if({MAYBE}, createObject(), null())]"}, (False, False)),
        ({"publicNetworkAccess": f"[if({MAYBE}, 'Enabled', 'Disabled')]"}, (False, True)),
        (f"[if({MAYBE}, createObject(), null())]", (False, False)),
    ],
)
def test_a_placeholder_does_not_open_a_storage_account(cloud, properties, admits):
    assert account_admits(cloud, properties) == admits


@pytest.mark.parametrize(
    ("properties", "value"),
    [({"networkAcls": {"defaultAction": PASSWORD}}, "Deny"), ({"publicNetworkAccess": PASSWORD}, "Disabled")],
)
def test_a_masked_value_does_not_open_a_storage_account(cloud, properties, value):
    assert account_admits(cloud, properties, {"password": value}) == (False, True)


def test_a_placeholder_does_not_disable_immutability(cloud):
    policy = {"state": f"[if({MAYBE}, 'Disabled', 'Locked')]"}
    account_admits(cloud, {"immutableStorageWithVersioning": {"immutabilityPolicy": policy}})
    account = cloud.properties(f"{GROUP}/providers/{storage_accounts.TYPE}/cargo")
    assert account["immutableStorageWithVersioning"]["immutabilityPolicy"] == {"state": "Unlocked"}


@pytest.mark.parametrize(
    ("exportable", "policy"), [(True, f"[base64({OWNER})]"), (f"[{MAYBE}]", "e30"), (True, "e30")]
)
def test_a_placeholder_does_not_decide_who_can_release_a_key(cloud, exportable, policy):
    properties = {"attributes": {"exportable": exportable, "exp": 1}, "release_policy": {"data": policy}}
    done = cloud.deploy(template(resource("Microsoft.KeyVault/vaults/keys", "kv1/k", properties=properties)))
    if (exportable, policy) != (True, "e30"):
        assert ORIGIN in warnings(done, "AccessNotGranted")
        properties = {"attributes": {"exportable": False, "exp": 1}}
    assert cloud.pool.bodies["k"]["properties"] == properties
