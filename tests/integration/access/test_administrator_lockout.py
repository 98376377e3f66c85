"""On three machines, the administrator's certificate gets tokens only while it may assign roles."""

from __future__ import annotations

import queue
import signal
from contextlib import ExitStack
from functools import partial

import pytest

from hsm_pool.client import tokens
from hsm_pool.cloud.process.administrator_check import combine
from hsm_pool.cloud.process.server import Issuer
from hsm_pool.common import settings
from hsm_pool.common.azure.administrator_role import PRINCIPAL, RoleState
from hsm_pool.data_directory.issuer_files import SIGNING_KEY, load_or_create_key
from hsm_pool.errors import NotActivated, PermissionDenied
from hsm_pool.partition.core.access.roles import CRYPTO_USER
from mhsm.crypto.v1 import crypto_pb2
from tests.support.loopback_machines import ALL
from tests.support.rest_client import send, token_of
from tests.support.running_pool import mhsm
from tests.upgrade.faults.states import Site
from tests.upgrade.released import CURRENT


def test_on_one_machine_sign_in_needs_no_role(make_api_pool, officers):
    pool = make_api_pool()
    pool.activate(officers, 2)
    with pool.client() as other:
        (assignment,) = other.list_role_assignments("/", PRINCIPAL)
        other.delete_role_assignment(assignment.name)
    with pool.client(token=token_of(pool, "development")["access_token"]) as client:
        assert client.random_bytes(4)


def issuer_of(pool):
    directory = pool.directory / "token-issuer"
    issuer_settings = settings.load(settings.TokenIssuerSettings, directory / "token-issuer.json")
    return Issuer(issuer_settings, key=load_or_create_key(directory / SIGNING_KEY))


@pytest.mark.parametrize("role", [RoleState.UNKNOWN, RoleState.NOT_ENFORCED])
def test_g2_a_provisional_token_works_only_while_the_administrator_has_its_role(
    make_api_pool, officers, role
):
    pool = make_api_pool()
    issuer = issuer_of(pool)
    issued = issuer.token("development", [], role=role)
    exchanged = issuer.token_for(issued["access_token"], issued["oid"])
    port = int(pool.connection.partitions[0].rest_endpoint.rpartition(":")[2])

    def rest_status(token):
        headers = {"Authorization": f"Bearer {token}"}
        path = "/keys/signer?api-version=7.5"
        return send(port, pool.connection.client_ca_file, "GET", path, headers=headers).status

    with pool.client(token=issued["access_token"]) as client, pool.client() as other:
        assert client.get_ceremony(0) is None
        with pytest.raises(NotActivated):
            list(client.stream([]))
        pool.activate(officers, 2)
        client.create_key("signer", key_type="EC", curve="P-256")
        calls = (
            partial(client.sign, "keys/signer", "ES256", bytes(32)),
            partial(client.update_key, "keys/signer", tags={"a": "b"}),
            lambda: list(client.stream([])),
        )
        for call in calls:
            call()
        assert rest_status(exchanged["access_token"]) == 200
        messages = queue.SimpleQueue()
        stream = client.stream(iter(messages.get, None))
        sign = crypto_pb2.SignRequest(name="keys/signer", algorithm="ES256", digests=[bytes(32)])
        messages.put(crypto_pb2.StreamOperationsRequest(sign=sign))
        assert not next(stream).HasField("error")
        (assignment,) = other.list_role_assignments("/", PRINCIPAL)
        other.delete_role_assignment(assignment.name)
        messages.put(crypto_pb2.StreamOperationsRequest(sign=sign))
        messages.put(None)
        for call in (partial(next, stream), *calls):
            with pytest.raises(PermissionDenied, match="provisional"):
                call()
        assert rest_status(exchanged["access_token"]) == 403
        assert rest_status(issuer.token("development", [])["access_token"]) == 200


@pytest.mark.pool
@pytest.mark.slow
@pytest.mark.full
@pytest.mark.independent
def test_g2_a_locked_out_administrator_gains_nothing_in_an_outage_or_after_it(tmp_path):
    with ExitStack() as stack:
        site = Site(CURRENT, tmp_path, stack)
        site.start("machines")
        pool = site.pool

        def token_from_an_outage():
            site.pause(*ALL)
            token = tokens.development_token(pool.connection, "development")["access_token"]
            with pytest.raises(tokens.NoIssuer, match="no partition is serving"):
                tokens.set_token_lifetime(pool.connection, 1)
            for index in ALL:
                site.signal(index, "partition", signal.SIGCONT)
            pool.await_states(["SERVING"] * 3)
            return token

        with pool.client(token=token_from_an_outage()) as client:
            client.get_key("keys/signer")
        other = stack.enter_context(pool.client())
        (assignment,) = other.list_role_assignments("/", PRINCIPAL)
        other.create_role_assignment(PRINCIPAL, CRYPTO_USER.role_definition_id)
        other.delete_role_assignment(assignment.name)
        for request in (
            partial(tokens.development_token, name="development"),
            partial(tokens.development_attestation, claims={}, keys=[]),
            partial(tokens.set_token_lifetime, seconds=1),
        ):
            with pytest.raises(tokens.AdministratorDenied):
                request(pool.connection)
        done = mhsm("token", "--as=a", f"--output={tmp_path}/a", f"--data-dir={pool.directory}", check=False)
        assert done.returncode == 1
        assert "a role that can assign roles" in done.stderr
        with pool.client(token=token_from_an_outage()) as client, pytest.raises(PermissionDenied):
            client.get_key("keys/signer")
        other.create_role_assignment(PRINCIPAL, assignment.role_definition_id)
        assert token_of(pool, "alice")["access_token"]


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        ("not_enforced not_enforced denied", "denied"),
        ("unknown unknown granted", "granted"),
        ("not_enforced unknown unknown", "unknown"),
        ("unknown not_enforced not_enforced", "not_enforced"),
    ],
)
def test_only_a_majority_can_declare_the_pool_locked(states, expected):
    assert combine(map(RoleState, states.split()), 3) == expected
