"""External keys on a real pool with sandboxed partitions, over REST and gRPC (G2, G3, G7)."""

from __future__ import annotations

import base64
import json
import os
import socket
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from hsm_pool.client.tokens import NoIssuer
from hsm_pool.errors import OperationNotPermitted
from hsm_pool.tools.external_key_manager.pool_side import NotConnected, PoolSide
from hsm_pool.tools.external_key_manager.server import ExternalKeyManager
from tests.support.reserved_ports import reserved_ports
from tests.support.rest_client import Reply, RestClient, allow_ekm
from tests.support.retries import report_retry
from tests.support.running_pool import RunningPool, TestOfficer, mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.slow]

SECRET = b"k" * 32
ALGORITHM = "A256KWP"


@pytest.fixture(scope="module")
def listener() -> Iterator[socket.socket]:
    """Reserve the external key manager's port until it starts, because new pools search for free ports."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", reserved_ports(1)[0]))
        yield held


@pytest.fixture(scope="module")
def connected(
    make_pool: Callable[..., RunningPool], officers: list[TestOfficer], listener: socket.socket
) -> RunningPool:
    pool = make_pool(options=("--external-key-manager", f"localhost:{listener.getsockname()[1]}"))
    pool.activate(officers, 2)
    return pool


@pytest.fixture(scope="module")
def manager(connected: RunningPool, listener: socket.socket) -> Iterator[ExternalKeyManager]:
    side = with_retries(lambda: PoolSide(connected.connection))
    authorities, name = with_retries(side.client_certificate)
    port = listener.getsockname()[1]
    listener.close()
    with ExternalKeyManager({"aes": os.urandom(32)}, authorities, name, port) as running:
        with_retries(lambda: side.connect(running))
        yield running


def with_retries(ask: Callable[[], Any]) -> Any:
    """Return the result of a pool-side call, retrying it because it makes only one attempt.

    On a busy machine there may be no lease or no token issuer yet, or the external key manager may time out.
    """
    last_error = [""]

    def attempt() -> tuple[Any] | None:
        try:
            return (ask(),)
        except (NoIssuer, NotConnected, OSError) as error:
            last_error[0] = str(error)
            report_retry(f"external key manager setup after {type(error).__name__}")
            return None

    return until(attempt, 60, lambda: last_error[0])[0]


@pytest.fixture(scope="module")
def user(connected: RunningPool, manager: ExternalKeyManager) -> RestClient:
    allow_ekm(connected)
    return RestClient(connected, name="development")


def response_body(call: Callable[[], Reply]) -> Any:
    """Return the response body of a call, retrying on 429 and 503 as clients do."""

    def tried() -> Reply | None:
        reply = call()
        return None if reply.status in {429, 503} else reply

    reply = until(tried, 60, "a response")
    assert reply.status == 200, reply.value
    return reply.value


def encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def test_an_external_key_works_at_every_partition(connected: RunningPool, user: RestClient) -> None:
    """Create, wrap and unwrap at different partitions and over gRPC; a disable holds at all (G2)."""
    created = response_body(
        lambda: user.call("POST", "/keys/far/create", {"attributes": {"external_key": {"id": "aes"}}})
    )
    assert (created["attributes"]["external_key"], created["key"]["kty"]) == ({"id": "aes"}, "oct-HSM")
    question = {"alg": ALGORITHM, "value": encoded(SECRET)}
    wrapped = response_body(lambda: user.at(1).call("POST", "/keys/far/wrapkey", question))["value"]
    question["value"] = wrapped
    assert response_body(lambda: user.at(2).call("POST", "/keys/far/unwrapkey", question))[
        "value"
    ] == encoded(SECRET)
    data = base64.urlsafe_b64decode(wrapped + "=" * (-len(wrapped) % 4))
    with connected.client() as client:
        assert client.unwrap_key("keys/far", ALGORITHM, data) == SECRET
        with pytest.raises(OperationNotPermitted):
            client.sign("keys/far", "HS256", bytes(32))
    response_body(lambda: user.call("PATCH", "/keys/far", {"attributes": {"enabled": False}}))
    for index in range(3):
        refused = user.at(index).call("POST", "/keys/far/unwrapkey", question)
        assert (refused.status, refused.code) == (403, "Forbidden")


@pytest.mark.full
def test_the_connection_and_its_keys_are_audited_and_survive_a_restart(
    connected: RunningPool, user: RestClient, officers: list[TestOfficer]
) -> None:
    """G1, G7: the connection persists, and the audit log shows who used which key."""
    response_body(
        lambda: user.call("POST", "/keys/kept/create", {"attributes": {"external_key": {"id": "aes"}}})
    )
    question = {"alg": ALGORITHM, "value": encoded(SECRET)}
    wrapped = response_body(lambda: user.call("POST", "/keys/kept/wrapkey", question))["value"]
    before = (
        response_body(lambda: user.call("GET", "/ekm")),
        response_body(lambda: user.call("GET", "/ekm/certificate")),
    )
    connected.down()
    connected.up()
    connected.unlock(officers[:2])
    again = RestClient(connected, name="development")
    assert (
        response_body(lambda: again.call("GET", "/ekm")),
        response_body(lambda: again.call("GET", "/ekm/certificate")),
    ) == before
    question["value"] = wrapped
    assert response_body(lambda: again.call("POST", "/keys/kept/unwrapkey", question))["value"] == encoded(
        SECRET
    )
    directory = ("--data-dir", str(connected.directory))
    lines = mhsm("audit", "query", *directory, "--json").stdout.splitlines()
    done = {(found["operationName"], found["properties"].get("keyName")) for found in map(json.loads, lines)}
    assert {("KeyWrap", "kept"), ("KeyUnwrap", "kept"), ("CreateEkmConnection", None)} <= done
    lines = mhsm("audit", "query", *directory, "--format", "azure").stdout.splitlines()
    logged = {
        (found["operationName"], found["requestUri"].partition("/keys")[2])
        for found in map(json.loads, lines)
    }
    calls = {("EkmProxyOperation", f"/kept/{path}") for path in ("create", "wrapkey", "unwrapkey")}
    assert {*calls, ("CreateEkmConnection", ""), ("SecurityDomainBackup", "")} <= logged
