"""The resources of a client that vanishes without closing its connection are released."""

from __future__ import annotations

import select
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest

from hsm_pool.partition.api.grpc import server as grpc_server

SECONDS = 60.0


class Cable:
    """Forwards one connection to a port until it is cut; neither side is notified of the cut."""

    def __init__(self, port: int) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._server = port
        self.cut = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        near, _ = self._listener.accept()
        far = socket.create_connection(("127.0.0.1", self._server))
        self._ends = near, far
        while not self.cut.is_set():
            for readable in select.select([near, far], [], [], 0.05)[0]:
                (far if readable is near else near).sendall(readable.recv(65536))

    def close(self) -> None:
        self.cut.set()
        self._thread.join()
        for end in (*self._ends, self._listener):
            end.close()


@pytest.mark.slow
def test_a_stream_ends_when_its_client_has_vanished() -> None:
    """G8: a partition has eight stream slots, and a vanished client used to hold one for two hours."""
    ended = threading.Event()

    def respond(messages: Iterator[bytes], _: Any) -> Iterator[bytes]:
        try:
            yield from messages
        finally:
            ended.set()

    handler = grpc.stream_stream_rpc_method_handler(respond)
    handlers = grpc.method_handlers_generic_handler("test.Test", {"Stream": handler})
    sooner = [
        (name, value // 100 if name == "grpc.keepalive_time_ms" else value)
        for name, value in grpc_server._OPTIONS
    ]
    # The timeout also applies before the cut, so it must outlast a stall of the forwarding thread.
    options = list((dict(sooner) | {"grpc.http2.ping_timeout_ms": 4_000}).items())
    server = grpc.server(ThreadPoolExecutor(1), handlers=[handlers], options=options)
    cable = Cable(server.add_insecure_port("127.0.0.1:0"))
    server.start()
    over = threading.Event()

    def requests() -> Iterator[bytes]:
        yield b"one"
        over.wait(SECONDS)

    with grpc.insecure_channel(f"127.0.0.1:{cable.port}") as channel:
        responses: Any = channel.stream_stream("/test.Test/Stream")(requests())
        assert next(responses) == b"one"
        cable.cut.set()
        assert ended.wait(20)
        over.set()
    cable.close()
    server.stop(None).wait()
