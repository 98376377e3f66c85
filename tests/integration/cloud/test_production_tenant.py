"""A program keeps its production tenant under ``mhsm run``."""

from __future__ import annotations

import sys

import pytest

from tests.support.running_pool import mhsm

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]

TENANT = "11111111-2222-3333-4444-555555555555"
PROGRAM = """
import os, subprocess, sys
from azure.identity import ClientSecretCredential
from azure.keyvault.keys import KeyClient

mhsm = [sys.executable, "-m", "hsm_pool.cli"]
subprocess.run([*mhsm, "vault", "create", "kv1"], check=True, stdout=sys.stderr)
client = os.environ["AZURE_CLIENT_ID"], os.environ["AZURE_CLIENT_SECRET"]
challenge_tenant, *tenants = sys.argv[1:]
if challenge_tenant == "same":  # as the Go and Java SDKs require
    del os.environ["AZURE_IDENTITY_DISABLE_MULTITENANTAUTH"]
for tenant in tenants:
    credential = ClientSecretCredential(tenant, *client)
    for url in ("https://contoso.managedhsm.azure.net", "https://kv1.vault.azure.net"):
        print(KeyClient(url, credential).create_ec_key("key", hardware_protected=True).name)
"""


def test_the_python_sdk_keeps_a_tenant_id_or_domain_in_strict_mode() -> None:
    program = (sys.executable, "-c", PROGRAM, "any", TENANT, "contoso.onmicrosoft.com")
    assert mhsm("run", "--temporary", "--strict", "--", *program).stdout.split() == ["key"] * 4


def test_the_challenge_names_the_tenant_that_the_option_gives() -> None:
    program = (sys.executable, "-c", PROGRAM, "same", TENANT)
    assert mhsm("run", "--temporary", "--tenant-id", TENANT, "--", *program).stdout.split() == ["key"] * 2
    assert "needs --temporary" in mhsm("run", "--tenant-id", TENANT, "--", "true", check=False).stderr
