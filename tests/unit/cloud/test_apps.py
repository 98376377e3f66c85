"""The identities and settings that ``mhsm run --app`` gives to a program."""

from __future__ import annotations

import json

import pytest

from hsm_pool.client.cloud_errors import CloudError
from hsm_pool.cloud.programs import app_settings
from tests.unit.cloud.managed_identities import APP, BOTH, HERE, ONE, TWO, Tenant
from tests.unit.cloud.resource_manager import ADMIN, GROUP

WORKER = f"{GROUP}/providers/Microsoft.App/containerApps/worker"
REFERENCE = "@Microsoft.KeyVault(VaultName=kv1;SecretName=db)"
ROUTING = {"SSL_CERT_FILE": "pool", "AZURE_KEYVAULT_URL": "pool"}


@pytest.fixture
def cloud(tmp_path):
    return Tenant(tmp_path)


def put(cloud, path, properties, **fields):
    cloud.call("PUT", path, {**HERE, "properties": properties, **fields}).result()


def environment(cloud, name, **inherited):
    """Return the variables and warnings. A secret's value is the resource id of its reader."""

    def reader_for(identity):
        def read(_host, path):
            if path.endswith("denied"):
                raise CloudError("no role", 403)
            return identity

        return read

    sent, warnings = json.dumps(cloud.endpoint.app_credentials(name)["app"]), []
    settings = app_settings.AppSettings(**json.loads(sent))
    return app_settings.apply(settings, ROUTING | inherited, ROUTING, reader_for, warnings.append), warnings


def test_an_app_with_only_a_user_assigned_identity_must_name_it(cloud):
    cloud.write(APP, "UserAssigned", {ONE: {}})
    for issued in (cloud.endpoint.credentials("App"), cloud.endpoint.app_credentials(APP)):
        secret = issued["client_secret"]
        assert issued["client_id"] == issued["reference_identity"] == ""
        assert cloud.token_for(secret, client_id=cloud.one["clientId"]) == cloud.one["principalId"]
        for query in ({}, {"client_id": ADMIN}, {"mi_res_id": TWO}, {"client_id": ADMIN, "mi_res_id": ONE}):
            assert cloud.token_for(secret, **query) == 400
    assert cloud.token_for(secret[:-1], mi_res_id=ONE) == 401
    assert cloud.principals.by_secret(secret) is None
    system = cloud.write(APP, "SystemAssigned").value["identity"]["principalId"]
    assert (cloud.token_for(secret), cloud.token_for(secret, mi_res_id=ONE)) == (system, 400)
    cloud.call("DELETE", APP)
    assert cloud.token_for(secret) == 401


def test_identity_takes_only_the_client_id_from_the_settings(cloud):
    cloud.write(APP, "UserAssigned", {ONE: {}})
    put(cloud, f"{APP}/config/appsettings", {"AZURE_CLIENT_ID": cloud.one["clientId"], "A": "b"})
    issued = cloud.endpoint.credentials("app")
    assert (issued["client_id"], issued["app"]["values"]) == (cloud.one["clientId"], {})


def test_a_name_must_select_one_app(cloud):
    for path in (APP, WORKER.replace("worker", "app"), APP.replace("/app", "/one")):
        put(cloud, path, {})
    assert cloud.endpoint.app_credentials("app")["problem"].startswith("2 apps are named app")
    assert cloud.endpoint.credentials("one")["client_id"] == cloud.one["clientId"]
    for name in ("two", TWO, "one/missing", "/"):
        assert "is not a web" in cloud.endpoint.app_credentials(name)["problem"]


LISTS = {
    "appSettings": [{"name": "A.B", "value": REFERENCE}, {"name": "PORT", "value": 80}],
    "connectionStrings": [{"name": "db", "connectionString": REFERENCE, "type": "SQLAzure"}],
}
OBJECTS = {
    "/config/appsettings": {"A.B": REFERENCE, "PORT": "80"},
    "/config/connectionstrings": {"db": {"value": REFERENCE, "type": 2}},
}


@pytest.mark.parametrize("writes", [{"": {"siteConfig": LISTS}}, {"/config/web": LISTS}, OBJECTS])
@pytest.mark.parametrize(("path", "name"), [(APP, "app"), (f"{APP}/slots/test", "app/test")])
def test_each_way_to_write_settings_gives_the_same_variables(cloud, writes, path, name):
    for target in (APP, path):
        put(cloud, target, {"siteConfig": {"appSettings": [{"name": "OLD", "value": "x"}]}}, kind="app,linux")
    for child, properties in writes.items():
        put(cloud, path + child, properties, kind="app,linux")
    platform = {"WEBSITE_SITE_NAME": "app", "WEBSITE_HOSTNAME": f"{name.replace('/', '-')}.azurewebsites.net"}
    expected = {"A_B": path, "SQLAZURECONNSTR_db": path, "PORT": "80"}
    assert environment(cloud, name, PORT="1") == (ROUTING | platform | expected, [])


def test_a_setting_that_cannot_be_used_is_named(cloud):
    reserved = ("PATH", "LD_PRELOAD", "Https_Proxy", "SSL_CERT_FILE", "MSI_ENDPOINT", "PATH=x", "PYTHONPATH")
    unusable = dict.fromkeys(reserved, "text") | {"LD_AUDIT": REFERENCE}
    unusable |= {"NUL": "a\0", "LONG": "x" * 200_000, "MASKED": "***"}
    put(cloud, APP, {})
    before, _ = environment(cloud, "app", PATH="/bin")
    put(cloud, f"{APP}/config/appsettings", unusable | {"AZURE_KEYVAULT_URL": "own"})
    variables, warnings = environment(cloud, "app", PATH="/bin")
    assert variables == before | {"AZURE_KEYVAULT_URL": "own"}
    assert len(warnings) == len(unusable)
    assert all(name in "".join(warnings) for name in unusable)


def test_each_secret_of_a_container_app_has_its_own_reader(cloud):
    readers = {"system": "System", "user": ONE.lower(), "denied": ONE, "unassigned": TWO}
    secrets = [
        {"name": name, "keyVaultUrl": f"https://kv1.vault.azure.net/secrets/{name}", "identity": identity}
        for name, identity in readers.items()
    ]
    entries = [{"name": name, "secretRef": name} for name in (*readers, "plain", "missing")]
    containers = [
        {"name": "main", "env": entries},
        {"name": "side", "env": [{"name": "A", "value": REFERENCE}]},
    ]
    properties = {
        "configuration": {"secrets": [*secrets, {"name": "plain", "value": "text"}]},
        "template": {"containers": containers},
    }
    put(cloud, WORKER, properties, identity={"type": BOTH, "userAssignedIdentities": {ONE: {}}})
    common = ROUTING | {"CONTAINER_APP_NAME": "worker"}
    variables, warnings = environment(cloud, "worker", denied="inherited", missing="inherited")
    assert variables == common | {"system": WORKER, "user": ONE, "plain": "text"}
    assert [warning.split()[0] for warning in warnings] == ["using", "unassigned", "missing", "denied"]
    warning = "A is not resolved: a container app must use keyVaultUrl"
    assert environment(cloud, "worker/side") == (common | {"A": REFERENCE}, [warning])


@pytest.mark.parametrize("value", [None, 1, "text", [None, 1, {"env": [[]], "name": {}}], {"a": 1}])
def test_fields_of_another_type_are_tolerated(cloud, value):
    put(cloud, WORKER, {"configuration": {"secrets": value}, "template": {"containers": value}})
    assert environment(cloud, "worker")[0] == ROUTING | {"CONTAINER_APP_NAME": "worker"}


def test_an_app_that_azure_would_reject_runs_with_a_warning(cloud):
    put(cloud, APP, {"reserved": True, "siteConfig": {"appSettings": [{"name": "A:B", "value": "c"}]}})
    variables, warnings = environment(cloud, "app")
    assert variables["A:B"] == "c"
    assert warnings == ["Azure would reject this app: the setting name 'A:B' is not allowed on Linux"]
    containers = [{"env": [{"name": "A", "secretRef": "db"}]}]
    put(
        cloud,
        WORKER,
        {"configuration": {"secrets": [{"name": "db"}]}, "template": {"containers": containers}},
    )
    warning = "Azure would reject this app: the secret 'db' has neither a value nor a keyVaultUrl"
    assert environment(cloud, "worker")[1] == [warning]
