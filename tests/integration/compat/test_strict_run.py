"""The default rules and the summary of mhsm run, on real processes and with Azure's host names."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from hsm_pool.common.azure.compat_rules import RULES

pytestmark = [pytest.mark.pool, pytest.mark.slow]

MHSM = [sys.executable, "-m", "hsm_pool.cli"]
PROGRAM = """
import json, os, pathlib, subprocess, sys
import requests
from azure.identity import EnvironmentCredential
from azure.keyvault.secrets import SecretClient

url, credential = "https://kv1.vault.azure.net", EnvironmentCredential()
names = [entry.name for entry in SecretClient(url, credential).list_properties_of_secrets()]
value = SecretClient(url, credential, api_version="2024-01-01").get_secret(names[0]).value
token = credential.get_token("https://managedhsm.azure.net/.default").token
denied = requests.get(f"{url}/secrets?api-version=7.6", headers={"Authorization": f"Bearer {token}"})

owner = {"Authorization": f"Bearer {credential.get_token('https://management.azure.com/.default').token}"}
group = "https://management.azure.com/subscriptions/s/resourceGroups/g?api-version=2021-04-01"
for agent in (os.environ["AZURE_HTTP_USER_AGENT"], "mhsm-run/000000000000"):
    body, headers = {"location": "x", "tags": {"a/b": ""}}, {**owner, "User-Agent": agent}
    assert requests.put(group, json=body, headers=headers).status_code == 400

graph = "https://graph.microsoft.com/v1.0/applications"
for target, own in ((group.replace("/g?", "?"), "https://management.core.windows.net/"), (graph, graph[:27])):
    for resource, expected in ((own, 200), ("https://vault.azure.net", 401)):
        headers = {"Authorization": f"Bearer {credential.get_token(f'{resource}/.default').token}"}
        assert requests.get(target, headers=headers).status_code == expected, (target, resource)

def mhsm(*arguments):
    (directory,) = pathlib.Path(os.environ["TMPDIR"]).glob("mhsm-run-*/pool")
    variables = {**os.environ, "MHSM_DATA_DIR": str(directory)}
    return subprocess.run([*sys.argv[1:], *arguments], env=variables, capture_output=True, text=True)

status, later_run = mhsm("status").stdout, mhsm("run", "--", "true")
print(json.dumps([value, denied.json()["error"]["message"], status, later_run.returncode, later_run.stderr]))
sys.exit(3)
"""


def test_a_temporary_pool_enforces_rules_and_reports_the_findings_of_the_run(tmp_path: Path) -> None:
    seed = tmp_path / "seed.yaml"
    seed.write_text("vaults: {kv1: {secrets: {db-password: hunter2}}}")
    options = ["--temporary", "--seed-file", str(seed), "--strict-except", "cbc-iv"]
    command = [*MHSM, "run", *options, "--", sys.executable, "-c", PROGRAM, *MHSM]
    variables = {**os.environ, "TMPDIR": str(tmp_path)}
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 3, done.stderr
    value, denial, status, *later_run = json.loads(done.stdout)
    assert value == "hunter2"
    assert denial.startswith("AKV10022: ")
    assert "strict mode: default, except for cbc-iv\n" in status
    assert later_run == [0, ""]
    assert "mhsm: 5 Azure compatibility findings:\n" in done.stderr
    assert "1x Resource Manager: gave g the tag 'a/b'" in done.stderr
    assert f"  1x kv1: used api-version 2024-01-01\n  Remedy: {RULES['api-version'].remedy}\n" in done.stderr
    assert "1x kv1: sent a token for https://managedhsm.azure.net instead of" in done.stderr
