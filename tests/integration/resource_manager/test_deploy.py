"""``mhsm deploy``, templates in seeds and app settings, with a real pool on a machine with only loopback."""

from __future__ import annotations

import json
import os
import sys

import pytest

from tests.support.running_pool import ROOT
from tests.support.unprivileged_machine import MHSM, TOKEN, Machine, unprivileged_machine
from tests.unit.cloud import deployments

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.needs("bicep")]

PASSWORD = "correct-horse-battery"
CUSTOM_ROLE = "0c5fb1a4-52f1-4a63-9d1e-3f2a7c6b8e10"
SEED = f"""
deployments:
  - template: infra/main.bicep
    resource_group: shop
    parameters: {{databasePassword: {PASSWORD}}}
  - infra/extras.bicep
vaults:
  closed: {{secrets: {{added: {{value: from-the-seed, expires: 2090-01-31, tags: {{a: "[b]"}}}}}}}}
  opened: {{secrets: {{added: from-the-seed}}}}
"""
EXTRAS = f"""
resource vault 'Microsoft.KeyVault/vaults@2023-07-01' = {{
  name: 'closed'
  location: resourceGroup().location
  properties: {{
    tenantId: tenant().tenantId
    sku: {{ family: 'A', name: 'standard' }}
    publicNetworkAccess: 'Disabled'
    accessPolicies: [
      {{
        tenantId: tenant().tenantId
        objectId: app.properties.principalId
        permissions: {{ secrets: ['get'] }}
      }}
    ]
  }}
}}
resource opened 'Microsoft.KeyVault/vaults@2023-07-01' = {{
  name: 'opened'
  location: resourceGroup().location
  properties: {{ tenantId: tenant().tenantId, sku: {{ family: 'A', name: 'standard' }}, accessPolicies: [] }}
}}
resource app 'Microsoft.ManagedIdentity/userAssignedIdentities@2023-01-31' = {{
  name: 'worker'
  location: resourceGroup().location
}}
resource endpoint 'Microsoft.Network/privateEndpoints@2023-11-01' = {{
  name: 'closed'
  location: resourceGroup().location
  properties: {{
    subnet: {{ id: resourceId('Microsoft.Network/virtualNetworks/subnets', 'net', 'one') }}
    privateLinkServiceConnections: [
      {{ name: 'one', properties: {{ privateLinkServiceId: vault.id, groupIds: ['vault'] }} }}
    ]
  }}
}}
resource unassigned 'Microsoft.Authorization/roleDefinitions@2022-04-01' = {{
  name: '{CUSTOM_ROLE}'
  properties: {{
    roleName: 'Vault lister'
    assignableScopes: [resourceGroup().id]
    permissions: [{{ actions: ['Microsoft.KeyVault/vaults/read'] }}]
  }}
}}
"""
REQUEST = """
host=https://management.azure.com
curl -sS -o /dev/null -w '%{http_code}' -X "$0" -H "Authorization: Bearer $(token $host)" \
    "$host/subscriptions/$AZURE_SUBSCRIPTION_ID/resourceGroups/$1?api-version=2023-07-01"
"""
CLOSED = "@Microsoft.KeyVault(VaultName=closed;SecretName=added)"
KIOSK = f"""
@secure()
param password string
param word string
param owner string
resource worker 'Microsoft.ManagedIdentity/userAssignedIdentities@2023-01-31' existing = {{ name: 'worker' }}
resource vault 'Microsoft.KeyVault/vaults@2023-07-01' = {{
  name: 'kiosk'
  location: resourceGroup().location
  properties: {{
    tenantId: tenant().tenantId
    sku: {{ family: 'A', name: 'standard' }}
    accessPolicies: [{{ tenantId: tenant().tenantId, objectId: owner, permissions: {{ secrets: ['get'] }} }}]
  }}
  resource secret 'secrets' = {{ name: 'password', properties: {{ value: password }} }}
}}
resource site 'Microsoft.Web/sites@2023-12-01' = {{
  name: 'kiosk'
  location: resourceGroup().location
  identity: {{ type: 'UserAssigned', userAssignedIdentities: {{ '${{worker.id}}': {{}} }} }}
  properties: {{ keyVaultReferenceIdentity: worker.id }}
  resource settings 'config' = {{
    name: 'appsettings'
    properties: {{ SETTING: '{CLOSED}', PASSWORD: password, WORD: word, ID: worker.properties.clientId }}
  }}
}}
output KIOSK_VAULT string = vault.name
"""
KIOSK_PARAMETERS = {
    "password": {"value": "$(secretOrRandomPassword ${KIOSK_VAULT} password)"},
    "word": {"value": "${KIOSK_WORD=tea}"},
    "owner": {"value": "${AZURE_PRINCIPAL_ID}"},
}
KIOSK_PROGRAM = """
import os
from azure.core.exceptions import ClientAuthenticationError
from azure.identity import DefaultAzureCredential
from azure.keyvault.secrets import SecretClient

print(os.environ["SETTING"])
for options in ({}, {"managed_identity_client_id": os.environ["ID"]}):
    client = SecretClient("https://closed.vault.azure.net", DefaultAzureCredential(**options))
    try:
        print(client.get_secret("added").value)
    except ClientAuthenticationError:
        print("no-token")
"""


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    home = tmp_path_factory.mktemp("deploy")
    (home / "infra").mkdir()
    (home / "infra/main.bicep").write_bytes((ROOT / "examples/bicep/main.bicep").read_bytes())
    (home / "infra/extras.bicep").write_text(EXTRAS)
    (home / "seed.yaml").write_text(SEED)
    with unprivileged_machine() as enter:
        machine = Machine(enter, home)
        machine.variables["PATH"] = f"{ROOT}/.programs/bicep/bin{os.pathsep}{machine.variables['PATH']}"
        machine.home = home
        try:
            machine.run(*MHSM, "up", "--activate", "--testing", "--seed-file", home / "seed.yaml")
            yield machine
        finally:
            machine.run(*MHSM, "down")


@pytest.fixture(autouse=True)
def _reset(machine):
    yield
    machine.run(*MHSM, "reset", "--yes")


def setting(machine, reference, *options):
    command = (*MHSM, "run", *options, "printenv", "SETTING")
    ended = machine.run("env", f"SETTING={reference}", *command)
    return ended.stdout.strip(), ended.stderr


def status(machine, method, path):
    return int(machine.run(*MHSM, "run", "sh", "-c", TOKEN + REQUEST, method, path).stdout)


def apply(machine):
    return json.loads(machine.run(*MHSM, "apply", "--json", machine.home / "seed.yaml").stdout)


def test_app_settings_use_the_rights_and_network_of_the_run(machine):
    assert setting(machine, CLOSED, "--identity", "worker", "--network", "private") == ("from-the-seed", "")
    value, warning = setting(machine, CLOSED, "--identity", "worker")
    assert value == CLOSED
    assert warning.startswith("mhsm: SETTING keeps its Key Vault reference: ForbiddenByFirewall")
    value, warning = setting(machine, CLOSED, "--identity", "shop-web", "--network", "private")
    assert (value, "ForbiddenByRbac" in warning) == (CLOSED, True)
    assert setting(machine, CLOSED, "--network", "private") == (CLOSED, "")


def test_a_reset_restores_what_the_templates_created(machine):
    applied = apply(machine)
    assert not applied["changed"]
    role = f"default/providers/Microsoft.Authorization/roleDefinitions/{CUSTOM_ROLE}"
    assert status(machine, "DELETE", role) == 200
    assert status(machine, "DELETE", "shop") in {200, 202}
    machine.run(*MHSM, "reset", "--yes")
    assert status(machine, "GET", role) == 200
    assert machine.run(*MHSM, "secret", "get", "added", "--vault", "opened").stdout.strip() == "from-the-seed"
    reference = applied["outputs"]["main"]["databaseSetting"]
    assert setting(machine, reference, "--identity", "shop-web") == (PASSWORD, "")


def test_a_seed_repairs_a_changed_resource(machine):
    assert status(machine, "DELETE", "default/providers/Microsoft.Network/privateEndpoints/closed") < 300
    changes = [
        (one["name"], one["action"]) for one in apply(machine)["changes"] if one["kind"] == "deployment"
    ]
    assert changes == [("main", "unchanged"), ("extras", "updated"), ("seed-closed", "updated")]
    assert setting(machine, CLOSED, "--identity", "worker", "--network", "private") == ("from-the-seed", "")


def test_deploy_prints_outputs_and_is_undone_by_a_reset(machine):
    file = machine.home / "subscription.json"
    group = {"type": "Microsoft.Resources/resourceGroups", "apiVersion": "2023-07-01", "name": "made"}
    template = {
        "$schema": "https://schema.management.azure.com/schemas/2018-05-01/subscriptionDeploymentTemplate.json#",
        "contentVersion": "1.0.0.0",
        "parameters": {"key": {"type": "securestring"}, "count": {"type": "int"}},
        "resources": [group | {"location": "[deployment().location]"}],
        "outputs": {
            "next": {"type": "array", "value": ["[add(parameters('count'), 1)]"]},
            "key": {"type": "securestring", "value": "[parameters('key')]"},
        },
    }
    file.write_text(json.dumps(template))
    deploy = (*MHSM, "deploy", file, "-p", "count=1", "-p", "key=@-")
    ended = machine.run(*deploy, input=PASSWORD)
    assert ended.stdout == "next: [2]\nkey: (secure)\n"
    assert "succeeded" in ended.stderr
    denied = machine.run(*deploy, "--as", "stranger", "--json", input=PASSWORD, code=1)
    assert json.loads(denied.stderr)["error"]["reason"] == "AuthorizationFailed"

    parameters = machine.home / "infra/test.bicepparam"
    parameters.write_text("using 'main.bicep'\nparam databasePassword = 'other'\n")
    deployed = json.loads(machine.run(*MHSM, "deploy", parameters, "-g", "test", "--json").stdout)
    assert deployed["outputs"]["databaseSetting"]["value"].startswith("@Microsoft.KeyVault(")
    site = "test/providers/Microsoft.Web/sites/shop-web"
    assert status(machine, "GET", site) == 200
    machine.run(*MHSM, "reset", "--yes")
    assert status(machine, "GET", site) == 404


@pytest.fixture(scope="module")
def kiosk(machine):
    file = machine.home / "kiosk.bicep"
    file.write_text(KIOSK)
    machine.run("bicep", "build", "--no-restore", file)
    file.with_suffix(".parameters.json").write_text(json.dumps({"parameters": KIOSK_PARAMETERS}))
    return file.with_suffix(".json")


def test_azd_parameters_keep_their_password_between_deployments(machine, kiosk):
    def settings():
        return machine.run(*MHSM, "run", "--app", "kiosk", "printenv", "WORD", "PASSWORD").stdout.split()

    machine.run(*MHSM, "deploy", kiosk, "--azd")
    word, password = settings()
    assert (word, len(password)) == ("tea", 15)
    seed = machine.home / "kiosk.yaml"
    seed.write_text(
        "deployments: [{template: kiosk.json, parameters_file: kiosk.parameters.json, azd: true}]"
    )
    for word, changed in (("milk", True), ("milk", False), ("cocoa", True)):
        applied = machine.run(
            "env", f"KIOSK_WORD={word}", *MHSM, "apply", "--json", "--baseline", "keep", seed
        )
        assert json.loads(applied.stdout)["changed"] == changed
    assert settings() == ["cocoa", password]
    literal = machine.run(
        *MHSM,
        "deploy",
        kiosk,
        "-p",
        kiosk.with_suffix(".parameters.json"),
        "-p",
        f"owner={CUSTOM_ROLE}",
        "-p",
        "password=x",
        "-n",
        "literal",
    )
    assert "placeholders in word are deployed literally unless you use --azd" in literal.stderr
    assert settings() == ["${KIOSK_WORD=tea}", "x"]


@pytest.mark.parametrize("options", [(), ("--isolate",)])
def test_a_program_runs_with_the_settings_and_identities_of_its_app(machine, kiosk, options):
    assert "the app is not in a virtual network" in machine.run(*MHSM, "deploy", kiosk, "--azd").stderr
    run = (*MHSM, "run", "--app", "kiosk", *options)
    ended = machine.run(*run, "--network", "private", sys.executable, "-c", KIOSK_PROGRAM)
    assert ended.stdout.split() == ["from-the-seed", "no-token", "from-the-seed"]
    assert machine.run(*run, "printenv", "SETTING").stdout.strip() == CLOSED
    assert setting(machine, CLOSED, "--identity", "kiosk", "--network", "private") == ("from-the-seed", "")


def test_a_seed_warns_only_about_the_secrets_that_it_does_not_supply(machine):
    owner = "[reference('stall', '2023-12-01', 'Full').identity.principalId]"
    policy = {"tenantId": "[tenant().tenantId]", "objectId": owner, "permissions": {"secrets": ["get"]}}
    settings = [
        {"name": name, "value": f"@Microsoft.KeyVault(VaultName=opened;SecretName={name})"}
        for name in ("Supplied", "Absent")
    ]
    source = deployments.template(
        deployments.site(
            "stall", {"siteConfig": {"appSettings": settings}}, identity={"type": "SystemAssigned"}
        ),
        deployments.resource(
            "Microsoft.KeyVault/vaults/accessPolicies", "opened/add", properties={"accessPolicies": [policy]}
        ),
    )
    (machine.home / "stall.json").write_text(json.dumps(source))
    seed = machine.home / "stall.yaml"
    seed.write_text("deployments: [stall.json]\nvaults: {opened: {secrets: {supplied: text}}}")
    warnings = machine.run(*MHSM, "apply", "--baseline", "keep", seed).stderr
    assert "Absent cannot be read: the secret does not exist" in warnings
    assert "Supplied" not in warnings


STORE_PLACEHOLDERS = """
send() {
    curl -sSf -X "$1" -H "Authorization: Bearer $(token "$2")" \\
        -H 'Content-Type: application/json' "$3" -d "$4"
}
send PUT https://vault.azure.net 'https://opened.vault.azure.net/secrets/bus?api-version=7.5' \\
    '{"value": "User=hunter2;Key=NotSimulated"}'
graph=https://graph.microsoft.com
id=$(send POST $graph $graph/v1.0/applications '{"displayName": "job"}' | sed -E 's/.*"id": "([^"]*)".*/\\1/')
send POST $graph "$graph/v1.0/applications/$id/federatedIdentityCredentials" \\
    '{"name": "aks", "issuer": "https://aks/ffffffff-0000-1/", "subject": "s", "audiences": ["a"]}'
"""


def test_a_run_names_the_secrets_and_grants_that_got_a_placeholder(machine):
    printed = machine.run(*MHSM, "run", "sh", "-ec", TOKEN + STORE_PLACEHOLDERS).stderr
    assert "opened: stored a placeholder in secret bus" in printed
    assert "used a placeholder in issuer of a federated credential" in printed
    assert "hunter2" not in printed
