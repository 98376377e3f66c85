"""With a proxy in the environment, loopback and the pool's own processes are still reached directly.

Each client is pointed at a port that only listens. A direct connection starts with a TLS handshake or,
without TLS, with the HTTP/2 preface; a proxied connection never arrives.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import grpc
import pytest

from fabric_controller import enclave_client
from fabric_controller.enclave_client import EnclaveClient
from fabric_controller.settings import load as load_fabric_settings
from hsm_pool import limits
from hsm_pool.client import tokens
from hsm_pool.client.connection import ClientIdentity, Connection
from hsm_pool.client.transport import channels
from hsm_pool.common import settings
from hsm_pool.common.settings import NodeSettings, PartitionSettings, Peer, TraceSettings
from hsm_pool.errors import MHSMError
from hsm_pool.node.etcd.disk_rule import Membership
from hsm_pool.node.node_agent import exit_notice, partition_admission
from hsm_pool.node.node_agent.exit_notice import ExitNotices
from hsm_pool.node.node_agent.partition_admission import AdmissionWatch
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.partition.observability.traces import Tracing
from hsm_pool.partition.runtime import peer_client
from hsm_pool.partition.runtime.peer_client import PeerCosigning
from hsm_pool.partition.store import etcd_client
from hsm_pool.partition.store.etcd_client import EtcdClient, EtcdError
from hsm_pool.partition.tokens.issuer_keys import IssuerKeys
from mhsm.peer.v1 import peer_pb2

SECONDS_MAX = 20
BOUNDS = (
    (enclave_client, "CALL_SECONDS"),
    (exit_notice, "_CALL_SECONDS"),
    (partition_admission, "_CALL_SECONDS"),
    (peer_client, "_CALL_SECONDS"),
    (etcd_client, "CALL_SECONDS"),
    (limits, "TOKEN_KEYS_FETCH_SECONDS"),
    (tokens, "_TIMEOUT_SECONDS"),
)
"""Timeout for each client's first TLS handshake, which may be slow on a busy machine."""
_TLS, _HTTP_2 = b"\x16", b"P"


@pytest.fixture(scope="module")
def data_directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create the data directory of a pool that never runs: its certificates and settings."""
    directory = tmp_path_factory.mktemp("pool") / "data"
    provision(directory, NewPool(attended=True, recoverable_days=7, etcd_binary="/etcd"))
    return directory


@pytest.fixture
def port(monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """Listen on a port, and configure a proxy at a closed port."""
    with socket.create_server(("127.0.0.1", 0)) as listening, socket.socket() as closed:
        listening.settimeout(SECONDS_MAX)
        closed.bind(("127.0.0.1", 0))
        for name in ("http_proxy", "https_proxy", "grpc_proxy", "all_proxy"):
            for variable in (name, name.upper()):
                monkeypatch.setenv(variable, f"http://127.0.0.1:{closed.getsockname()[1]}")
        for module, bound in BOUNDS:
            monkeypatch.setattr(module, bound, SECONDS_MAX)
        for name in ("no_proxy", "NO_PROXY", "no_grpc_proxy"):
            monkeypatch.delenv(name, raising=False)
        yield listening


def partition(data_directory: Path) -> PartitionSettings:
    return settings.load(PartitionSettings, data_directory / "nodes/0/partition.json")


def node(data_directory: Path, endpoint: str) -> NodeSettings:
    found = settings.load(NodeSettings, data_directory / "nodes/0/node.json")
    return replace(found, peer_node_endpoints=(endpoint,))


def connection(data_directory: Path, endpoint: str) -> Connection:
    identity = ClientIdentity(
        str(data_directory / "clients/application.crt"), str(data_directory / "clients/application.key")
    )
    found = SimpleNamespace(
        client_ca_file=str(data_directory / "pki/client-ca.crt"),
        clients={"application": identity, "administrator": identity},
        partitions=[SimpleNamespace(endpoint=endpoint, token_endpoint=endpoint)],
        is_machine_directory=False,
        server_name="",
        token_issuer={"issuer": f"https://{endpoint}"},
        issuer_urls=[f"https://{endpoint}"],
    )
    return cast("Connection", found)


def by_client(data_directory: Path, endpoint: str) -> None:
    _connect(
        channels.open_channels(
            connection(data_directory, endpoint), "application", None, grpc.secure_channel
        )[0]
    )


def by_client_with_token(data_directory: Path, endpoint: str) -> None:
    _connect(
        channels.open_channels(connection(data_directory, endpoint), "", "token", grpc.secure_channel)[0]
    )


def _connect(channel: grpc.Channel) -> None:
    with channel, contextlib.suppress(grpc.RpcError):
        channel.unary_unary("/any")(b"", timeout=SECONDS_MAX)


def by_store(data_directory: Path, endpoint: str) -> None:
    store = EtcdClient(replace(partition(data_directory).store, endpoints=(endpoint,)))
    with contextlib.closing(store), contextlib.suppress(EtcdError):
        store.member_status(0)


def by_peer(data_directory: Path, endpoint: str) -> None:
    cosigning = PeerCosigning(replace(partition(data_directory), peers=(Peer(1, endpoint, endpoint),)))
    with contextlib.closing(cosigning), contextlib.suppress(MHSMError):
        cosigning(1, peer_pb2.CosignRequest())


def by_exit_notice(data_directory: Path, endpoint: str) -> None:
    notices = ExitNotices(node(data_directory, endpoint))
    notices.send(1)
    notices.close()


def by_admission(data_directory: Path, endpoint: str) -> AdmissionWatch:
    return AdmissionWatch(node(data_directory, endpoint), 0, lambda: Membership.ADDED, lambda _: None)


def by_controller(data_directory: Path, endpoint: str) -> None:
    found = load_fabric_settings(data_directory / "fabric/fabric.json")
    controller = EnclaveClient(
        replace(found, partitions=(replace(found.partitions[0], enclave_endpoint=endpoint),))
    )
    with controller:
        controller.get_status_of_all()


def by_traces(_data_directory: Path, endpoint: str) -> None:
    tracing = Tracing(TraceSettings(endpoint), "0" * 32, 1)
    tracing.end(tracing.begin("/any", ()), "OK")
    tracing.close()


def by_issuer_keys(data_directory: Path, endpoint: str) -> None:
    IssuerKeys(f"https://{endpoint}/keys", str(data_directory / "pki/client-ca.crt"))._renew()


def by_token_request(data_directory: Path, endpoint: str) -> None:
    with contextlib.suppress(tokens.NoIssuer):
        tokens.development_attestation(connection(data_directory, endpoint), {}, [])


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("call", "begins"),
    [
        (by_client, _TLS),
        (by_client_with_token, _TLS),
        (by_store, _TLS),
        (by_peer, _TLS),
        (by_exit_notice, _TLS),
        (by_admission, _TLS),
        (by_controller, _TLS),
        (by_traces, _HTTP_2),
        (by_issuer_keys, _TLS),
        (by_token_request, _TLS),
    ],
)
def test_loopback_connections_bypass_the_proxy(
    data_directory: Path, port: socket.socket, call: Callable[[Path, str], Any], begins: bytes
) -> None:
    endpoint = f"127.0.0.1:{port.getsockname()[1]}"
    with ThreadPoolExecutor(1) as thread:
        calling = thread.submit(call, data_directory, endpoint)
        try:
            with port.accept()[0] as reached:
                reached.settimeout(SECONDS_MAX)
                assert reached.recv(1) == begins
        finally:
            port.close()
            if opened := calling.result():
                opened.close()


@pytest.mark.parametrize(
    ("endpoint", "direct"),
    [
        ("127.0.0.1:1", True),
        ("127.8.9.1:1", True),
        ("localhost:1", True),
        ("[::1]:1", True),
        ("10.0.0.1:1", False),
        ("pool.example:1", False),
    ],
)
def test_a_remote_pool_may_be_reached_through_a_proxy(endpoint: str, direct: bool) -> None:
    assert (("grpc.enable_http_proxy", 0) in channels.options_for(endpoint)) == direct
