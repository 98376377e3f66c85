"""Keeps slots free on the gRPC listeners, at the expense of the principal with the most connections (G8).

gRPC rejects every connection beyond a listener's limit, and has no API to list or close the existing ones.
This module therefore finds their sockets among the process's descriptors, and shuts them down. gRPC handles
that like a disconnected client.
"""

from __future__ import annotations

import os
import socket
import stat
import threading
import time
from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from hsm_pool.common.network.connections import LimitWarning

_FREE_SLOTS_MAX: Final = 512
_SWEEP_SECONDS: Final = 2.0
_CROWDED_SWEEP_SECONDS: Final = 0.02
_UNIDENTIFIED: Final = ""
"""The principal of a connection that has made no authenticated call."""


class Socket(NamedTuple):
    descriptor: int
    inode: int
    port: int
    peer: str
    """The client's address, as ``ServicerContext.peer`` spells it."""
    found_at: float


class ListenerConnections:
    """Who uses the connections of one listener. Any thread may call :meth:`observe_call`."""

    def __init__(self, name: str, limit: int, crowded: threading.Event) -> None:
        self.limit = limit
        self.port = 0
        self._retained_max = limit - min(limit // 2, _FREE_SLOTS_MAX)
        self._crowded = crowded
        self._warning = LimitWarning(name)
        self._last_calls: dict[str, tuple[str, float]] = {}
        """The principal and time of each peer's latest call."""

    def observe_call(self, peer: str, principal: str) -> None:
        self._last_calls[peer] = (principal, time.monotonic())
        if len(self._last_calls) > self._retained_max:
            self._crowded.set()

    def select_excess(self, sockets: Iterable[Socket], listed_at: float) -> list[Socket]:
        """Return the connections to close: the least recently used of the principals that have the most."""
        own = {found.peer: found for found in sockets if found.port == self.port}
        last_calls = self._last_calls.copy()
        for peer, (_, called_at) in last_calls.items():
            if peer not in own and called_at < listed_at:
                del self._last_calls[peer]
        if len(own) <= self._retained_max:
            return []
        by_principal: dict[str, list[tuple[float, Socket]]] = defaultdict(list)
        for peer, found in own.items():
            principal, used_at = last_calls.get(peer, (_UNIDENTIFIED, found.found_at))
            by_principal[principal].append((used_at, found))
        for group in by_principal.values():
            group.sort(reverse=True)
        counts = {principal: len(group) for principal, group in by_principal.items()}
        unidentified = counts.pop(_UNIDENTIFIED, 0)
        principal, count = max(counts.items(), key=lambda item: item[1], default=(_UNIDENTIFIED, 0))
        self._warning.log(
            self._retained_max, principal=principal, connections=count, unidentified=unidentified
        )
        return [max(by_principal.values(), key=len).pop()[1] for _ in range(len(own) - self._retained_max)]


class ConnectionSweeper:
    """Closes the excess connections of a partition's gRPC listeners, from its own thread."""

    def __init__(self) -> None:
        self._listeners: list[ListenerConnections] = []
        self._sockets: dict[int, Socket] = {}
        """The process's connected TCP sockets, by inode."""
        self._crowded = threading.Event()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="connections", daemon=True)

    def add_listener(self, name: str, limit: int) -> ListenerConnections:
        listener = ListenerConnections(name, limit, self._crowded)
        self._listeners.append(listener)
        return listener

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        self._stopping.set()
        self._crowded.set()
        if self._thread.is_alive():
            self._thread.join()

    def _run(self) -> None:
        while not self._stopping.is_set():
            began = time.thread_time()
            with suppress(OSError):  # no descriptor is free, or /proc is not mounted
                self._sweep()
            # Sweeps take at most 1 % of a core, or 20 % while a listener is crowded.
            cost = time.thread_time() - began
            if not self._stopping.wait(max(_CROWDED_SWEEP_SECONDS, 4 * cost)):
                self._crowded.wait(max(_SWEEP_SECONDS, 100 * cost))
                self._crowded.clear()

    def _sweep(self) -> None:
        listed_at = time.monotonic()
        self._sockets = list_sockets(self._sockets)
        for listener in self._listeners:
            for excess in listener.select_excess(self._sockets.values(), listed_at):
                shut_down(excess)
                self._crowded.set()


def list_sockets(known: Mapping[int, Socket]) -> dict[int, Socket]:
    """Return the process's connected TCP sockets by inode. The ``known`` ones are not inspected again."""
    sockets = {}
    for descriptor in map(int, os.listdir("/proc/self/fd")):  # noqa: PTH208 - only the names are needed
        with suppress(OSError):  # closed meanwhile, or not connected
            status = os.fstat(descriptor)
            if not stat.S_ISSOCK(status.st_mode):
                continue
            if found := known.get(status.st_ino) or _inspect(descriptor, status.st_ino):
                sockets[found.inode] = found
    return sockets


def _inspect(descriptor: int, inode: int) -> Socket | None:
    borrowed = socket.socket(fileno=descriptor)
    try:
        if borrowed.family not in {socket.AF_INET, socket.AF_INET6}:
            return None
        host, port = borrowed.getpeername()[:2]
        host = host.removeprefix("::ffff:")
        peer = f"ipv6:%5B{host}%5D:{port}" if ":" in host else f"ipv4:{host}:{port}"
        return Socket(descriptor, inode, borrowed.getsockname()[1], peer, time.monotonic())
    finally:
        borrowed.detach()


def shut_down(found: Socket) -> None:
    # gRPC may close the descriptor at any time, and its number be reused. A duplicate cannot change.
    with suppress(OSError):
        duplicate = os.dup(found.descriptor)
        if os.fstat(duplicate).st_ino != found.inode:
            os.close(duplicate)
            return
        with socket.socket(fileno=duplicate) as connection:
            connection.shutdown(socket.SHUT_RDWR)
