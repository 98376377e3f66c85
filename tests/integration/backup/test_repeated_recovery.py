"""The guide recovers a real pool twice, and each new pool denies what the lost one denied."""

from __future__ import annotations

import json
import os
import shutil
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from hsm_pool.client import calls
from hsm_pool.errors import DisallowedByPolicy, KeyNotUsable
from hsm_pool.partition.attestation import admission_policy
from tests.selection import full_only
from tests.support import tutorials
from tests.support.running_pool import ROOT, RunningPool, mhsm
from tests.upgrade.resource_content import Cloud

pytestmark = [pytest.mark.pool(own=True), pytest.mark.slow]
HSM = "/resourceGroups/mhsm/providers/Microsoft.KeyVault/managedHSMs/contoso"
IDENTITY = "/resourceGroups/mhsm/providers/Microsoft.ManagedIdentity/userAssignedIdentities/app"
ASSIGNMENT = "/providers/Microsoft.Authorization/policyAssignments/expiry"
KEYS_MUST_EXPIRE = "/providers/Microsoft.Authorization/policyDefinitions/1d478a74-21ba-4b9f-9d8f-8e6fced0eec5"


@pytest.mark.parametrize("recoveries", [1, full_only(2)])
def test_the_guide_keeps_every_restriction(tmp_path, request, recoveries):
    pool = RunningPool(
        tmp_path / "pool", attended=False, options=("--activate", "--name=contoso", "--payment")
    )
    request.addfinalizer(pool.down)
    (pool.directory / "policy/admission-policy.json").write_text(admission_policy.default_document())
    expiring = calls.attributes(expires=datetime.now(UTC) + timedelta(days=1))
    with pool.client() as client:
        for number in range(recoveries):
            client.create_key(f"leaked-{number}", key_type="EC", curve="P-256", key_attributes=expiring)
    cloud = Cloud(pool.directory)
    identity = cloud.ask("PUT", IDENTITY, {"location": "eastus"})
    assigned = {"policyDefinitionId": KEYS_MUST_EXPIRE, "parameters": {"effect": {"value": "Deny"}}}
    cloud.ask("PUT", ASSIGNMENT, {"properties": assigned})
    cloud.ask("PATCH", HSM, {"properties": {"publicNetworkAccess": "Disabled"}})
    guide = tutorials.section((ROOT / "docs/guides/operating/recovery.md").read_text(), "From one disk")
    variables = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}

    for number in range(recoveries):
        with pool.client() as client:
            client.update_key(f"leaked-{number}", key_attributes=calls.attributes(enabled=False))
        pool.down()
        for index in (0, 1):
            shutil.rmtree(pool.directory / f"nodes/{index}/store")
        tutorials.follow(guide, [], variables, tmp_path)

        with pool.client() as client:
            for revoked in range(number + 1):
                with pytest.raises(KeyNotUsable):
                    client.sign(f"leaked-{revoked}", "ES256", bytes(32))
            with pytest.raises(DisallowedByPolicy):
                client.create_key("forever", key_type="EC", curve="P-256")
        cloud = Cloud(pool.directory)
        assert cloud.ask("GET", IDENTITY)["properties"] == identity["properties"]
        denied = cloud.call("GET", "https://contoso.managedhsm.azure.net/keys?api-version=7.4")
        assert denied.value["error"]["innererror"]["code"] == "ForbiddenByFirewall"
        assert json.loads((pool.directory / "connection.json").read_text())["payment"]
        assert (pool.directory / "policy/admission-policy.json").exists()

    lost = max(tmp_path.glob("lost-*/"))
    found = mhsm("audit", "query", "--operation=KeyUpdate", "--partition=0", "--json", f"--data-dir={lost}")
    assert f"leaked-{recoveries - 1}" in found.stdout
    mhsm("audit", "export", f"--output={tmp_path / 'export'}", f"--data-dir={lost}")
    mhsm("audit", "verify", str(tmp_path / "export"), f"--data-dir={lost}")
