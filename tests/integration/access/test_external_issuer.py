"""A real pool that trusts a remote issuer in the style of Entra ID, which a loopback mock plays."""

from __future__ import annotations

import json
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from joserfc.jwk import RSAKey

from hsm_pool import limits
from hsm_pool.errors import PermissionDenied, Unauthenticated
from tests.support.mock_issuer import HSM, KEYS, VAULT, MockIssuer, mock_issuer
from tests.support.rest_client import Reply, send
from tests.support.role_tables import GUIDS
from tests.support.running_pool import SECONDS_MIN, RetryingPool, RunningPool, TestOfficer, mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.slow]

GROUPS = [str(uuid.UUID(int=number)) for number in range(1, limits.TOKEN_GROUPS_MAX + 1)]
MEMBER = GROUPS[-1:]
"""The group that has roles."""
AT_VAULT = "kv1.vault.localhost"


@pytest.fixture(scope="module")
def issuer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MockIssuer]:
    with mock_issuer(tmp_path_factory.mktemp("issuer")) as running:
        running.rotate(RSAKey.generate_key(2048, auto_kid=True))
        yield running


@pytest.fixture(scope="module")
def trusting(
    issuer: MockIssuer, make_pool: Callable[..., RunningPool], officers: list[TestOfficer]
) -> RunningPool:
    file = issuer.ca_file.with_name("issuer.json")
    fields = {"keys_ca_file": issuer.ca_file.name, "keys_refresh_seconds": 5}
    file.write_text(json.dumps({"issuer": issuer.issuer, "audience": HSM, **fields}))
    pool = make_pool(options=("--token-issuer", str(file)))
    pool.activate(officers, 2)
    at = ("--data-dir", str(pool.directory))
    mhsm("vault", "create", "kv1", *at)
    assign = ("role", "assignment", "create", "--assignee", MEMBER[0], *at)
    mhsm(*assign, "--role", GUIDS["Crypto User"])
    mhsm(*assign, "--role", "Key Vault Administrator", "--scope", "/vaults/kv1")
    return pool


def list_keys(pool: RunningPool, token: str, host: str = "localhost", partition: int = 0) -> Reply:
    port = int(pool.connection.partitions[partition].rest_endpoint.rpartition(":")[2])
    headers = {"Host": f"{host}:{port}"} | ({"Authorization": f"Bearer {token}"} if token else {})

    def attempt() -> Reply | None:
        reply = send(port, pool.connection.client_ca_file, "GET", "/keys?api-version=7.5", None, headers)
        return None if reply.status == 503 else reply

    return until(attempt, 60, "a response other than 503")


def list_keys_over_grpc(pool: RunningPool, token: str) -> list[Any]:
    with RetryingPool(pool.connection, token=token, timeout_seconds=SECONDS_MIN) as client:
        return list(client.list_keys())


def test_both_services_accept_the_resource_they_ask_for(trusting: RunningPool, issuer: MockIssuer) -> None:
    for host, resource in (("localhost", HSM), (AT_VAULT, VAULT)):
        assert f'resource="{resource}"' in list_keys(trusting, "", host).headers["www-authenticate"]
        assert list_keys(trusting, issuer.token(aud=resource, groups=MEMBER), host).status == 200
    assert list_keys(trusting, issuer.token(groups=MEMBER), AT_VAULT).status == 200
    for_vaults = issuer.token(aud=VAULT, groups=MEMBER)
    assert list_keys(trusting, for_vaults).status == 401
    with pytest.raises(Unauthenticated, match=f"expected {HSM}"):
        list_keys_over_grpc(trusting, for_vaults)


@pytest.mark.full
def test_the_largest_token_passes_rest_and_grpc(trusting: RunningPool, issuer: MockIssuer) -> None:
    spare_bytes = (limits.TOKEN_BYTES_MAX - len(issuer.token(groups=GROUPS, other=""))) * 3 // 4 - 2
    assert spare_bytes > 4096, "200 groups leave room for other claims"
    token = issuer.token(groups=GROUPS, other="x" * spare_bytes)
    assert list_keys(trusting, token).status == 200
    assert list_keys(trusting, token, AT_VAULT).status == 200
    assert list_keys_over_grpc(trusting, token) == []


@pytest.mark.full
def test_a_denial_names_group_overage(trusting: RunningPool, issuer: MockIssuer) -> None:
    oid, endpoint = str(uuid.uuid4()), f"{issuer.url}/getMemberObjects"
    token = issuer.token(
        oid=oid, _claim_names={"groups": "src1"}, _claim_sources={"src1": {"endpoint": endpoint}}
    )
    for host in ("localhost", AT_VAULT):
        for presented, expected in ((token, True), (issuer.token(oid=oid), False)):
            reply = list_keys(trusting, presented, host)
            assert (reply.status, "group overage" in reply.value["error"]["message"]) == (403, expected)
    with pytest.raises(PermissionDenied, match="group overage") as denied:
        list_keys_over_grpc(trusting, token)
    assert denied.value.metadata["groups"] == "overage"
    assign = ("role", "assignment", "create", "--assignee", oid, "--role", GUIDS["Crypto User"])
    mhsm(*assign, "--data-dir", str(trusting.directory))
    assert list_keys(trusting, token).status == 200
    assert "/getMemberObjects" not in issuer.requests


@pytest.mark.full
def test_an_outage_is_reported_and_a_rotation_followed(trusting: RunningPool, issuer: MockIssuer) -> None:
    def status(*options: str) -> str:
        return mhsm("status", "--data-dir", str(trusting.directory), *options, check=False).stdout

    old = issuer.token(groups=MEMBER)
    del issuer.responses[KEYS]
    until(lambda: "HTTP status 404" in status(), 60, "the failure in mhsm status")
    assert list_keys(trusting, old).status == 200
    issuer.rotate()
    new = issuer.token(groups=MEMBER)
    until(
        lambda: all(list_keys(trusting, new, partition=index).status == 200 for index in range(3)),
        60,
        "the new key",
    )
    assert list_keys(trusting, old).status == 401
    assert json.loads(status("--json"))["issuer_keys"]["error"] == ""
