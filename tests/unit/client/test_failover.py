"""Protocol tests of both clients against scripted servers: routing, retries and raised errors.

The servers are not a real pool (see protocol_server.py).
"""

from __future__ import annotations

import asyncio
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import grpc
import pytest
from grpc_status import rpc_status

from hsm_pool import errors
from hsm_pool.client import calls
from hsm_pool.client.aio import AsyncPool
from hsm_pool.client.errors import CallIndefinite, PoolUnreachable, SignatureInvalid
from hsm_pool.client.pool import Pool
from hsm_pool.client.transport import hedging, retry
from hsm_pool.errors import BY_REASON, AvailabilityError, InternalError, MHSMError
from hsm_pool.partition.api.grpc.errors import error_status
from mhsm.crypto.v1 import crypto_pb2
from mhsm.keys.v1 import keys_pb2
from tests.unit.client.protocol_server import Servers, fail_with, refuse, respond

DIGEST = bytes(32)
SIGN = ("k", "ES256", DIGEST)
AES = {"key_type": keys_pb2.KEY_TYPE_OCT, "size_bits": 256}
Call = Callable[..., Any]

pytestmark = [pytest.mark.usefixtures("long_timeouts"), pytest.mark.slow]


def test_partitions_take_turns(servers: Servers, open_client: Callable[..., Call]) -> None:
    call = open_client()
    for _ in range(6):
        call("sign", *SIGN)
    assert servers.count("Sign") == [2, 2, 2]


def test_a_request_id_is_stable_across_retries_and_unique_per_call(
    servers: Servers, open_client: Callable[..., Call]
) -> None:
    """G1/G2: this is what makes it safe to retry a mutation whose outcome is unknown."""
    call = open_client()
    servers.partitions[0].script = fail_with(grpc.StatusCode.UNAVAILABLE)
    servers.partitions[1].script = refuse(errors.CommitUnknown)
    for index in range(2):
        call("create_key", f"k{index}", **AES)
    call("create_key", "given", request_id="d9b0f1a8-0000-4000-8000-000000000000", **AES)
    ids: dict[str, set[str]] = {}
    tries: dict[str, int] = {}
    for partition in servers.partitions:
        for request in partition.requests("CreateKey"):
            ids.setdefault(request.key_id, set()).add(request.request_id)
            tries[request.key_id] = tries.get(request.key_id, 0) + 1
    assert tries["k0"] == 3
    assert all(len(used) == 1 for used in ids.values())
    assert len(set.union(*ids.values())) == 3
    assert ids["given"] == {"d9b0f1a8-0000-4000-8000-000000000000"}


def test_an_indefinite_error_carries_the_request_id(
    servers: Servers, open_client: Callable[..., Call]
) -> None:
    servers.script(refuse(errors.KeyExists))
    servers.partitions[0].script = refuse(errors.CommitUnknown)
    with pytest.raises(errors.CommitUnknown) as raised:
        open_client()("create_key", "k", **AES)
    (sent,) = {request.request_id for one in servers.partitions for request in one.requests("CreateKey")}
    assert raised.value.metadata["request_id"] == sent


@pytest.mark.parametrize("reason", sorted(BY_REASON))
def test_only_errors_that_may_differ_on_another_partition_are_retried(
    servers: Servers, open_client: Callable[..., Call], reason: str
) -> None:
    """For every reason: 1 attempt for a rejection, 3 for a pool-wide state, more for the rest."""
    kind = BY_REASON[reason]
    behaviour = refuse(kind)
    servers.script(lambda *of: behaviour(*of) if sum(servers.count("CreateKey")) <= 3 else None)
    call = open_client()
    if issubclass(kind, AvailabilityError | InternalError):
        call("create_key", "k", **AES)
        assert sum(servers.count("CreateKey")) == 4
        return
    with pytest.raises(MHSMError) as raised:
        call("create_key", "k", **AES)
    assert type(raised.value) is kind
    tried_on_each = {errors.NotActivated, errors.PoolLocked, errors.VersionUnreadable}
    assert sum(servers.count("CreateKey")) == (3 if kind in tried_on_each else 1)


def test_the_client_honors_the_retry_delay_of_an_overloaded_pool(
    servers: Servers, open_client: Callable[..., Call]
) -> None:
    """Each partition rejects once with RetryInfo; none is retried before that delay."""
    seen: list[float] = []

    def script(method: str, _: Any, context: grpc.ServicerContext) -> None:
        seen.append(time.monotonic())
        if len(seen) <= 3:
            refused = errors.Overloaded("too many").retry_after(0.3)
            context.abort_with_status(rpc_status.to_status(error_status(refused)))

    call = open_client()
    servers.script(script)
    call("sign", *SIGN)
    assert servers.count("Sign") in ([2, 1, 1], [1, 2, 1], [1, 1, 2])
    assert seen[3] - seen[2] >= 0.3


def test_a_call_ends_at_its_deadline(servers: Servers, open_client: Callable[..., Call]) -> None:
    servers.script(refuse(errors.NotFresh))
    call = open_client(timeout_seconds=0.8)
    began = time.monotonic()
    with pytest.raises((errors.NotFresh, CallIndefinite)):  # the last attempt may time out
        call("sign", *SIGN)
    assert time.monotonic() - began < 30
    assert sum(servers.count("Sign")) < 60, "tries are spaced by growing pauses"


def test_an_unavailable_partition_is_health_checked_before_reuse(
    servers: Servers, open_client: Callable[..., Call], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retry, "UNHEALTHY_SECONDS", 0.1)
    sick = servers.partitions[1]
    sick.script = fail_with(grpc.StatusCode.UNAVAILABLE, health=False)
    call = open_client()
    for _ in range(12):
        call("sign", *SIGN)
    assert servers.count("Sign")[1] == 1
    sick.script = respond
    deadline = time.monotonic() + 60
    while servers.count("Sign")[1] == 1 and time.monotonic() < deadline:
        call("sign", *SIGN)
    assert [method for method, _ in sick.calls][-2:] == ["Check", "Sign"]


@pytest.fixture
def mute_endpoint() -> Iterator[str]:
    """A port that accepts connections and sends nothing, like a process paused before the handshake."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


def test_a_partition_without_a_handshake_was_sent_nothing(
    servers: Servers, open_client: Callable[..., Call], mute_endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hedging, "INITIAL_DELAY_SECONDS", 0.5)
    connection = servers.at({0: mute_endpoint})
    open_client(connection)("create_key", "k", **AES)
    assert servers.count("CreateKey")[0] == 0
    assert sum(servers.count("CreateKey")) == 1
    everywhere = servers.at(dict.fromkeys(range(3), mute_endpoint))
    monkeypatch.setattr(hedging, "INITIAL_DELAY_SECONDS", 0.1)
    with pytest.raises((PoolUnreachable, CallIndefinite)):
        open_client(everywhere, timeout_seconds=0.5)("create_key", "k", **AES)


def test_a_client_certificate_from_another_ca_is_rejected(
    servers: Servers, open_client: Callable[..., Call]
) -> None:
    with pytest.raises((PoolUnreachable, CallIndefinite)):
        open_client(client="foreigner", timeout_seconds=1.0)("create_key", "k", **AES)
    assert servers.count("CreateKey") == [0, 0, 0]


class _Cutter:
    """Forwards one connection, and cuts it with a reset."""

    def __init__(self, port: int) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.endpoint = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._port = port
        self._ends: list[socket.socket] = []
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        inner, _ = self._listener.accept()
        outer = socket.create_connection(("127.0.0.1", self._port))
        self._ends = [inner, outer]
        for source, target in ((inner, outer), (outer, inner)):
            threading.Thread(target=self._pump, args=(source, target), daemon=True).start()

    @staticmethod
    def _pump(source: socket.socket, target: socket.socket) -> None:
        try:
            while chunk := source.recv(65536):
                target.sendall(chunk)
        except OSError:
            return

    def cut(self) -> None:
        self._listener.close()
        for end in self._ends:
            end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            end.shutdown(socket.SHUT_RD)  # wakes the pump, which holds the socket open
            end.close()


def test_a_connection_reset_after_the_request_is_indefinite(
    servers: Servers, open_client: Callable[..., Call]
) -> None:
    """A definite error would be wrong, because the server has the request (Jepsen's rule)."""
    target = servers.partitions[0]
    target.script = target.hang
    cutter = _Cutter(target.port)

    def cut_when_entered() -> None:
        target.entered.wait(60)
        cutter.cut()

    thread = threading.Thread(target=cut_when_entered)
    thread.start()
    with pytest.raises(CallIndefinite) as raised:
        open_client(servers.at({0: cutter.endpoint}), partition=0)("create_key", "k", **AES)
    thread.join(60)
    assert not raised.value.definite
    assert servers.count("CreateKey") == [1, 0, 0]


def test_starting_a_ceremony_is_not_retried_or_failed_over(
    servers: Servers, open_client: Callable[..., Call]
) -> None:
    """G4: a ceremony lives in one partition; after a lost response the caller must check its status."""
    servers.partitions[1].script = fail_with(grpc.StatusCode.UNAVAILABLE)
    with pytest.raises(CallIndefinite):
        open_client()("download_security_domain", [b"x"], 2, None, 1)
    assert servers.count("DownloadSecurityDomain") == [0, 1, 0]


def test_a_pinned_client_tries_once_and_nowhere_else(
    servers: Servers, open_client: Callable[..., Call]
) -> None:
    call = open_client(partition=2)
    servers.partitions[2].script = refuse(errors.NotFresh)
    with pytest.raises(errors.NotFresh):
        call("sign", *SIGN)
    assert servers.count("Sign") == [0, 0, 1]
    batch = crypto_pb2.StreamOperationsRequest(correlation_id=7)
    assert [response.correlation_id for response in call("stream", [batch])] == [7]
    assert servers.count("StreamOperations") == [0, 0, 1], "a stream goes to the pinned partition too"


def test_a_timeout_bounds_the_calls_that_name_a_partition(
    servers: Servers, open_client: Callable[..., Call]
) -> None:
    servers.script(servers.partitions[0].hang)
    call = open_client(timeout_seconds=0.3)
    for method, arguments in (("partition_status", (1,)), ("init_recovery", (1,))):
        began = time.monotonic()
        with pytest.raises(CallIndefinite):
            call(method, *arguments)
        assert time.monotonic() - began < 30, method


def test_a_signature_that_does_not_verify_is_an_error_after_one_try(
    servers: Servers, open_client: Callable[..., Call]
) -> None:
    call = open_client()
    with pytest.raises(SignatureInvalid) as raised:
        call("verify", "k", "ES256", DIGEST, bytes(64))
    assert raised.value.definite
    assert sum(servers.count("Verify")) == 1
    assert call("verify_batch", "k", "ES256", [(DIGEST, bytes(64))] * 2) == [False, False]


def test_a_verify_response_with_the_wrong_item_count_never_verifies(
    servers: Servers, open_client: Callable[..., Call]
) -> None:
    for valid in ([], [True, True], [True, False]):
        servers.script(lambda *_, valid=valid: crypto_pb2.VerifyResponse(valid=valid))
        with pytest.raises(SignatureInvalid):
            open_client()("verify", "k", "ES256", DIGEST, bytes(64))


def test_keys_are_wrapped_in_batches(servers: Servers, open_client: Callable[..., Call]) -> None:
    call = open_client()
    assert call("wrap_key_batch", "k", "A256KW", [b"a", b"b"]) == [b"a", b"b"]
    assert call("unwrap_key_batch", "k", "A256KW", [b"a", b"b"]) == [b"a", b"b"]
    assert sum(servers.count("WrapKey")) == sum(servers.count("UnwrapKey")) == 1


def _endless() -> Iterator[crypto_pb2.StreamOperationsRequest]:
    number = 0
    while True:
        number += 1
        yield crypto_pb2.StreamOperationsRequest(correlation_id=number)


def test_closing_a_stream_early_ends_it_at_the_server(servers: Servers) -> None:
    """An open stream occupies one of the partition's few stream threads."""
    with Pool(servers.connection) as pool:
        stream = pool.stream(_endless(), partition=0)
        assert next(stream).correlation_id == 1
        stream.close()
        assert servers.partitions[0].stream_ended.wait(60)

    async def leave() -> None:
        async with AsyncPool(servers.connection) as pool:
            stream = pool.stream(_endless(), partition=1)
            assert (await anext(stream)).correlation_id == 1
            await stream.aclose()
            assert await asyncio.to_thread(servers.partitions[1].stream_ended.wait, 60)

    asyncio.run(leave())


def test_a_call_does_not_show_the_key_material_it_carries() -> None:
    """G3: logging a call, or a traceback with its locals, must not log a key."""
    shown = repr(calls.import_key("k", key_bytes=b"sixteen-secret-b"))
    assert "sixteen-secret" not in shown
    assert "ImportKey" in shown
