"""Endpoints that behave like a slow link, a broken link or a paused server."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress


@contextmanager
def slow_link(endpoint: str, seconds: float) -> Iterator[str]:
    """Yield the endpoint of a relay that delays a server's data, as Toxiproxy's ``latency`` does."""

    async def copy(reader, writer, delay):
        loop = asyncio.get_running_loop()
        with suppress(OSError):
            while data := await reader.read(65536):
                loop.call_later(delay, lambda data=data: writer.is_closing() or writer.write(data))
        loop.call_later(delay, writer.close)

    async def relay(client_reader, client_writer):
        with suppress(asyncio.CancelledError, OSError):
            writers.append(client_writer)
            reader, writer = await asyncio.open_connection(*endpoint.split(":"))
            writers.append(writer)
            await asyncio.gather(copy(client_reader, writer, 0), copy(reader, client_writer, seconds))

    async def serve():
        server = await asyncio.start_server(relay, sock=listener)
        await asyncio.to_thread(stopped.wait)
        server.close()
        for writer in writers:
            writer.transport.abort()

    writers = []
    stopped = threading.Event()
    listener = socket.create_server(("127.0.0.1", 0))
    thread = threading.Thread(target=asyncio.run, args=[serve()])
    thread.start()
    try:
        yield f"127.0.0.1:{listener.getsockname()[1]}"
    finally:
        stopped.set()
        thread.join()


@contextmanager
def paused_server() -> Iterator[str]:
    """Yield an endpoint at which the kernel accepts connections, but no process responds."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


@contextmanager
def dropped_packets() -> Iterator[str]:
    """Yield an endpoint whose accept queue is full, so that Linux drops each new connection's packets."""
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as listener,
        socket.create_connection(listener.getsockname()),
    ):
        yield f"127.0.0.1:{listener.getsockname()[1]}"
