"""One REST port for the whole pool, on which each partition has its own socket (SO_REUSEPORT).

The kernel distributes new connections over all listening sockets, whether or not a process accepts them. The
supervisor and the node agent also hold each partition's socket open, so connections keep queuing on it while
the partition is paused or dead.

A short wait is better than a failure, because Azure's clients do not retry a POST after a connection failure.
A killed partition restarts in about a second and then accepts its queued connections. If connections wait
longer than that, the supervisor shuts the socket down. The waiting clients are reset and reconnect, and the
other partitions receive all connections until this partition listens again.

If the kernel can move queued connections to another socket (net.ipv4.tcp_migrate_req, Linux 5.14 and later),
no client is reset, so the supervisor shuts the socket down without waiting.
"""

from __future__ import annotations

import errno
import select
import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from hsm_pool.common import logs
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.process_control.processes import HIDDEN, cpu_time_ns, state_of
from hsm_pool.node.provisioning.ports import first_taken

_log = logs.ProblemLogger()
CHECK_SECONDS: Final = 0.25
_MIGRATES: Final = Path("/proc/sys/net/ipv4/tcp_migrate_req")
_PAUSED_OR_GONE: Final = frozenset(["T", "t", "Z", "X", ""])
"""Process states as shown in /proc; "" means that the process does not exist."""
_CHECKS_MAX: Final = 9
"""A paused or dead partition's socket is shut down after this many consecutive checks have found queued
connections. The total wait is no longer than a partition's lease.
"""


class SharedPort:
    """Binds one socket per partition to the shared REST port. Each partition calls listen() itself.

    The supervisor must call :meth:`poll` periodically. This class has no thread of its own, because the
    supervisor must stay single-threaded to change its mounts (see bind_mounts.py).

    Raises:
        OSError: The port is taken.
    """

    def __init__(self, port: int, address: str = "127.0.0.1") -> None:
        self.endpoint = f"127.0.0.1:{port}"
        self._waited = [0] * PARTITIONS
        self._cpu_times: dict[int, int | None] = {}
        self._polled_at = time.monotonic()
        # With SO_REUSEPORT, bind alone would succeed next to another pool of the same user.
        if first_taken([f"{address}:{port}"]):
            message = "the pool's REST port is taken; free it, or choose another with mhsm up --port PORT"
            raise OSError(errno.EADDRINUSE, message, f"{address}:{port}")
        self._sockets = [_bind(address, port) for _ in range(PARTITIONS)]

    def descriptor(self, partition: int) -> int:
        """Return the file descriptor of the shared-port socket that a partition's process inherits."""
        return self._sockets[partition].fileno()

    def stop_listening(self, partition: int) -> None:
        """Shut down a partition's socket on the shared port, which drops the connections queued on it.

        The partition starts listening again when it recovers.
        """
        listener = self._sockets[partition]
        # If a socket that does not listen is shut down, it closes every connection that it later accepts.
        if listener.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            with suppress(OSError):  # the partition has just shut it down
                listener.shutdown(socket.SHUT_RDWR)

    def poll(self, process_ids: Sequence[int | None]) -> None:
        """Shut down the socket of any paused or dead partition whose connections have waited too long."""
        now = time.monotonic()
        if now - self._polled_at < CHECK_SECONDS:
            return
        self._polled_at = now
        for index, listener in enumerate(self._sockets):
            if not _connections_wait(listener) or not self._is_paused_or_gone(index, process_ids[index]):
                self._waited[index] = 0
                continue
            self._waited[index] += 1
            if self._waited[index] >= _CHECKS_MAX or _kernel_migrates_connections():
                self._waited[index] = 0
                _log.warning("partition is not accepting connections", partition=index)
                self.stop_listening(index)

    def _is_paused_or_gone(self, index: int, process_id: int | None) -> bool:
        state = state_of(process_id)
        if process_id is None or state != HIDDEN:
            return state in _PAUSED_OR_GONE
        # A running partition uses CPU time while connections wait for it.
        before = self._cpu_times.get(index)
        self._cpu_times[index] = cpu_time_ns(process_id)
        return before is not None and before == self._cpu_times[index]


def _kernel_migrates_connections() -> bool:
    """Return whether the kernel moves a closed socket's queued connections to another socket on its port."""
    try:
        return _MIGRATES.read_text().strip() == "1"
    except OSError:
        return False


def _bind(address: str, port: int) -> socket.socket:
    listener = socket.socket()
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    listener.bind((address, port))
    return listener


def _connections_wait(listener: socket.socket) -> bool:
    if not listener.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
        return False
    poll = select.poll()
    poll.register(listener, select.POLLIN)
    return bool(poll.poll(0))
