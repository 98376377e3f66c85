"""Access reports with the local cloud, under pytest and for a temporary pool."""

import json
import os
import re
import shlex
import sys
import time
import uuid
from pathlib import Path

import pytest

from hsm_pool.cli.pool.programs import run_report
from hsm_pool.cloud.client import CloudClient
from hsm_pool.common.azure.azure_hosts import GRAPH
from hsm_pool.partition.core.access.vault_access import SECRETS_USER
from hsm_pool.testing.calls import Calls
from tests.support.gateway_client import GatewayClient
from tests.support.running_pool import mhsm
from tests.support.second_hsm import DELETED, SECOND, SecondHsm
from tests.support.unprivileged_machine import MHSM, TOKEN, Machine, unprivileged_machine

pytestmark = [pytest.mark.full, pytest.mark.pool, pytest.mark.slow]

SUITE = """
from azure.keyvault.secrets import SecretClient

def test_first(key_vault, clean_managed_hsm):
    SecretClient(key_vault.url, key_vault.credential).set_secret("a", "1")

test_second = test_first
"""
SET_SECRET = "Microsoft.KeyVault/vaults/secrets/setSecret/action"


@pytest.fixture
def machine(tmp_path):
    with unprivileged_machine() as enter:
        yield Machine([*enter, f"--wd={tmp_path}"], tmp_path)


@pytest.mark.needs("python-sdk")
@pytest.mark.parametrize(
    "options",
    [[], pytest.param(["--mhsm-proxy", "-n2"], marks=pytest.mark.pool(count=2))],
    ids=["serial", "xdist"],
)
def test_pytest_merges_all_tests_across_resets(machine, tmp_path, options):
    (tmp_path / "test_app.py").write_text(SUITE)
    (tmp_path / "saved.json").write_text('{"format": 1, "principals": []}')
    flags = ["--mhsm-access-report", "--mhsm-access-output=new.json", "--mhsm-access-check=saved.json"]
    ended = machine.run(sys.executable, "-m", "pytest", "test_app.py", *flags, *options, code=1)
    assert "2 passed" in ended.stdout
    assert "built-in roles  Key Vault Secrets Officer" in ended.stdout
    assert "delete saved.json and save it again with --mhsm-access-output" in ended.stdout
    assert f"development used {SET_SECRET} on vault key-vault-fixture" in ended.stdout
    report = json.loads((tmp_path / "new.json").read_text())
    assert report["incomplete"] == report["warnings"] == []
    assert [entry["used"] for entry in report["principals"][0]["resources"]] == [{SET_SECRET: 2}]


@pytest.mark.needs("python-sdk")
def test_the_first_example_of_the_guide_prints_its_sample(machine, tmp_path):
    page = (Path(__file__).parents[4] / "docs/guides/testing/access-report.md").read_text()
    seed, program, command, sample = re.findall(r"```\w+\n(.*?)```", page, re.DOTALL)[:4]
    (tmp_path / "seed.yaml").write_text(seed)
    (tmp_path / "main.py").write_text(program)
    path = f"PATH={Path(sys.executable).parent}:{os.environ['PATH']}"
    assert sample in machine.run("env", path, "sh", "-c", command).stderr


def test_a_temporary_pool_reports_the_program_but_not_the_seed(machine, tmp_path):
    (tmp_path / "seed.yaml").write_text("vaults: {kv1: {secrets: {db: example}}}")
    bearer = "Authorization: Bearer $(token https://vault.azure.net)"
    program = f'{TOKEN} curl -sf -H "{bearer}" https://kv1.vault.azure.net/secrets/db?api-version=7.4; exit 9'
    options = ["--temporary", "--seed-file=seed.yaml", "--access-report"]
    ended = machine.run(*MHSM, "run", *options, "sh", "-c", program, code=9)
    assert "secrets/getSecret/action (1)" in ended.stderr
    assert "setSecret" not in ended.stderr
    assert "Incomplete" not in ended.stderr


@pytest.mark.pool(count=2)
def test_groups_inherited_scopes_and_a_second_hsm(make_pool, officers, capsys):
    pool = make_pool(attended=False, options=("--name", "first"))
    pool.activate(officers, 2)
    second, cloud = SecondHsm(pool), CloudClient.of_principal(pool.connection, "development")
    bank = f"{cloud.subscription}/resourceGroups/bank"
    path = f"{bank}/providers/Microsoft.ManagedIdentity/userAssignedIdentities/shop?api-version=2023-01-31"
    identity = cloud.call("PUT", path, {"location": "westeurope"})["properties"]
    team = {"displayName": "team", "mailNickname": "team", "mailEnabled": False, "securityEnabled": True}
    group = cloud.call("POST", "/v1.0/groups", team, GRAPH)["id"]
    member = {"@odata.id": f"https://{GRAPH}/v1.0/directoryObjects/{identity['principalId']}"}
    cloud.call("POST", f"/v1.0/groups/{group}/members/$ref", member, GRAPH)
    custom = str(uuid.uuid4())
    permissions = [{"dataActions": ["Microsoft.KeyVault/vaults/secrets/*"]}]
    path = f"{bank}/providers/Microsoft.Authorization/roleDefinitions/{custom}?api-version=2022-04-01"
    role = {"roleName": "Teller", "permissions": permissions, "assignableScopes": [bank]}
    cloud.call("PUT", path, {"properties": role})
    with pool.client("administrator") as administrator:
        administrator.create_vault("kv1")
        administrator.create_role_assignment(group, SECRETS_USER.role_definition_id, cloud.subscription)
        administrator.create_role_assignment(group, custom, bank)
        calls, shop = (
            Calls(administrator),
            GatewayClient(pool.directory, "--identity", "shop", "--credential", "secret"),
        )
        assert shop.call("GET", "https://kv1.vault.azure.net/secrets").status == 200
        assert calls.find("SecretList")[0].record["properties"]["appid"] == identity["clientId"]
    second.put(initialAdminObjectIds=[second.alice.client_id])
    second.activate(officers)
    assert second.alice.call("GET", f"{SECOND}/settings").status == 200

    command = ("access", "report", "--json", f"--data-dir={pool.directory}")
    report = json.loads(mhsm(*command).stdout)
    assert report["incomplete"] == report["warnings"] == []
    principals = {principal["name"]: principal for principal in report["principals"]}
    (hsm,) = principals["alice"]["resources"]
    assert (hsm["name"], list(hsm["built_in_roles"])) == ("secondhsm", ["Managed HSM Administrator"])
    assert principals["shop (managed identity)"]["unused_grants"] == [
        {"grant": "Teller", "scope": bank, "managed_hsm": "", "group": "team (group)"}
    ]
    began_ms = time.time_ns() // 1_000_000
    assert second.alice.call("GET", f"{SECOND}/deletedkeys").status == 403
    run_report.explain_denials(pool.connection, began_ms, temporary=False)
    cause, remedy = capsys.readouterr().err.splitlines()[-2:]
    assert "Managed HSM secondhsm was denied" in cause
    mhsm(*shlex.split(remedy.removeprefix("next: mhsm ")))
    assert second.alice.call("GET", f"{SECOND}/deletedkeys").status == 200
    second.complete("DELETE", second.url)
    incomplete = mhsm(*command, check=False)
    assert incomplete.returncode == 5
    assert json.loads(incomplete.stdout)["incomplete"][0].startswith("secondhsm: the logs could not")
    assert json.loads(mhsm(*command, "--from=2999-01-01").stdout)["incomplete"] == []
    second.complete("POST", f"{second.owner.subscription}{DELETED}/purge")
    (gap,) = json.loads(mhsm(*command, check=False).stdout)["incomplete"]
    assert gap.startswith("a Managed HSM was purged with its logs")
    assert json.loads(mhsm(*command, "--from=2999-01-01").stdout)["incomplete"] == []
    pool.down()
