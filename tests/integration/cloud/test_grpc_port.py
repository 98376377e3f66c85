"""``mhsm up --grpc-port`` on a real pool: what the port serves, to which callers, and its failover."""

from __future__ import annotations

import asyncio
import json
import signal
import time
from contextlib import closing
from unittest.mock import AsyncMock, Mock

import grpc
import pytest
from azure.core.credentials import AccessToken
from joserfc import jwt
from joserfc.jwk import ECKey

from hsm_pool import limits
from hsm_pool.client.aio import AsyncPool
from hsm_pool.client.connection import Connection, NoClient
from hsm_pool.client.pool import Pool
from hsm_pool.client.tokens import development_token
from hsm_pool.data_directory import development_client
from hsm_pool.errors import PermissionDenied, Unauthenticated
from mhsm.secrets.v1 import secrets_pb2, secrets_pb2_grpc
from tests.support.every_method import SERVICES, WATCH, described_methods, outcome
from tests.support.fabric_access import Fabric
from tests.support.gateway_client import GatewayClient
from tests.support.reserved_ports import reserved_ports
from tests.support.running_pool import mhsm, until
from tests.support.stock_grpc import FOUR_BYTES, OWN_CONNECTION, RANDOM, SECONDS

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]

ADDRESS = "127.0.0.2"


class Port:
    def __init__(self, make_pool, exported):
        (number,) = reserved_ports(1)
        options = ("--activate", f"--listen={ADDRESS}", f"--grpc-port={number}", f"--export-ca={exported}")
        self.pool = make_pool(attended=False, options=options)
        self.endpoint, self.ca_file = f"{ADDRESS}:{number}", exported / "mhsm-ca.crt"
        self.settings = json.loads((exported / "mhsm-grpc.json").read_text())
        self.connection = Connection.to_grpc_port(self.endpoint, self.ca_file)
        self.token = GatewayClient(self.pool.directory).token("https://managedhsm.azure.net")

    def channel(self, token=None):
        tls = grpc.ssl_channel_credentials(self.ca_file.read_bytes())
        if token:
            tls = grpc.composite_channel_credentials(tls, grpc.access_token_call_credentials(token))
        config = "grpc.service_config", json.dumps(self.settings["service_config"])
        return grpc.secure_channel(
            self.endpoint, tls, [*self.settings["channel_options"].items(), config, OWN_CONNECTION[0]]
        )


@pytest.fixture(scope="module")
def port(make_pool, tmp_path_factory):
    port = Port(make_pool, tmp_path_factory.mktemp("certs"))
    yield port
    port.pool.down()


def test_only_client_services_are_served_and_each_needs_a_token(port):
    with port.channel() as anonymous, port.channel(port.token) as signed_in:
        for method, streaming in described_methods().items():
            if "client" not in SERVICES[method.split("/")[1]][0]:
                assert outcome(signed_in, method, streaming=streaming) == "UNIMPLEMENTED", method
            elif method != WATCH:
                assert outcome(anonymous, method, streaming=streaming) == "UNAUTHENTICATED", method


def test_both_python_clients_work_with_the_roles_of_their_token(port):
    async def random_bytes():
        async with AsyncPool(port.connection, token=port.token) as client:
            return await client.random_bytes(4)

    assert len(asyncio.run(random_bytes())) == 4
    without_role = development_token(port.pool.connection, "intern")["access_token"]
    with Pool(port.connection, token=without_role) as client, pytest.raises(PermissionDenied):
        client.random_bytes(4)
    with pytest.raises(NoClient, match="only bearer tokens"):
        Pool(port.connection)


class ShortLivedCredential:
    """Signs tokens that the pool accepts for a few seconds, including its allowance for clock skew."""

    def __init__(self, port):
        key_file = port.pool.directory / "token-issuer/signing-key.json"
        self._key = ECKey.import_key(json.loads(key_file.read_text()))
        issued = development_token(port.pool.connection, development_client.NAME)
        self._template = jwt.decode(issued["access_token"], self._key)
        self.issued = []

    def get_token(self, scope):
        assert scope == "https://managedhsm.azure.net/.default"
        expires_on = int(time.time()) + 4
        claims = {**self._template.claims, "exp": expires_on - limits.TOKEN_SKEW_SECONDS}
        self.issued.append(AccessToken(jwt.encode(self._template.header, claims, self._key), expires_on))
        return self.issued[-1]

    def expired(self):
        return [token for token, expires_on in self.issued if expires_on < time.time() - 0.5]


def test_clients_keep_signing_across_three_token_expiries(port):
    credentials = [ShortLivedCredential(port) for _ in range(3)]
    asynchronous = Mock(get_token=AsyncMock(side_effect=credentials[2].get_token))
    sign = ("keys/renewal", "ES256", bytes(32))  # streamed, and a stream outlives its token

    async def run(client):
        async with (
            AsyncPool(port.connection, credential=credentials[1]) as first,
            AsyncPool(port.connection, credential=asynchronous) as second,
            asyncio.timeout(60),
        ):
            while any(len(credential.expired()) < 3 for credential in credentials):
                await asyncio.gather(
                    asyncio.to_thread(client.sign, *sign), first.sign(*sign), second.sign(*sign)
                )

    with Pool(port.connection, credential=credentials[0]) as client:
        client.create_key("renewal", key_type="EC", curve="P-256")
        asyncio.run(run(client))
    with Pool(port.connection, token=credentials[0].expired()[2]) as client, pytest.raises(Unauthenticated):
        client.sign(*sign)


def test_a_caller_cannot_choose_its_address(port):
    directory = f"--data-dir={port.pool.directory}"
    mhsm("vault", "create", "kv1", directory)
    claimed = [("x-forwarded-for", "10.1.2.3"), ("x-real-ip", "10.1.2.3"), ("forwarded", "for=10.1.2.3")]
    request = secrets_pb2.GetSecretRequest(name="vaults/kv1/secrets/missing")
    with port.pool.client("administrator") as administrator, port.channel(port.token) as channel:
        get = secrets_pb2_grpc.SecretServiceStub(channel).GetSecret
        for network, code in (("10.0.0.0/8", "PERMISSION_DENIED"), ("127.0.0.1/32", "NOT_FOUND")):
            administrator.update_vault("kv1", allowed_networks=[network])
            assert get.future(request, metadata=claimed, timeout=SECONDS).code().name == code

    def audited():
        printed = mhsm("audit", "query", "--operation=SecretGet", "--json", directory).stdout
        records = [json.loads(line) for line in printed.splitlines()]
        return len(records) >= 2 and records

    assert {record["callerIpAddress"] for record in until(audited, 60, "audit records")} == {"127.0.0.1"}


@pytest.mark.parametrize("fault", ["drain", "pause", "kill"])
def test_no_call_fails_when_each_partition_is_lost_in_turn(port, fault):
    pool = port.pool
    with (
        port.channel(port.token) as channel,
        Pool(port.connection, token=port.token) as client,
        closing(Fabric(pool)) as fabric,
    ):

        def call():
            for _ in range(20):
                assert channel.unary_unary(RANDOM)(FOUR_BYTES, timeout=SECONDS)
                assert client.random_bytes(4)

        for index in range(3):
            call()
            if fault == "drain":
                fabric.drain_now(index)
                call()
                fabric.resume(index)
            elif fault == "pause":
                with pool.paused(index, "partition"):
                    call()
            else:
                assert pool.send_signal(index, "partition", signal.SIGKILL)
                call()
            pool.await_states(["SERVING"] * 3)
