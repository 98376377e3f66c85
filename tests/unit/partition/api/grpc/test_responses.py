"""G8: unread responses over real gRPC are counted, bounded and cancelled after a timeout."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest

from hsm_pool import limits
from hsm_pool.errors import Overloaded
from hsm_pool.partition.api.grpc import call_watch
from hsm_pool.partition.api.grpc.quotas import Quotas
from hsm_pool.partition.api.grpc.responses import UnreadResponses
from hsm_pool.partition.deadline import boot_time
from tests.support.running_pool import until

_SECONDS = 60.0
_RESPONSE_BYTES = 1024 * 1024


class Response:
    """A response of a given size."""

    def __init__(self, size: int) -> None:
        self._size = size

    def ByteSize(self) -> int:  # noqa: N802
        return self._size


class Server(grpc.GenericRpcHandler):
    """Responds to every call with 1 MiB."""

    def __init__(self, seconds_max: float) -> None:
        self.responses = UnreadResponses(8 * _RESPONSE_BYTES, 4 * _RESPONSE_BYTES, seconds_max)
        self._server = grpc.server(ThreadPoolExecutor(4), handlers=[self])
        port = self._server.add_insecure_port("127.0.0.1:0")
        self._server.start()
        options = (
            ("grpc.http2.bdp_probe", 0),
            ("grpc.http2.lookahead_bytes", 64 * 1024),
            ("grpc.max_receive_message_length", -1),
        )
        self.channel: Any = grpc.insecure_channel(f"127.0.0.1:{port}", options=options)

    def service(self, _: Any) -> Any:
        return grpc.unary_unary_rpc_method_handler(self._call, None, None)

    def _call(self, request: bytes, context: grpc.ServicerContext) -> bytes:
        try:
            self.responses.check(request.decode())
        except Overloaded:
            context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "")
        self.responses.hold(request.decode(), Response(_RESPONSE_BYTES), context)
        return bytes(_RESPONSE_BYTES)

    def read(self, principal: str) -> int:
        """Call and read the response."""
        return len(self.channel.unary_unary("/test.Test/Call")(principal.encode(), timeout=_SECONDS))

    def leave_unread(self, principal: str) -> Any:
        """Call without reading the response."""
        return self.channel.unary_stream("/test.Test/Call")(principal.encode(), timeout=_SECONDS)

    def has_room(self, principal: str) -> bool:
        try:
            self.responses.check(principal)
        except Overloaded:
            return False
        return True

    def close(self) -> None:
        self.channel.close()
        self._server.stop(0).wait()
        self.responses.close()


@pytest.fixture(params=[_SECONDS])
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    server = Server(request.param)
    yield server
    server.close()


def test_unread_responses_block_only_their_own_principal(server: Server) -> None:
    for _ in range(20):
        assert server.read("reader") == _RESPONSE_BYTES
    left = [server.leave_unread("slow") for _ in range(4)]
    until(lambda: not server.has_room("slow"), _SECONDS, "the bound")
    with pytest.raises(grpc.RpcError) as refused:
        server.read("slow")
    assert refused.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    assert server.read("reader") == _RESPONSE_BYTES
    for call in left:
        call.cancel()
    until(lambda: server.has_room("slow"), _SECONDS, "capacity after they are gone")
    assert server.read("slow") == _RESPONSE_BYTES


@pytest.mark.parametrize("server", [0.4], indirect=True)
def test_unread_response_times_out(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    now = boot_time()
    monkeypatch.setattr(call_watch, "boot_time", lambda: now)  # no timeout before all calls arrive
    left = [server.leave_unread("slow") for _ in range(4)]
    until(lambda: not server.has_room("slow"), _SECONDS, "the bound")
    now += 1.0
    until(lambda: server.has_room("slow"), _SECONDS, "capacity, although nothing was read")
    assert left


def test_small_responses_are_not_counted() -> None:
    responses = UnreadResponses(1, 1, _SECONDS)
    responses.hold("one", Response(limits.UNREAD_BYTES_COUNTED - 1), None)  # type: ignore[arg-type]
    responses.check("one")
    responses.close()


def test_quotas_are_bounded_and_released() -> None:
    shares = Quotas(4, 3)
    assert [shares.take("a", 1) for _ in range(4)] == [True, True, True, False]
    assert shares.take("b", 1)
    assert not shares.take("b", 1)
    shares.release("a", 2)
    assert shares.take("b", 2)
    shares.add("c", 5)
    assert not any(shares.has_room(name) for name in "abc")
    shares.release("c", 5)
    shares.release("b", 1)
    assert shares.has_room("a")
