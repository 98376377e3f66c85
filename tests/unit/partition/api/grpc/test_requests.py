"""G8: a unary request over real gRPC is read in bounded time or fails with a typed error."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest

from hsm_pool import limits
from hsm_pool.errors import InvalidField, MHSMError, Overloaded, PayloadTooLarge, RequestLost
from hsm_pool.partition.api.grpc.requests import RequestReader, parse_request
from tests.support.running_pool import until

_SECONDS = 60.0
_METHOD = "/test.Test/Unary"


class Server(grpc.GenericRpcHandler):
    """Reads requests for any method with a few threads and records the results."""

    def __init__(self, seconds_max: float) -> None:
        self.reader = RequestReader(slots=3, slots_per_principal=2, seconds_max=seconds_max)
        self.got: list[bytes | MHSMError] = []
        self.noted = threading.Semaphore(0)
        self._server = grpc.server(ThreadPoolExecutor(4), handlers=[self])
        port = self._server.add_insecure_port("127.0.0.1:0")
        self._server.start()
        self.channel: Any = grpc.insecure_channel(f"127.0.0.1:{port}")

    def service(self, _: Any) -> Any:
        return grpc.stream_unary_rpc_method_handler(self._call, None, None)

    def _call(self, messages: Iterator[bytes], context: grpc.ServicerContext) -> bytes:
        try:
            principal = dict(context.invocation_metadata()).get("principal", "one")
            data = self.reader.read(str(principal), messages, context)
            self.got.append(parse_request(data, bytes))
            return b"answer"
        except MHSMError as error:
            self.got.append(error)
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, error.reason)
        finally:
            self.noted.release()

    def close(self) -> None:
        self.channel.close()
        self._server.stop(0).wait()
        self.reader.close()


@pytest.fixture
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    server = Server(getattr(request, "param", _SECONDS))
    yield server
    server.close()


def succeeds(server: Server) -> bool:
    """Return whether a request succeeded; on a busy machine even this one may time out."""
    try:
        return bool(server.channel.unary_unary(_METHOD)(b"request", timeout=_SECONDS) == b"answer")
    except grpc.RpcError:
        return False


def test_a_unary_client_sees_no_difference(server: Server) -> None:
    for request in (b"", b"request", bytes(limits.REQUEST_BYTES_MAX)):
        assert server.channel.unary_unary(_METHOD)(request, timeout=_SECONDS) == b"answer"
        assert server.got.pop() == request


@pytest.mark.parametrize("server", [0.2], indirect=True)
def test_calls_without_a_request_time_out_and_free_their_threads(server: Server) -> None:
    """With more idle calls than threads, all end long before their deadlines and others are served."""
    silent = threading.Event()

    def nothing() -> Iterator[bytes]:
        silent.wait(_SECONDS)
        yield from ()

    for _ in range(3):
        calls = [server.channel.stream_unary(_METHOD).future(nothing(), timeout=_SECONDS) for _ in range(2)]
        # The server cancels and rejects a call at the same time: gRPC sends whichever comes first.
        assert {call.code() for call in calls} <= {
            grpc.StatusCode.CANCELLED,
            grpc.StatusCode.INVALID_ARGUMENT,
        }
        for _ in calls:
            assert server.noted.acquire(timeout=_SECONDS)
    silent.set()
    assert [type(entry) for entry in server.got] == [RequestLost] * 6
    until(lambda: succeeds(server), _SECONDS, "a call in time")


def test_a_call_without_a_request_and_one_too_large_are_refused(server: Server) -> None:
    with pytest.raises(grpc.RpcError) as refused:
        server.channel.stream_unary(_METHOD)(iter(()), timeout=_SECONDS)
    assert refused.value.details() == InvalidField.reason
    with pytest.raises(grpc.RpcError) as refused:
        server.channel.unary_unary(_METHOD)(bytes(limits.REQUEST_BYTES_MAX + 1), timeout=_SECONDS)
    assert refused.value.details() == PayloadTooLarge.reason
    with pytest.raises(grpc.RpcError):
        server.channel.unary_unary(_METHOD)(bytes(limits.MESSAGE_BYTES_MAX + 1), timeout=_SECONDS)
    for _ in range(3):
        assert server.noted.acquire(timeout=_SECONDS)
    # gRPC itself rejects the third as too large, so the reader receives no request.
    assert [type(entry) for entry in server.got[:2]] == [InvalidField, PayloadTooLarge]
    assert isinstance(server.got[2], RequestLost | InvalidField)


def test_cancelled_call_frees_its_thread(server: Server) -> None:
    for _ in range(4):
        begun, over = threading.Event(), threading.Event()

        def request(begun: threading.Event = begun, over: threading.Event = over) -> Iterator[bytes]:
            begun.set()
            over.wait(_SECONDS)
            yield from ()

        call = server.channel.stream_unary(_METHOD).future(request())
        assert begun.wait(_SECONDS)
        call.cancel()
        over.set()
    until(lambda: succeeds(server), _SECONDS, "the threads are free")


def test_idle_calls_block_only_their_own_principal(server: Server) -> None:
    """One principal opens more idle calls than there are threads; another principal is still served."""
    proceed = threading.Event()
    server.reader.close()  # disables the timeout for late requests

    def nothing() -> Iterator[bytes]:
        proceed.wait(_SECONDS)
        yield from ()

    def silent(principal: str) -> Any:
        metadata = (("principal", principal),)
        return server.channel.stream_unary(_METHOD).future(nothing(), timeout=_SECONDS, metadata=metadata)

    calls = [silent("one") for _ in range(8)]
    for _ in range(6):
        assert server.noted.acquire(timeout=_SECONDS)
    assert [type(entry) for entry in server.got] == [Overloaded] * 6
    assert server.channel.unary_unary(_METHOD)(b"request", timeout=_SECONDS, metadata=(("principal", "two"),))
    proceed.set()
    for call in calls:
        call.cancel()
