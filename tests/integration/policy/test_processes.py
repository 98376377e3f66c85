"""An acknowledged assignment holds although processes are paused, locked or created later."""

import os
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from urllib.parse import urlsplit

import pytest

from hsm_pool.errors import DisallowedByPolicy
from tests.support.gateway_client import MANAGEMENT, GatewayClient
from tests.support.policy_rules import (
    ASSIGNMENT,
    HSM_KEY_EXPIRY,
)
from tests.support.rest_client import RestClient
from tests.support.running_pool import until
from tests.support.second_hsm import SECOND, SecondHsm
from tests.support.vault_client import body_of

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]

EC = {"key_type": "EC", "curve": "P-256"}


def assign(owner, definition, scope=""):
    properties = {"policyDefinitionId": definition.id, "parameters": {"effect": {"value": "Deny"}}}
    body_of(owner.call("PUT", (scope or owner.subscription) + ASSIGNMENT, {"properties": properties}))


def unassign(owner):
    body_of(owner.call("DELETE", owner.subscription + ASSIGNMENT))


def denies_keys(pool):
    with pool.client() as user:
        try:
            user.create_key("key", **EC)
        except DisallowedByPolicy:
            return True
    return False


@contextmanager
def paused(process_id):
    os.kill(process_id, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(process_id, signal.SIGCONT)


def await_removal_from_the_shared_port(pool):
    """Wait until no new connection reaches a paused partition. A paused supervisor could not ensure that."""
    address = ("127.0.0.1", urlsplit(pool.connection.rest.url).port)

    def is_removed():
        with suppress(ConnectionError):
            socket.create_connection(address, 10).close()  # the supervisor acts only on queued connections
        return "partition is not accepting connections" in (pool.directory / "supervisor.log").read_text()

    until(is_removed, 30, "the removal of the paused partition")


def test_a_pool_that_is_inactive_paused_or_locked(make_pool, officers):
    pool = make_pool()
    owner = GatewayClient(pool.directory)
    assert not list(pool.directory.glob("*/azure-policy.json"))
    assign(owner, HSM_KEY_EXPIRY)
    with paused(pool.connection.token_issuer["process_id"]):
        pool.activate(officers, 2)
        assert denies_keys(pool)
    unassign(owner)

    stale = RestClient(pool, name="development").at(1)
    body_of(stale.call("POST", "/keys/key/create", {"kty": "EC-HSM"}))
    # Without the supervisor's copy, only replication can tell the paused partition.
    with ExitStack() as stack, ThreadPoolExecutor(1) as sender:
        with pool.paused(1, "partition"):
            await_removal_from_the_shared_port(pool)
            stack.enter_context(paused(pool.connection.supervisor_process_id))
            assign(owner, HSM_KEY_EXPIRY)
            write = sender.submit(stale.call, "POST", "/keys/stale/create", {"kty": "EC-HSM"})
            assert denies_keys(pool)
        assert "was disallowed by policy" in write.result().value["error"]["message"]
    assert stale.call("GET", "/keys/stale").status == 404
    unassign(owner)

    pool.down()
    pool.up()
    pool.await_states(["LOCKED"] * 3)
    assign(GatewayClient(pool.directory), HSM_KEY_EXPIRY)
    with paused(pool.connection.token_issuer["process_id"]):
        pool.unlock(officers[:2])
        assert denies_keys(pool)
    pool.down()


@pytest.mark.pool(count=2)
def test_a_later_and_a_stopped_managed_hsm_and_a_reset(make_pool, officers):
    pool = make_pool(attended=False, options=("--name", "first", "--activate", "--testing"))
    second = SecondHsm(pool)
    owner = second.alice = second.owner

    def second_denies_keys():
        reply = owner.call("POST", f"{SECOND}/keys/key/create", {"kty": "EC-HSM"})
        assert reply.status == 200 or "was disallowed by policy" in reply.value["error"]["message"]
        return reply.status == 403

    assign(owner, HSM_KEY_EXPIRY)
    body_of(owner.call("POST", f"{MANAGEMENT}/_mhsm/baseline"))
    second.put(initialAdminObjectIds=[owner.client_id])
    second.activate(officers)
    assert second_denies_keys()
    unassign(owner)
    assert (denies_keys(pool), second_denies_keys()) == (False, False)

    with paused(pool.connection.token_issuer["process_id"]), pool.client("administrator") as administrator:
        administrator.reset()
        assert denies_keys(pool)
    body_of(owner.call("GET", owner.subscription + ASSIGNMENT))
    assert (denies_keys(pool), second_denies_keys()) == (True, True)
    unassign(owner)

    second.complete("DELETE", second.url)
    assign(owner, HSM_KEY_EXPIRY, f"{owner.subscription}/resourceGroups/bank")
    second.put(createMode="recover")
    assert (denies_keys(pool), second_denies_keys()) == (False, True)
    pool.down()
