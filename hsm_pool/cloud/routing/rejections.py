"""Tells the user of ``mhsm run`` which hosts the gateway rejected.

This is needed because most programs do not show the error that a proxy returns.
"""

from __future__ import annotations

import select
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Final
from urllib.parse import urlsplit

from hsm_pool import limits
from hsm_pool.cloud.routing.routes import ERROR_PREFIX, REJECTIONS_PATH

_RECONNECT_SECONDS: Final = 0.2
_LINE_BYTES_MAX: Final = 4096


@contextmanager
def report_rejections(proxy_url: str, report: Callable[[str], None]) -> Iterator[None]:
    """Call ``report`` from a background thread, once for each host that the gateway rejects in the block.

    Raises:
        OSError: The gateway does not respond.
    """
    watcher = _Watcher(proxy_url, report)
    stop, stopped = socket.socketpair()
    with closing(stop), closing(stopped):
        thread = threading.Thread(target=watcher.run, args=(watcher.connect(), stopped), daemon=True)
        thread.start()
        try:
            yield
        finally:
            stop.close()
            thread.join(1.0)  # it may be waiting for a gateway that is restarting


class _Watcher:
    def __init__(self, proxy_url: str, report: Callable[[str], None]) -> None:
        url = urlsplit(proxy_url)
        self._address = url.hostname, url.port or 0
        self._report = report
        self._seen: set[str] = set()

    def connect(self) -> socket.socket:
        stream = socket.create_connection(self._address, limits.GATEWAY_CONNECT_SECONDS)
        try:
            stream.sendall(f"GET {REJECTIONS_PATH} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
            with stream.makefile("rb", buffering=0) as head:
                while head.readline(_LINE_BYTES_MAX).strip():
                    pass
        except OSError:
            stream.close()
            raise
        return stream

    def run(self, stream: socket.socket | None, stopped: socket.socket) -> None:
        """Read the gateway's reports of rejected hosts until the socket ``stopped`` becomes readable.

        Reconnect if the gateway restarts.
        """
        while True:
            with suppress(OSError, ValueError), closing(stream or self.connect()) as current:
                self._follow(current, stopped)
            stream = None
            if stopped.fileno() < 0 or _readable([stopped], _RECONNECT_SECONDS):
                return

    def _follow(self, stream: socket.socket, stopped: socket.socket) -> None:
        # The gateway reports before it responds, so reading the stream first misses no rejection.
        pending = b""
        while stream.fileno() in _readable([stream, stopped]) and (received := stream.recv(_LINE_BYTES_MAX)):
            *lines, pending = (pending[-_LINE_BYTES_MAX:] + received).split(b"\n")
            for line in lines:
                text = line.decode(errors="replace")
                authority, separator, reason = text.partition(": ")
                is_new = authority not in self._seen and len(self._seen) < limits.GATEWAY_REPORTED_HOSTS_MAX
                if separator and is_new and not text.startswith(ERROR_PREFIX):
                    self._seen.add(authority)
                    self._report(f"the gateway rejected {authority}: {reason}")


def _readable(sockets: list[socket.socket], seconds: float | None = None) -> list[int]:
    poll = select.poll()
    for item in sockets:
        poll.register(item, select.POLLIN)
    return [descriptor for descriptor, _ in poll.poll(None if seconds is None else seconds * 1000)]
