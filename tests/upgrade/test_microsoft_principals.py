"""Grants to the ids that release 1.1 gave Microsoft's applications still apply, with a finding."""

from __future__ import annotations

import uuid
from urllib.parse import quote

import pytest

from hsm_pool.client import principal_names
from tests.support.gateway_client import GatewayClient
from tests.upgrade.control_plane_content import ControlPlane
from tests.upgrade.released import VERSION_1_1
from tests.upgrade.stored_pool import StoredPool

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]

GRAPH = "https://graph.microsoft.com/v1.0"
KEYS = "https://contoso.managedhsm.azure.net/keys"
CRYPTO_USER = "21dbd100-6940-42c2-9190-5d6cb909625b"
SPELLINGS = {
    "by-name": "Microsoft Rights Management Services",
    "by-id": "00000012-0000-0000-c000-000000000000",
    "by-url": "https://aadrm.com/",
}
"""For each key, how its role's principal is looked up."""


def test_grants_under_every_former_id_still_apply(program_of, tmp_path):
    pool = StoredPool(tmp_path)
    try:
        keys = (f"mhsm key create {key} --type EC --curve P-256" for key in (*SPELLINGS, "other"))
        program_of(VERSION_1_1).commands("mhsm up --activate --name contoso", *keys, home=tmp_path)
        cloud = ControlPlane(pool.data)
        ids = {}
        for key, spelling in SPELLINGS.items():
            query = quote(f"servicePrincipalNames/any(c:c eq '{spelling}')")
            ids[key] = cloud.ask("GET", f"{GRAPH}/servicePrincipals?$filter={query}")["value"][0]["id"]
            url = f"{KEYS}/{key}/providers/Microsoft.Authorization/roleAssignments/{uuid.uuid4()}"
            cloud.ask("PUT", url, {"properties": {"roleDefinitionId": CRYPTO_USER, "principalId": ids[key]}})
        assert len(set(ids.values())) == 3

        pool.down()
        pool.commands("mhsm up --strict-except former-id")

        service = GatewayClient(pool.data, "--as", "https://aadrm.com/")
        assert [service.call("GET", f"{KEYS}/{key}").status for key in ids] == [200, 200, 200]
        assert service.call("GET", f"{KEYS}/other").status == 403
        with pool.client("administrator") as client:
            findings = {(finding.rule, finding.message.split()[-1]) for finding in client.compat_findings()}
            assert principal_names.load(client.connection)[SPELLINGS["by-name"]] == ids["by-name"]
        assert findings == {("former-id", ids["by-id"]), ("former-id", ids["by-url"])}
    finally:
        pool.end()
