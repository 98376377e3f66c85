"""The node agent's gRPC client, against a grpcio server."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import grpc
import pytest

from hsm_pool.common import settings
from hsm_pool.common.grpc_connection import tls_context
from hsm_pool.common.settings import Identity, NodeSettings, PartitionSettings
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.node.supervision import partition_admission
from hsm_pool.node.supervision.node_client import CallFailed, NodeClient
from hsm_pool.node.supervision.partition_admission import Admission, AdmissionWatch
from mhsm.node.v1.node_pb2 import GetAdmissionRequest, GetAdmissionResponse

SECONDS_MAX = 20.0
LARGEST = GetAdmissionResponse(number=2**64 - 1, incarnation=2**64 - 1)


class Server:
    """A partition's node endpoint with methods that echo, fail, hang or return a wrong response."""

    def __init__(self, partition: PartitionSettings) -> None:
        self.endpoint = partition.node_endpoint
        self.connections: set[str] = set()
        self.hanging = threading.Event()
        self._identity = partition.node_plane
        self.start()

    def start(self) -> None:
        methods = {
            "Echo": self._echo,
            "GetAdmission": self._get_admission,
            "Fail": lambda _, context: context.abort(grpc.StatusCode.UNAVAILABLE, "starting"),
            "Hang": self._hang,
            "Large": lambda *_: b"\x08\x01" * 10_000,
            "Malformed": lambda *_: b"\x08",
        }
        handlers = {name: grpc.unary_unary_rpc_method_handler(method) for name, method in methods.items()}
        service = grpc.method_handlers_generic_handler("mhsm.node.v1.NodeService", handlers)
        self._server = grpc.server(ThreadPoolExecutor(2), [service])
        own = self._identity
        pair = Path(own.key_file).read_bytes(), Path(own.certificate_file).read_bytes()
        credentials = grpc.ssl_server_credentials([pair], Path(own.ca_file).read_bytes(), True)
        self._server.add_secure_port(self.endpoint, credentials)
        self._server.start()

    def stop(self) -> None:
        self._server.stop(None).wait(SECONDS_MAX)

    def _echo(self, request: bytes, context: grpc.ServicerContext) -> bytes:
        self.connections.add(context.peer())
        return request

    def _get_admission(self, request: bytes, context: grpc.ServicerContext) -> bytes:
        """Report admission 1, and hold the calls of an agent that knows it."""
        parsed = GetAdmissionRequest.FromString(request)
        if parsed.known_number == 1 and parsed.wait_seconds:
            self._hang(request, context)
        return GetAdmissionResponse(number=1, incarnation=7).SerializeToString()

    def _hang(self, _: bytes, context: grpc.ServicerContext) -> bytes:
        self.hanging.set()
        ended = threading.Event()
        if context.add_callback(ended.set):
            ended.wait(SECONDS_MAX)
        return b""


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("pool") / "data"
    provision(directory, NewPool(attended=True, recoverable_days=7, etcd_binary="/etcd"))
    return directory / "nodes"


@pytest.fixture
def agent(nodes: Path) -> Identity:
    return settings.load(NodeSettings, nodes / "0/node.json").identity


@pytest.fixture
def server(nodes: Path) -> Iterator[Server]:
    started = Server(settings.load(PartitionSettings, nodes / "1/partition.json"))
    yield started
    started.stop()


@pytest.fixture
def client(server: Server, agent: Identity) -> NodeClient:
    return NodeClient(server.endpoint, tls_context(agent))


def echoes(client: NodeClient, message: GetAdmissionResponse = LARGEST) -> bool:
    return client.call("Echo", message, GetAdmissionResponse, SECONDS_MAX) == message


def test_an_agent_does_not_load_grpcio() -> None:
    program = "import sys, hsm_pool.node.__main__; sys.exit('grpc' in sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True, timeout=SECONDS_MAX)


def test_an_empty_message_is_a_response(client: NodeClient) -> None:
    assert echoes(client, GetAdmissionResponse())


def test_no_connection_delays_a_graceful_stop_after_a_call(client: NodeClient, server: Server) -> None:
    assert echoes(client)
    assert server._server.stop(2 * SECONDS_MAX).wait(SECONDS_MAX / 2)


@pytest.mark.parametrize("method", ["Fail", "Large", "Malformed", "Missing", "Hang"])
def test_a_failed_call_does_not_affect_the_next(client: NodeClient, method: str) -> None:
    assert echoes(client)
    with pytest.raises(CallFailed):
        client.call(method, LARGEST, GetAdmissionResponse, 0.05 if method == "Hang" else SECONDS_MAX)
    assert echoes(client)


def test_the_first_call_after_a_server_restart_succeeds(client: NodeClient, server: Server) -> None:
    assert echoes(client)
    server.stop()
    server.start()
    assert echoes(client)


def test_an_interrupted_call_fails_as_do_later_calls(client: NodeClient, server: Server) -> None:
    with ThreadPoolExecutor(1) as threads:
        call = threads.submit(client.call, "Hang", LARGEST, GetAdmissionResponse, SECONDS_MAX)
        assert server.hanging.wait(SECONDS_MAX)
        client.interrupt()
        with pytest.raises(CallFailed):
            call.result(SECONDS_MAX / 2)
    with pytest.raises(CallFailed, match="interrupted"):
        echoes(client)


def test_the_admission_watch_reports_an_admission_once_and_waits_for_the_next(
    server: Server, nodes: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(partition_admission, "_PAUSE_SECONDS", 0.01)
    node = replace(settings.load(NodeSettings, nodes / "0/node.json"), peer_node_endpoints=(server.endpoint,))
    with closing(AdmissionWatch(node, 0)) as watch:
        assert server.hanging.wait(SECONDS_MAX)
        assert watch.take() == Admission(1, 7, done=False)
        os.write(watch._writer, b"1 7\n")  # as the other partition's thread does
        assert watch.take() is None


def test_a_server_that_never_responds_times_out(agent: Identity) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        client = NodeClient(f"127.0.0.1:{silent.getsockname()[1]}", tls_context(agent))
        with pytest.raises(CallFailed, match="time"):
            client.call("Echo", LARGEST, GetAdmissionResponse, 0.05)


def test_a_server_of_another_ca_is_rejected(server: Server, agent: Identity, nodes: Path) -> None:
    context = tls_context(replace(agent, ca_file=str(nodes / "0/pki/peer-trusted.crt")))
    with pytest.raises(CallFailed, match="CERTIFICATE_VERIFY_FAILED"):
        echoes(NodeClient(server.endpoint, context))
    assert not server.connections
