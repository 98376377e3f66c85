"""The single-call gRPC connection and the store client's pool of them, against a grpcio server."""

from __future__ import annotations

import os
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import grpc
import pytest

from hsm_pool.common import grpc_connection, grpc_headers, settings
from hsm_pool.common.grpc_connection import GrpcConnection, StatusError, tls_context
from hsm_pool.common.settings import Identity, NodeSettings, PartitionSettings
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.partition.store.member_connections import MemberConnections

SECONDS_MAX = 20.0
BYTES_MAX = 1024 * 1024
ECHO, FAIL, HANG, REPEAT = (f"/test.Service/{name}" for name in ("Echo", "Fail", "Hang", "Repeat"))


def later() -> float:
    return time.monotonic() + SECONDS_MAX


class Server:
    """Serves methods that echo, fail with the requested code, hang, or repeat the request ten times."""

    def __init__(self, partition: PartitionSettings) -> None:
        self.endpoint = partition.node_endpoint
        self.identity = partition.node_plane
        self.connections: set[str] = set()
        self.hanging = threading.Event()
        self.start()

    def start(self) -> None:
        unary = grpc.unary_unary_rpc_method_handler
        handlers = {
            "Echo": unary(self._echo),
            "Fail": unary(lambda code, context: context.abort(grpc.StatusCode[code.decode()], "x" * 300)),
            "Hang": unary(self._hang),
            "Repeat": grpc.stream_stream_rpc_method_handler(lambda requests, _: iter([next(requests)] * 10)),
        }
        self._server = grpc.server(
            ThreadPoolExecutor(2), [grpc.method_handlers_generic_handler("test.Service", handlers)]
        )
        own = self.identity
        pair = Path(own.key_file).read_bytes(), Path(own.certificate_file).read_bytes()
        credentials = grpc.ssl_server_credentials([pair], Path(own.ca_file).read_bytes(), True)
        self._server.add_secure_port(self.endpoint, credentials)
        self._server.start()

    def stop(self) -> None:
        self._server.stop(None).wait(SECONDS_MAX)

    def _echo(self, request: bytes, context: grpc.ServicerContext) -> bytes:
        self.connections.add(context.peer())
        return request

    def _hang(self, _: bytes, context: grpc.ServicerContext) -> bytes:
        ended = threading.Event()
        self.hanging.set()
        if context.add_callback(ended.set):
            ended.wait(SECONDS_MAX)
        return b""


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("pool") / "data"
    provision(directory, NewPool(attended=True, recoverable_days=7, etcd_binary="/etcd"))
    return directory / "nodes"


@pytest.fixture
def identity(nodes: Path) -> Identity:
    return settings.load(NodeSettings, nodes / "0/node.json").identity


@pytest.fixture
def server(nodes: Path) -> Iterator[Server]:
    started = Server(settings.load(PartitionSettings, nodes / "1/partition.json"))
    yield started
    started.stop()


@pytest.fixture
def connection(server: Server, identity: Identity) -> Iterator[GrpcConnection]:
    with closing(GrpcConnection(server.endpoint, tls_context(identity), later(), BYTES_MAX)) as opened:
        yield opened


@pytest.fixture
def connections(server: Server, identity: Identity) -> Iterator[MemberConnections]:
    with closing(MemberConnections(server.endpoint, tls_context(identity), BYTES_MAX)) as opened:
        yield opened


def call(connections: MemberConnections, path: str = ECHO, seconds: float = SECONDS_MAX) -> bytes:
    deadline = time.monotonic() + seconds
    with connections.borrow(deadline) as borrowed:
        return borrowed.call(path, b"request", deadline)


def test_calls_continue_beyond_the_flow_control_windows(connection: GrpcConnection) -> None:
    for size in (0, 1, 16_379, 16_380, 65_535, *[BYTES_MAX] * 6):
        request = os.urandom(size)
        assert connection.call(ECHO, request, later()) == request
        assert connection.is_ready()


def test_a_stream_continues_beyond_the_flow_control_windows(connection: GrpcConnection) -> None:
    request, responses = os.urandom(BYTES_MAX), []
    with pytest.raises(StatusError):
        responses += connection.stream(REPEAT, request, SECONDS_MAX, SECONDS_MAX)
    assert responses == [request] * 10


def test_every_error_code_is_reported_by_name(connection: GrpcConnection) -> None:
    for name in 2 * [code.name for code in grpc.StatusCode if code is not grpc.StatusCode.OK]:
        with pytest.raises(StatusError, match=f"^{name}$"):
            connection.call(FAIL, name.encode(), later())


def test_a_truncated_header_block_has_no_error_code() -> None:
    """G1: "13" must not be read as "1", nor anything as INVALID_ARGUMENT, which means nothing was changed."""
    block = b"\x20\x88\x00\x0bgrpc-status\x0213"
    assert grpc_headers.error_code(block) == "INTERNAL"
    assert {grpc_headers.error_code(block[:end]) for end in range(len(block))} == {"UNKNOWN"}


def test_long_header_values_are_encoded_correctly(connection: GrpcConnection) -> None:
    """The authority can be a host name of up to 253 characters."""
    for length in (126, 127, 128, 254, 255, 260):
        connection._endpoint = "a" * length
        assert connection.call(ECHO, b"request", later()) == b"request"


def test_an_oversized_response_is_rejected(connection: GrpcConnection) -> None:
    with pytest.raises(ConnectionError, match="oversized"):
        connection.call(ECHO, bytes(BYTES_MAX + 1), later())


def test_a_silent_stream_stays_open_while_pings_are_answered(
    connection: GrpcConnection, monkeypatch: pytest.MonkeyPatch
) -> None:
    handle = connection._handle_connection_frame

    def stop_at_reply(kind: int, flags: int, payload: bytes) -> None:
        if (kind, flags) == (grpc_connection._PING, grpc_connection._ACK):
            raise InterruptedError
        handle(kind, flags, payload)

    monkeypatch.setattr(connection, "_handle_connection_frame", stop_at_reply)
    with pytest.raises(InterruptedError):
        next(connection.stream(HANG, b"", 0.02, SECONDS_MAX))


def test_a_stream_fails_if_a_ping_is_not_answered(server: Server, identity: Identity) -> None:
    """A sleeping partition relies on this to notice that it is cut off from etcd."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(server.identity.certificate_file, server.identity.key_file)
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as threads:
        listener.settimeout(SECONDS_MAX)
        accepted = threads.submit(lambda: context.wrap_socket(listener.accept()[0], server_side=True))
        endpoint = f"127.0.0.1:{listener.getsockname()[1]}"
        opened = GrpcConnection(endpoint, tls_context(identity), later(), BYTES_MAX)
        with closing(opened), accepted.result(), pytest.raises(TimeoutError):
            next(opened.stream(REPEAT, b"", 0.02, 0.02))


def test_a_server_of_another_ca_or_address_is_rejected(
    server: Server, identity: Identity, nodes: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    context = tls_context(replace(identity, ca_file=str(nodes / "0/pki/peer-trusted.crt")))
    with pytest.raises(ssl.SSLCertVerificationError):
        GrpcConnection(server.endpoint, context, later(), BYTES_MAX)
    host, _, port = server.endpoint.rpartition(":")
    plain = socket.create_connection((host, int(port)), SECONDS_MAX)
    monkeypatch.setattr(socket, "create_connection", lambda *_: plain)
    with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
        GrpcConnection(f"other.invalid:{port}", tls_context(identity), later(), BYTES_MAX)


def test_a_connection_is_reused_unless_its_call_failed(
    connections: MemberConnections, server: Server
) -> None:
    assert call(connections) == call(connections) == b"request"
    assert len(server.connections) == 1
    with pytest.raises((TimeoutError, StatusError, ConnectionError)):  # either side notices the deadline
        call(connections, HANG, 0.05)
    assert call(connections) == b"request"
    assert len(server.connections) == 2


def test_a_stopped_server_fails_calls_until_it_restarts(
    connections: MemberConnections, server: Server
) -> None:
    call(connections)
    server.stop()
    server.start()
    assert call(connections) == b"request"
    server.stop()
    with pytest.raises(ConnectionError, match="not reachable"):
        call(connections)
    server.start()
    assert call(connections) == b"request"


def test_a_blocked_call_delays_no_other_and_ends_on_close(
    connections: MemberConnections, server: Server
) -> None:
    with ThreadPoolExecutor(1) as threads:
        blocked = threads.submit(call, connections, HANG)
        assert server.hanging.wait(SECONDS_MAX)
        assert call(connections) == b"request"
        connections.close()
        assert isinstance(blocked.exception(), ConnectionError | ssl.SSLError)
    with pytest.raises(ConnectionError):
        call(connections)


def test_a_blocked_name_lookup_does_not_outlast_the_deadline(
    connections: MemberConnections, monkeypatch: pytest.MonkeyPatch
) -> None:
    released, lookups = threading.Event(), []

    def look_up(*address: object) -> list[object]:
        lookups.append(address)
        released.wait(SECONDS_MAX)
        return []

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    for _ in range(2):
        with pytest.raises(TimeoutError):
            call(connections, seconds=0.02)
    released.set()
    assert len(lookups) <= 1
