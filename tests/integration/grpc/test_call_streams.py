"""A call on a StreamCalls stream is authorized, admitted, audited and measured like a unary call."""

from __future__ import annotations

import json
import queue
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import Any
from unittest.mock import Mock

import grpc
import pytest

from hsm_pool import limits
from hsm_pool.client import calls, stubs
from hsm_pool.client.errors import from_rpc, from_status
from hsm_pool.client.tokens import development_token
from hsm_pool.errors import (
    AuditUnavailable,
    InternalError,
    MHSMError,
    Overloaded,
    PermissionDenied,
    Unauthenticated,
)
from hsm_pool.partition.api.grpc.call_streams import CallStreams
from hsm_pool.partition.api.grpc.call_watch import CallWatch
from hsm_pool.partition.api.grpc.identities import TokenIdentities
from hsm_pool.partition.audit import query
from hsm_pool.partition.core.access.roles import CRYPTO_USER
from hsm_pool.partition.observability.metrics import CallMetrics
from hsm_pool.partition.services.pipeline.authorization import Caller
from hsm_pool.partition.services.pipeline.load_shedding import CallQueues
from hsm_pool.partition.services.pipeline.operations import Kind
from hsm_pool.partition.services.pipeline.pipeline import RequestPipeline
from mhsm.crypto.v1 import crypto_pb2
from tests.support.in_process.pool import InProcessPool
from tests.support.running_pool import TestOfficer, until

DIGEST = bytes(32)
Open = Callable[..., "Stream"]


def sign(name: str = "keys/ec", algorithm: str = "ES256", digest: bytes = DIGEST) -> crypto_pb2.StreamedCall:
    request = crypto_pb2.SignRequest(name=name, algorithm=algorithm, digests=[digest])
    return crypto_pb2.StreamedCall(method="Sign", request=request.SerializeToString())


def outcome(result: crypto_pb2.StreamedResult) -> str | None:
    return from_status(result.error).reason if result.HasField("error") else result.WhichOneof("outcome")


class Stream:
    """A stream to partition 0."""

    def __init__(self, stub: Any) -> None:
        self.requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self.rpc = stub.StreamCalls(iter(self.requests.get, None), timeout=120)

    def send(self, *streamed: crypto_pb2.StreamedCall) -> list[str | None]:
        """Send one message. Return the outcome of each call, or raise the error that ends the stream."""
        self.requests.put(crypto_pb2.StreamCallsRequest(calls=streamed))
        try:
            return [outcome(result) for result in next(self.rpc).results]
        except grpc.RpcError as error:
            raise from_rpc(error) from None

    def close(self) -> None:
        """End the stream, and wait until the partition has released it."""
        self.requests.put(None)
        self.rpc.code()


@pytest.fixture(scope="module")
def pool(make_api_pool: Callable[..., InProcessPool], officers: list[TestOfficer]) -> InProcessPool:
    pool = make_api_pool(testing=True)
    pool.activate(officers, 2)
    with pool.client() as client:
        client.create_key("ec", key_type="EC", curve="P-256")
        client.create_key("rsa", key_type="RSA", size_bits=2048)
        client.create_key("aes", key_type="oct", size_bits=256)
    return pool


@pytest.fixture
def open_stream(pool: InProcessPool) -> Iterator[Open]:
    with ExitStack() as stack:

        def open_(**options: Any) -> Stream:
            client = stack.enter_context(pool.client(partition=0, **options))
            return stack.enter_context(closing(Stream(client._stub(stubs.crypto_service, 0))))

        yield open_


def run(pool: InProcessPool, stream: Stream, *streamed: crypto_pb2.StreamedCall) -> list[str | None]:
    """Send a message, and repeat it if the partition defers its first call for lack of a lease."""

    def attempt() -> list[str | None] | None:
        with pool.client(partition=0) as client:
            client.get_key("keys/ec")  # waits for the lease
        outcomes = stream.send(*streamed)
        return None if outcomes[0] == "deferred" else outcomes

    return until(attempt, 60, "a call that is not deferred")


def audited(pool: InProcessPool, operation: str = "KeySign") -> list[dict[str, Any]]:
    found = [json.loads(line) for _, line in query.records_from(pool.directory / "nodes/0/audit", 0)]
    return [record for record in found if record["operationName"] == operation]


def call_streams(pool: InProcessPool) -> CallStreams:
    return pool.servers[0]._grpc._call_streams


def test_calls_have_their_own_outcome_record_and_metric(
    pool: InProcessPool, open_stream: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pool.client(partition=0) as client:
        client.sign("keys/ec", "ES256", DIGEST)
    unary = audited(pool)[-1]
    observed: list[tuple[str, str]] = []
    monkeypatch.setattr(CallMetrics, "observe", lambda _, method, code, *__: observed.append((method, code)))
    outcomes = run(
        pool,
        open_stream(),
        sign(),
        sign("keys/rsa", "RS256"),
        sign("keys/none"),
        sign(digest=bytes(limits.STREAMED_CALL_BYTES_MAX)),
        crypto_pb2.StreamedCall(method="Sign", request=b"\xff"),
    )
    assert outcomes == ["response", "deferred", "KEY_NOT_FOUND", "deferred", "INVALID_FIELD"]
    codes = ["INVALID_ARGUMENT", "NOT_FOUND", "OK"]
    records = sorted(audited(pool)[-3:], key=lambda record: record["resultSignature"])
    assert [record["resultSignature"] for record in records] == codes
    assert len({record["correlationId"] for record in (unary, *records)}) == 4
    varying = dict.fromkeys(("time", "durationMs", "correlationId"))
    assert records[-1] | varying == unary | varying
    assert sorted(code for method, code in observed if method.endswith("/Sign")) == codes


def test_the_typed_client_streams_every_operation(
    pool: InProcessPool, monkeypatch: pytest.MonkeyPatch
) -> None:
    streamed: set[str] = set()
    run_call = CallStreams._run_call

    def record(self: CallStreams, method: Any, *arguments: Any) -> Any:
        response = run_call(self, method, *arguments)
        streamed.add(method.name)
        return response

    monkeypatch.setattr(CallStreams, "_run_call", record)
    with pool.client(partition=0) as client:

        def all_streamed() -> bool:
            signature = client.sign("keys/ec", "ES256", DIGEST)
            client.verify(signature.key_name, "ES256", DIGEST, signature)
            assert client.decrypt("keys/aes", "A256GCM", client.encrypt("keys/aes", "A256GCM", b"x")) == b"x"
            wrapped = client.wrap_key("keys/aes", "A256KW", DIGEST)
            assert client.unwrap_key("keys/aes", "A256KW", wrapped) == DIGEST
            return len(streamed) == 6

        until(all_streamed, 60, "each operation on the stream")
        errors = []
        for send in (client._once, client._unary):
            with pytest.raises(MHSMError) as raised:
                send(calls.sign_batch("keys/ec", "ES384", [DIGEST]), 0, 60)
            errors.append((type(raised.value), raised.value.message, raised.value.metadata))
        assert errors[0] == errors[1]


def test_roles_and_the_token_are_checked_on_an_open_stream(
    pool: InProcessPool, open_stream: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = development_token(pool.connection, "streamer")
    with pool.client("administrator") as administrator:
        role = CRYPTO_USER.role_definition_id
        assignment = administrator.create_role_assignment(token["oid"], role, "/keys/ec")
        with pool.client(partition=0, token=token["access_token"]) as client:
            client.get_key("keys/ec")  # waits until the partition has the issuer's keys
        stream = open_stream(token=token["access_token"])
        assert run(pool, stream, sign(), sign("keys/aes")) == ["response", "PERMISSION_DENIED"]
        administrator.delete_role_assignment(assignment.name, "/keys/ec")
    assert run(pool, stream, sign()) == ["PERMISSION_DENIED"]
    with pytest.raises(PermissionDenied):
        open_stream(token=token["access_token"]).send()
    monkeypatch.setattr(TokenIdentities, "__call__", Mock(side_effect=Unauthenticated("expired")))
    with pytest.raises(Unauthenticated):
        stream.send(sign())


def test_a_call_with_an_injected_fault_is_left_to_a_unary_call(
    pool: InProcessPool, open_stream: Open
) -> None:
    stream = open_stream()
    with pool.client("administrator") as administrator, pool.client(partition=0) as client:
        administrator.add_fault(status=500, operations="KeySign", count=1)
        client.get_key("keys/ec")  # waits until the partition can respond at once
        assert stream.send(sign()) == ["deferred"]
        with pytest.raises(InternalError, match="injected fault"):
            client.sign("keys/ec", "ES256", DIGEST)
        administrator.clear_faults()


def test_a_message_without_a_slot_is_rejected_and_audited(
    pool: InProcessPool, open_stream: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    slot = CallQueues.slot

    def full(self: CallQueues, principal: str, load: Any, deadline: Any, **options: Any) -> Any:
        if deadline.remaining() > 1_000:  # only the message below
            raise Overloaded("no slot")
        return slot(self, principal, load, deadline, **options)

    monkeypatch.setattr(CallQueues, "slot", full)
    call = sign()
    call.timeout_ms = 2_000_000
    assert run(pool, open_stream(), call, call) == ["OVERLOADED"] * 2
    assert [record["resultDescription"] for record in audited(pool)[-2:]] == ["OVERLOADED"] * 2


def test_no_result_is_sent_if_its_audit_record_is_not_written(
    open_stream: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G7."""
    monkeypatch.setattr(RequestPipeline, "flush", Mock(side_effect=AuditUnavailable("the disk is full")))
    with pytest.raises(AuditUnavailable):
        open_stream().send(sign())


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        ([sign()] * (limits.STREAMED_CALLS_MAX + 1), "PAYLOAD_TOO_LARGE"),
        ([sign(digest=bytes(300 * 1024))], "PAYLOAD_TOO_LARGE"),
        ([sign(), crypto_pb2.StreamedCall(method="SecureUnwrapKey")], "INVALID_FIELD"),
    ],
)
def test_an_invalid_message_ends_the_stream_and_is_audited(
    pool: InProcessPool, open_stream: Open, message: list[Any], reason: str
) -> None:
    before = len(audited(pool, "StreamCalls"))
    with pytest.raises(MHSMError) as raised:
        open_stream().send(*message)
    assert raised.value.reason == reason
    assert [record["resultDescription"] for record in audited(pool, "StreamCalls")[before:]] == [reason]


def test_streams_are_limited_and_leave_room_for_other_calls(pool: InProcessPool, open_stream: Open) -> None:
    """G8."""
    until(lambda: not call_streams(pool)._open, 60, "the end of earlier streams")
    streams = [open_stream() for _ in range(limits.CALL_STREAMS_MAX * 3 // 4)]
    assert not any(stream.send() for stream in streams)
    with pytest.raises(Overloaded):
        open_stream().send()
    assert audited(pool, "StreamCalls")[-1]["resultDescription"] == "OVERLOADED"
    with pool.client(partition=0) as client:
        assert all(client.sign("keys/ec", "ES256", DIGEST) for _ in range(10))
        assert len(list(client.stream([crypto_pb2.StreamOperationsRequest()]))) == 1
    streams[0].close()
    assert open_stream().send() == []


def test_an_idle_stream_is_cancelled(pool: InProcessPool) -> None:
    cancelled = threading.Event()
    context = Mock(peer=lambda: "ipv4:127.0.0.1:1", cancel=cancelled.set)
    caller = Caller("spiffe://pool/client/application", Kind.CLIENT, principals=("client/application",))
    with closing(CallWatch(0.05)) as watch:
        serve = call_streams(pool).handler(lambda _: caller, watch, Mock()).stream_stream
        with closing(serve(iter([b""]), context)) as responses:
            next(responses)
            cancelled.clear()
            assert cancelled.wait(60)


def test_shutdown_cancels_open_streams(pool: InProcessPool, open_stream: Open) -> None:
    stream = open_stream()
    assert stream.send() == []
    call_streams(pool).close()
    assert isinstance(stream.rpc.exception(timeout=limits.REQUEST_READ_SECONDS_MAX - 1), grpc.RpcError)
