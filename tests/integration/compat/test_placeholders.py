"""A placeholder in a secret or a local role assignment is reported, whichever API stored it."""

from __future__ import annotations

import uuid

import pytest

pytest.importorskip("azure.keyvault.secrets", reason="Azure's SDK is not installed (scripts/setup azure)")

from hsm_pool.client.pool import Pool
from hsm_pool.common.azure import placeholder_text
from hsm_pool.common.azure.compat_rules import RULES
from hsm_pool.partition.core.access.roles import CRYPTO_USER
from tests.integration.compat.programs import JSON, VALUE, Azure
from tests.support.rest_client import RestClient

pytestmark = pytest.mark.slow
CONNECTION = f"User={VALUE};Key={placeholder_text.KEY}"


def notices(azure: Azure) -> set[str]:
    return {notice.message for notice in azure.administrator.compat_report().notices}


def test_each_api_reports_a_secret_without_its_value(azure: Azure) -> None:
    azure.enforce(*RULES)
    azure.secrets().set_secret("real", VALUE)
    azure.secrets(1).set_secret("sdk", CONNECTION)
    azure.manage("PUT", {"properties": {"value": CONNECTION}}, "/secrets/template")
    with Pool(azure.pool.connection, token=azure.authorization()["Authorization"].split()[1]) as client:
        client.set_secret(f"vaults/{azure.vault}/secrets/grpc", CONNECTION)
    assert notices(azure) == {
        f"stored a placeholder in secret {name}" for name in ("sdk", "template", "grpc")
    }
    assert azure.findings() == set()


def test_a_local_role_for_a_placeholder_is_reported(azure: Azure) -> None:
    for principal, count in ((str(uuid.uuid4()), 0), (placeholder_text.guid("app"), 1)):
        path = f"/providers/Microsoft.Authorization/roleAssignments/{uuid.uuid4()}"
        body = {"properties": {"principalId": principal, "roleDefinitionId": CRYPTO_USER.role_definition_id}}
        assert RestClient(azure.pool, name="administrator").call("PUT", path, body, **JSON).status == 201
        assert len(notices(azure)) == count
