"""The landing-zone switch of pytest and ``mhsm run``, and policy assignments in seeds."""

import json
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]

SEED = """
deployments: [{template: closed.json, resource_group: shop}]
vaults:
  kv1: {secrets: {untyped: x}}
  closed: {secrets: {untyped: x}}
keys: {permanent: EC}
policy_assignments:
  expiry:
    definition: Key Vault keys should have an expiration date
    parameters: {effect: Deny}
    scope: /vaults/kv1
  firewall:
    definitions: [{definition: 55615ac9-af46-4a59-874e-391cc3dfb490, parameters: {effect: Deny}}]
    scope: /resourceGroups/shop
"""
SUITE = """
import json
import pytest
from hsm_pool import seed
from hsm_pool.client import tokens
from hsm_pool.cloud.messages import Request
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.client import CloudClient
from hsm_pool.client.cloud_errors import CloudError
from hsm_pool.errors import DisallowedByPolicy

def assert_denied(pool, vault="kv1"):
    with pool.client() as client, pytest.raises(DisallowedByPolicy, match="Enforce-GR-KeyVault"):
        client.set_secret(f"vaults/{vault}/secrets/new", "x")

def test_seeding_again_changes_nothing(managed_hsm):
    assert not seed.apply(managed_hsm, "seed.yaml").changed
    with managed_hsm.client() as client, pytest.raises(DisallowedByPolicy, match="'expiry'"):
        client.create_key("new", key_type=2, curve=1, vault="kv1")

def test_only_the_seed_is_exempt(managed_hsm, key_vault):
    content = {"vaults": {key_vault.name: {"secrets": {"untyped": "x"}, "keys": {"allowed": "EC"}}}}
    applied = seed.apply(managed_hsm, content, baseline="keep")
    assert [change.action for change in applied.changes] == ["unchanged", "created", "created"]
    assert "content type" in applied.warnings[0]
    assert_denied(managed_hsm, key_vault.name)

def test_templates_are_checked(mhsm_seed):
    with pytest.raises(CloudError, match="RequestDisallowedByPolicy"):
        mhsm_seed({"deployments": ["unprotected.json"]})

def test_the_pools_own_management_routes_deny(managed_hsm):
    rest = managed_hsm.connection.rest
    token = tokens.development_token(managed_hsm.connection, "administrator")["access_token"]
    path = "/subscriptions/s/resourceGroups/g/providers/Microsoft.KeyVault/vaults/kv2?api-version=2023-07-01"

    def send(method, **properties):
        body = json.dumps({"location": "westeurope", "properties": properties}).encode()
        headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
        return FirstPool(rest.url, rest.ca_file).forward(Request(method, path, headers, body)).error_code

    settings = {"enableRbacAuthorization": True, "enablePurgeProtection": True}
    settings |= {"tenantId": managed_hsm.connection.gateway.tenant_id}
    settings |= {"sku": {"family": "A", "name": "standard"}}
    assert send("PUT", **settings) == "RequestDisallowedByPolicy"
    assert send("PUT", **settings, enableSoftDelete=True) == ""
    assert send("PATCH", enabledForDeployment=True) == ""
    assert send("PATCH", enableRbacAuthorization=False) == "RequestDisallowedByPolicy"

def test_reset_restores_the_seeded_assignments(clean_managed_hsm):
    cloud = CloudClient.of_principal(clean_managed_hsm.connection, "development")
    path = f"{cloud.subscription}/providers/Microsoft.Authorization/policyAssignments"
    cloud.call("DELETE", f"{path}/Enforce-GR-KeyVault?api-version=2023-04-01")
    with clean_managed_hsm.client() as client:
        client.set_secret("vaults/kv1/secrets/new", "x")
    clean_managed_hsm.administrator.reset()
    assert_denied(clean_managed_hsm)
    assert len(list(cloud.items(f"{path}?api-version=2023-04-01"))) == 3
"""


def write_template(directory, name, **properties):
    properties |= {"tenantId": "[tenant().tenantId]", "sku": {"family": "A", "name": "standard"}}
    properties |= {"enableRbacAuthorization": True, "enableSoftDelete": True}
    vault = {"type": "Microsoft.KeyVault/vaults", "apiVersion": "2023-07-01", "name": name}
    vault |= {"location": "westeurope", "properties": properties}
    (directory / f"{name}.json").write_text(json.dumps({"contentVersion": "1.0.0.0", "resources": [vault]}))


def run_module(directory, *arguments):
    command = [sys.executable, "-m", *arguments]
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=300, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout + result.stderr


def test_pytest_enforces_the_preset_and_the_seeded_assignments(tmp_path):
    write_template(tmp_path, "closed", enablePurgeProtection=True, publicNetworkAccess="Disabled")
    write_template(tmp_path, "unprotected")
    (tmp_path / "seed.yaml").write_text(SEED)
    (tmp_path / "pytest.ini").write_text("[pytest]\nmhsm_seed_files = seed.yaml\n")
    (tmp_path / "test_suite.py").write_text(SUITE)
    output = run_module(
        tmp_path, "pytest", "--mhsm-azure-policy=landing-zone", "--basetemp=temp", "--tb=short"
    )

    assert "2x several vaults: wrote the vault's settings. Assignment 'Enforce-GR-KeyVault'" in output


def test_one_audit_run_lists_the_denials_of_the_seed_and_the_program(tmp_path):
    write_template(tmp_path, "unprotected")
    (tmp_path / "seed.yaml").write_text(
        "deployments: [unprotected.json]\nvaults: {kv1: {secrets: {untyped: x}}}"
    )
    options = [
        "--temporary",
        "--name=first",
        "--azure-policy=landing-zone-audit",
        "--seed-file=seed.yaml",
    ]
    program = [sys.executable, "-m", "hsm_pool.cli", "key", "create", "permanent", "--type", "EC"]
    output = run_module(tmp_path, "hsm_pool.cli", "run", *options, "--", *program)

    for text in (
        "the seed wrote the resource 'unprotected'",
        "1x kv1: the seed wrote secret untyped",
        "1x first: wrote key permanent",
    ):
        assert any(text in line and "Enforce-GR-KeyVault" in line for line in output.splitlines()), output
    assert "kv1: wrote secret untyped" not in output
