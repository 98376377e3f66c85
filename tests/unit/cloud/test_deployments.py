"""The life cycle of deployments: order, failures, rights, secrets, previews and interruptions."""

from __future__ import annotations

import contextvars
import json
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from hsm_pool import limits
from hsm_pool.cloud.messages import Request, Response
from hsm_pool.cloud.resource_manager.deployments.routes import carries_template
from hsm_pool.cloud.tenant.principals import Caller
from tests.support.running_pool import until
from tests.unit.cloud.deployments import (
    DEPLOYMENTS,
    SECRET,
    SITES,
    WAIT_SECONDS,
    D,
    Deployer,
    join_deployments,
    module,
    outputs,
    request,
    resource,
    secret,
    site,
    template,
    values,
)
from tests.unit.cloud.resource_manager import ADMIN, APPLICATION, GROUP, VAULT_ID, S

SECURE = {"password": {"type": "securestring"}}
PASSWORD = "[parameters('password')]"
MANY = secret("x", copy={"name": "many", "count": 20}) | {"name": "[format('kv1/s{0}', copyIndex())]"}
REFERENCE = {"reference": {"keyVault": {"id": VAULT_ID}, "secretName": "db"}}


@pytest.fixture
def cloud(tmp_path):
    cloud = Deployer(tmp_path)
    yield cloud
    cloud.pool.open.set()
    join_deployments()
    cloud.documents.close()


def failure(status, code, message="", **headers):
    return Response(status, {"error": {"code": code, "message": message}}, headers)


def start_blocked(cloud, source=None, **options):
    """Start a deployment, and return when all its workers wait for the pool."""
    cloud.pool.open.clear()
    response = cloud.start(source or template(MANY), **options)
    until(lambda: len(cloud.pool.arrived) >= limits.DEPLOYMENT_REQUESTS_MAX, WAIT_SECONDS, "writes")
    return response


def test_a_deployment_is_accepted_polled_listed_and_deleted(cloud):
    started = start_blocked(cloud, template(MANY, site("app"), outputs=outputs(name="[deployment().name]")))
    assert started.value["properties"]["provisioningState"] == "Accepted"
    status = started.headers["Azure-AsyncOperation"].removeprefix("https://management.azure.com")
    polled = cloud.call("GET", status)
    assert (polled.value, polled.headers["Retry-After"]) == ({"status": "Running"}, "1")
    assert cloud.code("PUT", D, request(template())) == cloud.code("DELETE", D) == "DeploymentActive"
    assert len(cloud.pool.arrived) == limits.DEPLOYMENT_REQUESTS_MAX

    cloud.pool.open.set()
    done = cloud.wait()
    assert done["outputs"] == {"name": {"type": "String", "value": "main"}}
    assert len(done["outputResources"]) == 21
    assert cloud.call("GET", status).value == {"status": "Succeeded"}
    assert cloud.call("HEAD", D).status == 204
    assert cloud.names(f"{GROUP}/{DEPLOYMENTS}") == ["main"]
    assert cloud.names(f"{S}/{DEPLOYMENTS}") == []
    assert cloud.names(f"{GROUP}/resources") == ["app"]
    operations = cloud.call("GET", f"{GROUP}/deployments/main/operations").value["value"]
    assert [one["properties"]["provisioningState"] for one in operations] == ["Succeeded"] * 21
    assert cloud.call("GET", operations[0]["id"]).value == operations[0]

    assert cloud.call("DELETE", D).is_success
    assert cloud.code("GET", D) == "DeploymentNotFound"
    assert cloud.names(SITES) == ["app"]


def test_az_sends_a_body_that_is_not_json(cloud):
    body = b'{"properties": {"mode": "Incremental", template:{ // note\n "resources": [], }}}'
    sent = Request("POST", f"{D}/validate?api-version=2025-04-01", {}, body)
    assert cloud.manager.handle(sent, Caller(ADMIN, is_owner=True)).status == 200


def test_only_deployments_may_have_a_large_body():
    assert carries_template(f"{D}/validate?api-version=1") and carries_template(f"{S}/{DEPLOYMENTS}/a")
    assert not carries_template(f"{SITES}/app") and not carries_template(f"{SITES}/app?x={D}")


@pytest.mark.parametrize(("created", "has_hint"), [("LATE", True), ("other", False)])
def test_a_module_that_runs_before_its_group_is_created_suggests_a_dependency(cloud, created, has_hint):
    group = resource("Microsoft.Resources/resourceGroups", created, location="westeurope")
    source = template(
        module("early", template(site("app")), resourceGroup="late"),
        module("group", template(group), location="westeurope", dependsOn=["early"]),
    )
    [cause] = cloud.deploy(source, path=f"{S}/{DEPLOYMENTS}/main")["error"]["details"]
    assert (cause["code"], "dependsOn" in cause["message"]) == ("ResourceGroupNotFound", has_hint)


def test_validation_lists_the_resources_and_writes_nothing(cloud):
    source = template(site("a"), site("b", condition=False), module("inner", template(site("c"))))
    found = cloud.call("POST", f"{D}/validate", request(source)).value["properties"]["validatedResources"]
    assert [one["id"].rpartition("/")[2] for one in found] == ["a", "inner", "c"]
    assert cloud.documents.is_empty()
    missing = f"{S}/resourceGroups/missing/{DEPLOYMENTS}/main"
    assert cloud.code("POST", f"{missing}/validate", request(source)) == "ResourceGroupNotFound"


@pytest.mark.parametrize(
    ("properties", "named"),
    [
        ({"mode": "Complete"}, "Complete mode"),
        ({"templateLink": {"uri": "https://example.com/t.json"}}, "templateLink"),
        ({"parametersLink": {"uri": "https://example.com/p.json"}}, "parametersLink"),
        ({"onErrorDeployment": {"type": "LastSuccessful"}}, "onErrorDeployment"),
    ],
)
def test_unsupported_options_are_rejected_by_name(cloud, properties, named):
    assert named in cloud.rejection(template(), **properties)
    nested = module("inner", template())
    nested["properties"] |= properties
    assert named in cloud.rejection(template(site("first"), nested))


def test_a_failure_names_the_resource_and_stops_only_its_dependents(cloud):
    cloud.pool.responses["bad"] = [failure(409, "Conflict", "It is soft-deleted.")]
    inner = template(secret("bad"), site("after", dependsOn=["bad"]), site("other"))
    error = cloud.deploy(template(module("inner", inner), site("last", dependsOn=["inner"])))["error"]
    (nested,) = error["details"]
    (cause,) = nested["details"]
    assert (error["code"], nested["code"], cause["code"]) == (
        "DeploymentFailed",
        "DeploymentFailed",
        "Conflict",
    )
    assert cause["target"].endswith("/vaults/kv1/secrets/bad")
    assert "'kv1/bad': It is soft-deleted." in cause["message"]
    assert cloud.names(SITES) == ["other"]
    operations = cloud.call("GET", f"{GROUP}/{DEPLOYMENTS}/inner/operations").value["value"]
    (failed,) = [one["properties"] for one in operations if "statusMessage" in one["properties"]]
    assert (failed["statusCode"], failed["statusMessage"]["error"]) == ("Conflict", cause)


def test_a_throttled_write_is_retried_a_limited_number_of_times(cloud):
    throttled = failure(429, "Throttled", **{"Retry-After": "0"})
    cloud.pool.responses["a"] = [throttled] * (limits.DEPLOYMENT_ATTEMPTS_MAX - 1)
    cloud.pool.responses["b"] = [throttled] * limits.DEPLOYMENT_ATTEMPTS_MAX
    (cause,) = cloud.deploy(template(secret("a"), secret("b")))["error"]["details"]
    assert (cause["code"], cause["target"][-2:]) == ("Throttled", "/b")


def test_a_serial_loop_finishes_each_batch_first(cloud):
    serial = MANY | {"copy": {"name": "many", "count": 6, "mode": "serial", "batchSize": 2}}
    cloud.pool.responses["s1"] = [failure(400, "BadRequest")]
    cloud.deploy(template(serial))
    assert sorted(cloud.pool.arrived) == ["s0", "s1"]


@pytest.mark.parametrize("strict_rules", [(), ("hsm-polling",)])
def test_a_deployment_waits_until_a_managed_hsm_is_provisioned(cloud, strict_rules):
    cloud.enforce(*strict_rules)
    properties = {"initialAdminObjectIds": [ADMIN]}
    hsm = resource("Microsoft.KeyVault/managedHSMs", "bank", location="westeurope", properties=properties)
    cloud.start(template(hsm, outputs=outputs(state="[reference('bank').provisioningState]")))
    until(lambda: cloud.store.read().hsms, WAIT_SECONDS, "the Managed HSM")
    assert cloud.properties(D)["provisioningState"] == "Running"
    cloud.reconcile()
    assert values(cloud.wait()) == {"state": "Succeeded"}


def test_a_subscription_deployment_creates_a_group_and_deploys_into_it(cloud):
    group = resource("Microsoft.Resources/resourceGroups", "new", location="northeurope")
    inner = template(site("app") | {"location": "[resourceGroup().location]"})
    needed = ["[subscriptionResourceId('Microsoft.Resources/resourceGroups', 'new')]"]
    source = template(
        module("inner", inner, resourceGroup="new", dependsOn=needed),
        group,
        outputs=outputs(location="[deployment().location]"),
    )
    path = f"{S}/{DEPLOYMENTS}/main"
    changes = cloud.call("POST", f"{path}/whatIf", request(source)).value["properties"]["changes"]
    assert [one["after"]["location"] for one in changes] == ["northeurope"] * 2
    assert values(cloud.deploy(source, path=path)) == {"location": "westeurope"}
    assert cloud.names(f"{S}/resourceGroups/new/resources") == ["app"]
    assert cloud.names(f"{S}/resourceGroups/new/{DEPLOYMENTS}") == ["inner"]


def test_a_deployment_has_only_its_callers_rights(cloud):
    cloud.call("PUT", f"{S}/resourceGroups/other", {"location": "westeurope"})
    for method, path in (("PUT", D), ("POST", f"{D}/validate"), ("POST", f"{D}/whatIf"), ("GET", D)):
        assert cloud.code(method, path, request(template()), APPLICATION) == "AuthorizationFailed"
    cloud.pool.grant(GROUP, "Microsoft.Resources/deployments/*", "Microsoft.Web/sites/write")
    source = template(
        site("allowed"),
        resource("Microsoft.Storage/storageAccounts", "denied"),
        module("elsewhere", template(), resourceGroup="other"),
        site("keys", {"key": "[listKeys('allowed', '2023-07-01')]"}),
    )
    details = cloud.deploy(source, caller=APPLICATION)["error"]["details"]
    assert [one["code"] for one in details] == ["AuthorizationFailed"] * 3
    assert cloud.names(f"{GROUP}/resources") == ["allowed"]


def test_scripts_and_recorded_types_are_reported(cloud):
    script = resource("Microsoft.Resources/deploymentScripts", "job", properties={"scriptContent": "exit 1"})
    account = resource("Microsoft.Batch/batchAccounts", "logs")
    key = secret("key", "[listKeys(resourceId('Microsoft.Batch/batchAccounts', 'logs'), '1').keys[0].value]")
    warnings = cloud.deploy(template(key, script, account))["diagnostics"]
    assert {(one["code"], one["target"].rpartition("/")[2]) for one in warnings} == {
        ("DeploymentScriptNotRun", "job"),
        ("ResourceOnlyRecorded", "logs"),
        ("PlaceholderKeys", "logs"),
        ("PlaceholderUsed", "key"),
    }
    assert cloud.pool.bodies["key"] == {"properties": {"value": "NotSimulated"}}


def test_a_template_reads_the_common_computed_properties_of_recorded_types(cloud):
    source = template(
        site("Shop"),
        site("own", {"DefaultHostName": "own.example"}),
        resource("Microsoft.Web/sites/slots", "Shop/next", dependsOn=["Shop"]),
        resource("Microsoft.Storage/storageAccounts", "logs"),
        resource("Microsoft.Insights/components", "traces"),
        outputs=outputs(
            host="[reference('Shop').defaultHostName]",
            own="[reference('own').defaultHostName]",
            slot="[reference(resourceId('Microsoft.Web/sites/slots', 'Shop', 'next')).defaultHostName]",
            blob="[reference('logs').primaryEndpoints.blob]",
            connection="[reference('traces').ConnectionString]",
        ),
    )
    found = values(cloud.deploy(source))
    connection = found.pop("connection")
    assert connection.startswith("InstrumentationKey=")
    assert found == {
        "host": "shop.azurewebsites.net",
        "own": "own.example",
        "slot": "shop-next.azurewebsites.net",
        "blob": "https://logs.blob.core.windows.net/",
    }
    existing = "[reference(resourceId('Microsoft.Insights/components', 'traces'), '1').ConnectionString]"
    assert values(cloud.deploy(template(outputs=outputs(again=existing)))) == {"again": connection}


def test_what_if_predicts_changes(cloud):
    cloud.deploy(template(site("same", {"a": 1}), site("changed", {"a": 1}), site("unknown", {"a": 1})))
    source = template(
        site("same", {"a": 1}) | {"location": "West Europe"},
        site("changed", {"a": 2, "b": [3]}),
        site("unknown", {"a": "[reference('same').a]"}),
        module("inner", template(site("new"))),
    )
    changes = cloud.call("POST", f"{D}/whatIf", request(source)).value["properties"]["changes"]
    assert [one["changeType"] for one in changes] == ["NoChange", "Modify", "Deploy", "Create"]
    assert changes[1]["delta"] == [
        {"path": "properties.a", "propertyChangeType": "Modify", "before": 1, "after": 2},
        {"path": "properties.b", "propertyChangeType": "Create", "before": None, "after": [3]},
    ]
    assert "new" not in cloud.names(SITES)


# -- secrets -----------------------------------------------------------------------------


@pytest.mark.parametrize("given", [{"value": SECRET}, REFERENCE], ids=["value", "reference"])
def test_secure_values_reach_the_vault_and_nothing_else(cloud, given):
    inner = template(
        parameters={"plain": {"type": "string"}},
        outputs=outputs("securestring", hidden="[concat('+', parameters('plain'))]"),
    )
    derived = f"[base64({PASSWORD[1:-1]})]"
    source = template(
        module("inner", inner, {"plain": PASSWORD}),
        secret("a", "[reference('inner').outputs.hidden.value]"),
        secret("b", "[listOutputsWithSecureValues('inner', '2025-04-01').hidden]"),
        site("app", {"settings": [{"value": PASSWORD}, derived]}, tags={"tag": PASSWORD}),
        secret("c", "[reference('app').settings[0].value]"),
        resource("Microsoft.Resources/resourceGroups", "tagged", location="local", tags={"tag": PASSWORD}),
        parameters=SECURE,
        outputs=outputs(plain=PASSWORD, derived=derived, read="[reference('app').settings[0].value]"),
    )
    parameters = {"password": given}
    body = request(source, parameters=parameters)
    seen = [cloud.call("POST", f"{D}/{action}", body).result() for action in ("validate", "whatIf")]
    seen.append(cloud.start(source, parameters=parameters).value)
    done = cloud.wait()
    assert values(done) == dict.fromkeys(("plain", "derived", "read"), "***")
    assert done["parameters"] == {"password": {"type": "SecureString"}}
    assert "SecureValueNotStored" in [one["code"] for one in done["diagnostics"]]
    written = [cloud.pool.bodies[name]["properties"]["value"] for name in "abc"]
    assert written == [f"+{SECRET}", f"+{SECRET}", SECRET]
    marks = cloud.documents.below("", "marks")  # no request returns them
    seen += [document for document in cloud.documents.below("") if document not in marks]
    seen.append(cloud.call("POST", f"{D}/whatIf", body).result())
    seen.append(cloud.call("GET", f"{S}/resourceGroups").value)
    assert SECRET not in json.dumps(seen) and "Y29ycmVjdC1Ib3Jz" not in json.dumps(seen)


def test_a_secure_value_that_a_resource_returns_stays_secure(cloud):
    cloud.pool.responses["a"] = [Response(200, {"properties": {"value": SECRET, "other": "text"}})]
    source = template(
        secret("a", PASSWORD), parameters=SECURE, outputs=outputs("object", read="[reference('kv1/a')]")
    )
    assert values(cloud.deploy(source, {"password": SECRET})) == {"read": {"value": "***", "other": "text"}}


def test_errors_do_not_quote_secure_values(cloud):
    cloud.pool.responses["a"] = [failure(400, "BadRequest", f"{SECRET} is not {SECRET.lower()}")]
    done = cloud.deploy(template(secret("a", PASSWORD), parameters=SECURE), {"password": SECRET})
    assert done["error"]["details"][0]["message"].endswith("*** is not ***")
    assert cloud.call("DELETE", D).is_success
    for fields in (
        {"dependsOn": [PASSWORD]},
        {"tags": f"[variables({PASSWORD[1:-1]})]"},
        {"tags": f"[reference({PASSWORD[1:-1]})]"},
    ):
        source = template(site("app", **fields), parameters=SECURE)
        assert SECRET not in cloud.rejection(source, {"password": SECRET})
    source = template(module("inner", template(), {PASSWORD: 1}), parameters=SECURE)
    assert "parameters.***" in cloud.rejection(source, {"password": SECRET})


def test_a_nested_deployment_reads_a_reference_after_its_dependencies(cloud):
    nested = module("inner", template(secret("copy", PASSWORD), parameters=SECURE), dependsOn=["db"])
    nested["properties"]["parameters"] = {"password": REFERENCE}
    assert cloud.deploy(template(nested, secret("db")))["provisioningState"] == "Succeeded"
    assert list(cloud.pool.bodies) == ["db", "deploymentSecret", "copy"]
    assert cloud.pool.bodies["copy"]["properties"]["value"] == SECRET


def test_an_unreadable_reference_fails_before_anything_is_deployed(cloud):
    cloud.pool.responses["deploymentSecret"] = failure(403, "Forbidden", "enabledForTemplateDeployment")
    code = "KeyVaultParameterReferenceSecretRetrieveFailed"
    message = cloud.rejection(template(parameters=SECURE), code=code, parameters={"password": REFERENCE})
    assert "parameters.password" in message and "enabledForTemplateDeployment" in message


# -- interruptions -----------------------------------------------------------------------


def test_a_canceled_deployment_starts_no_more_writes(cloud):
    start_blocked(cloud, template(module("inner", template(MANY))))
    assert cloud.call("POST", f"{D}/cancel").status == 204
    cloud.pool.open.set()
    assert cloud.wait()["provisioningState"] == "Canceled"
    assert cloud.properties(f"{GROUP}/{DEPLOYMENTS}/inner")["provisioningState"] == "Canceled"
    assert len(cloud.pool.arrived) == limits.DEPLOYMENT_REQUESTS_MAX
    assert cloud.code("POST", f"{D}/cancel") == "DeploymentCannotBeCancelled"


def test_a_reset_ends_a_deployment_and_frees_its_name(cloud):
    start_blocked(cloud, template(MANY, site("late", dependsOn=["many"])))
    cloud.documents.reset("first")
    assert cloud.code("GET", D) == "DeploymentNotFound"
    assert values(cloud.deploy(template(outputs=outputs(run="second")))) == {"run": "second"}
    cloud.pool.open.set()
    join_deployments()
    assert len(cloud.pool.arrived) == limits.DEPLOYMENT_REQUESTS_MAX
    assert values(cloud.properties(D)) == {"run": "second"}


def test_a_write_that_a_reset_overtakes_stores_nothing(cloud, monkeypatch):
    dispatch = cloud.manager.dispatch

    def reset_first(call):
        if call.id.name == "late":
            contextvars.Context().run(cloud.documents.reset, "first")  # as another request would
        return dispatch(call)

    monkeypatch.setattr(cloud.manager, "dispatch", reset_first)
    cloud.start(template(site("late")))
    join_deployments()
    assert cloud.documents.is_empty()


@pytest.mark.parametrize("path", [D, f"{S}/{DEPLOYMENTS}/main"], ids=["group", "subscription"])
def test_deleting_a_group_first_stops_its_deployments(cloud, path):
    start_blocked(cloud, template(MANY | {"resourceGroup": "Bank"}), path=path)
    with ThreadPoolExecutor(1) as threads:
        deletion = threads.submit(cloud.call, "DELETE", GROUP)
        placed = {"location": "westeurope"}
        until(
            lambda: cloud.code("PUT", GROUP, placed) == "ResourceGroupBeingDeleted", WAIT_SECONDS, "deletion"
        )
        assert not deletion.done()
        cloud.pool.open.set()
        assert deletion.result().is_success
    join_deployments()
    assert len(cloud.pool.arrived) == limits.DEPLOYMENT_REQUESTS_MAX
    assert cloud.documents.below("/subscription/resourcegroups") == []


def test_an_interrupted_deployment_reads_as_failed_and_can_be_repeated(cloud, tmp_path_factory, tmp_path):
    start_blocked(cloud)
    restarted = Deployer(shutil.copytree(tmp_path, tmp_path_factory.mktemp("restart"), dirs_exist_ok=True))
    found = restarted.properties(D)
    assert (found["provisioningState"], found["error"]["code"]) == ("Failed", "DeploymentInterrupted")
    cloud.pool.open.set()  # deploy waits for the threads of all deployments
    assert restarted.deploy(template(MANY))["provisioningState"] == "Succeeded"
    restarted.documents.close()


def test_a_deployment_that_takes_too_long_is_stopped(cloud, monkeypatch):
    monkeypatch.setattr(limits, "DEPLOYMENT_SECONDS_MAX", -1)
    assert cloud.code("PUT", D, request(template())) == "DeploymentCanceled"


def test_finished_deployments_make_room_in_a_full_store(cloud, monkeypatch):
    history = f"{GROUP}/{DEPLOYMENTS}"
    start_blocked(cloud)
    for name in ("b", "a"):
        cloud.documents.put(f"{history}/{name}".lower(), "Microsoft.Resources/deployments", {})
    count = sum(len(cloud.documents.keys_by_age("", kind)) for kind in cloud.documents.kinds())
    monkeypatch.setattr(limits, "CLOUD_DOCUMENTS_MAX", count)
    assert cloud.call("PUT", f"{SITES}/one", {"location": "westeurope"}).result()
    assert [cloud.documents.get(f"{history}/{name}".lower()) for name in ("b", "a")] == [None, {}]
    assert cloud.call("PUT", f"{SITES}/two", {"location": "westeurope"}).result()
    assert cloud.code("PUT", f"{SITES}/three", {"location": "westeurope"}) == "QuotaExceeded"
    assert cloud.code("GET", D) == 200  # it is the oldest, but is still running


def test_the_running_and_stored_deployments_are_limited(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "DEPLOYMENTS_RUNNING_MAX", 1)
    monkeypatch.setattr(limits, "DEPLOYMENT_HISTORY_MAX", 2)
    cloud = Deployer(tmp_path)
    cloud.rejection(template(site("")))
    start_blocked(cloud)
    assert cloud.code("POST", f"{D}2/validate", request(template())) == "TooManyRequests"
    cloud.pool.open.set()
    cloud.wait()
    for name in ("b", "a"):
        cloud.deploy(template(), path=f"{GROUP}/{DEPLOYMENTS}/{name}")
    assert cloud.names(f"{GROUP}/{DEPLOYMENTS}") == ["a", "b"]
    cloud.documents.close()
