"""Grants to an id that is not a principal's object id."""

from __future__ import annotations

import json
import uuid

import pytest

pytest.importorskip("azure.keyvault.secrets", reason="Azure's SDK is not installed (scripts/setup azure)")

from joserfc import jwt

from hsm_pool.common.azure.compat_rules import RULES
from hsm_pool.data_directory import issuer_files
from hsm_pool.partition.core.access.roles import CRYPTO_USER
from security_domain.encoding import decode
from tests.integration.compat.programs import JSON
from tests.support.rest_client import RestClient, token_of
from tests.unit.cloud.tenant import Tenant

pytestmark = pytest.mark.slow
COSMOS = "a232010e-820c-4083-83bb-3ace5fc29d0b"


@pytest.fixture
def tenant(tmp_path):
    return Tenant(tmp_path)


def claims(token):
    return json.loads(decode(token.split(".")[1]))


def sign_in(azure, tenant):
    """Return the headers of Cosmos DB. This pool trusts only its own issuer, which signs the tenant's ids."""
    issued = claims(tenant.token(COSMOS))
    own = claims(token_of(azure.pool, "service")["access_token"])
    own |= {name: issued[name] for name in ("oid", "appid", "groups")}
    key = issuer_files.load_or_create_key(azure.pool.directory / "token-issuer" / issuer_files.SIGNING_KEY)
    return {"Authorization": f"Bearer {jwt.encode({'alg': 'ES256', 'kid': key.kid}, own, key)}", **JSON}


def test_a_managed_hsm_role_for_a_client_id_is_reported(azure, tenant):
    azure.enforce(*RULES)
    application, principal = tenant.application()
    for assignee, expected in (
        (principal["id"], set()),
        (str(uuid.uuid4()), set()),
        (application["appId"].upper(), {"object-id"}),
        (application["id"], {"object-id"}),
        (COSMOS, {"object-id"}),
    ):
        azure.administrator.clear_compat_findings()
        path = f"/keys/unused/providers/Microsoft.Authorization/roleAssignments/{uuid.uuid4()}"
        body = {"properties": {"principalId": assignee, "roleDefinitionId": CRYPTO_USER.role_definition_id}}
        client = RestClient(azure.pool)
        assert client.call("PUT", path, body, **JSON).status == 201
        assert azure.findings() == expected
        assert client.call("DELETE", path).status == 200


@pytest.mark.parametrize("grant", ["role", "group", "access policy"])
def test_a_grant_under_a_former_id_applies_with_a_finding(azure, tenant, grant):
    object_id = tenant.principals.named(COSMOS).object_id
    holder = tenant.group("services", COSMOS) if grant == "group" else COSMOS
    headers = sign_in(azure, tenant)
    name = f"key-{uuid.uuid4()}"
    if grant == "access policy":
        azure.send("POST", f"/keys/{name}/create", {"kty": "EC"})
        headers["Host"] = azure.url().removeprefix("https://")
    else:
        with azure.pool.client() as client:
            client.create_key(name, key_type="EC", curve="P-256")

    def give(*principals):
        if grant == "access policy":
            policies = {principal: ["keys/get"] for principal in principals}
            azure.administrator.update_vault(azure.vault, uses_access_policies=True, access_policies=policies)
        else:
            azure.administrator.create_role_assignment(
                principals[-1], CRYPTO_USER.role_definition_id, f"/keys/{name}"
            )

    def get():
        azure.administrator.clear_compat_findings()
        reply = RestClient(azure.pool).call("GET", f"/keys/{name}", **headers)
        return reply.status, azure.findings()

    assert get() == (403, set())
    give(holder)
    assert get() == (200, {"former-id"})
    assert holder in azure.administrator.compat_findings()[0].message
    azure.enforce("former-id")
    assert get() == (403, {"former-id"})
    give(holder, object_id)
    assert get() == (200, set())
