"""The audit record of an injected or denied request names the same target as that of a successful one."""

from __future__ import annotations

import contextlib
import uuid

import pytest
from click.testing import CliRunner

from hsm_pool.cli.main import mhsm
from hsm_pool.client import batch_calls, calls
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.errors import MHSMError
from hsm_pool.partition.audit.reader import LogReader
from hsm_pool.partition.core.access.roles import CRYPTO_AUDITOR, CRYPTO_USER
from tests.support.rest_client import RestClient

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_hedging")]

ROLE = CRYPTO_AUDITOR.role_definition_id
ASSIGNMENT = f"/keys/k/providers/Microsoft.Authorization/roleAssignments/{uuid.UUID(int=1)}"
EC = {"key_type": "EC", "curve": "P-256"}


def over_grpc(send, allowed="application", denied="nobody"):
    def request(pool, *, has_role):
        with (
            pool.client(allowed if has_role else denied, partition=0) as client,
            contextlib.suppress(MHSMError),
        ):
            send(client)

    return request


def over_rest(method, path, body=None, vault="", allowed="development"):
    def request(pool, *, has_role):
        client = RestClient(pool, name=allowed if has_role else "stranger")
        host = {"Host": f"{vault}.vault.localhost:{client.port}"} if vault else {}
        client.call(method, path, body, **host)

    return request


REQUESTS = [
    ("CertificateList", over_grpc(lambda client: list(client.list_certificates("shop")))),
    ("KeyListDeleted", over_grpc(lambda client: list(client.list_deleted_keys(vault="shop")))),
    ("SecretGet", over_grpc(lambda client: client.get_secret("vaults/shop/secrets/s"))),
    ("KeySign", over_grpc(lambda client: client.sign("keys/k", "ES256", bytes(32)))),
    (
        "KeyCreate",
        over_grpc(
            lambda client: client.call(batch_calls.batch_write([calls.create_key("b", **EC)])),
            denied="other",
        ),
    ),
    ("VaultGet", over_grpc(lambda client: client.get_vault("shop"), "administrator")),
    (
        "CreateRoleAssignment",
        over_grpc(lambda client: client.create_role_assignment("client/x", ROLE, "/keys/k"), "administrator"),
    ),
    ("KeyGet", over_rest("GET", "/keys/k")),
    ("SecretSet", over_rest("PUT", "/secrets/s", {"value": "v"}, "shop")),
    ("SecretList", over_rest("GET", "/secrets", vault="shop")),
    ("CertificateIssuerSet", over_rest("PUT", "/certificates/issuers/i", {"provider": "Test"}, "shop")),
    (
        "CreateRoleAssignment",
        over_rest(
            "PUT",
            ASSIGNMENT,
            {"properties": {"roleDefinitionId": ROLE, "principalId": str(uuid.UUID(int=2))}},
            allowed="administrator",
        ),
    ),
]


@pytest.fixture(scope="module")
def pool(make_api_pool, officers):
    pool = make_api_pool(testing=True)
    pool.activate(officers, 2)
    for name in ("nobody", "other"):
        assert (
            CliRunner().invoke(mhsm, ["client", "create", name, "--data-dir", str(pool.directory)]).exit_code
            == 0
        )
    with pool.client("administrator") as administrator, pool.client() as client:
        administrator.create_vault(
            "shop", administrators=["client/application", pool.connection.rest.client_id]
        )
        # Without a role at any scope, a batch is denied as a whole.
        administrator.create_role_assignment("client/other", CRYPTO_USER.role_definition_id, "/keys/other")
        client.create_key("k", **EC)
        client.set_secret("vaults/shop/secrets/s", "v")
    return pool


@pytest.mark.parametrize(("operation", "send"), REQUESTS, ids=[operation for operation, _ in REQUESTS])
def test_a_failed_request_names_its_target(pool, operation, send):
    def recorded(*, has_role=True):
        start = pool.status(0).audit_records
        send(pool, has_role=has_role)
        records = [
            AuditRecord.parse(line) for _, line in LogReader(pool.directory / "nodes/0/audit").records(start)
        ]
        record = next(record for record in records if record.operation == operation)
        return record.code, (record.object_id, record.vault, record.role_scope)

    code, target = recorded()
    assert (code, any(target)) == ("OK", True)
    assert recorded(has_role=False) == ("PERMISSION_DENIED", target)
    with pool.client("administrator") as administrator:
        administrator.add_fault(status=403, count=1, operations=operation)
    assert recorded() == ("PERMISSION_DENIED", target)
