"""Notifies the other partitions when this node's partition process has exited."""

from __future__ import annotations

import fcntl
import os
import threading
from pathlib import Path

import grpc

from hsm_pool.common.network import inner_channels
from hsm_pool.common.process.threads import try_start
from hsm_pool.common.settings import NodeSettings
from mhsm.node.v1 import node_pb2, node_pb2_grpc

_CALL_SECONDS = 1.0


def incarnation(settings: NodeSettings) -> int:
    return read_incarnation(Path(settings.incarnation_file))


def read_incarnation(file: Path) -> int:
    """Return 0 if the partition never started, or if the file is damaged.

    The partition then does not start, and the agent must keep running to replace it.
    """
    try:
        return int(file.read_bytes())
    except (FileNotFoundError, ValueError):
        return 0


def partition_is_dead(settings: NodeSettings) -> bool:
    """Return whether the partition process has exited, by checking that its lock file is not locked.

    A suspended process still holds the lock, so it does not count as dead.
    """
    try:
        descriptor = os.open(settings.partition_lock_file, os.O_RDONLY)
    except FileNotFoundError:
        return True
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        return False
    finally:
        os.close(descriptor)
    return True


class ExitNotices:
    """Tells the other partitions that this node's partition process has exited.

    Each notice is sent from a background thread and has a timeout. :meth:`close` waits for those threads.
    """

    def __init__(self, settings: NodeSettings) -> None:
        self._endpoints = settings.peer_node_endpoints
        self._credentials = inner_channels.credentials(settings.identity)
        self._threads: list[threading.Thread] = []

    def send(self, exited: int) -> None:
        """Announce that the partition process with the incarnation ``exited`` has exited. Does not block."""
        self._threads = [thread for thread in self._threads if thread.is_alive()]
        for endpoint in self._endpoints:
            thread = threading.Thread(target=self._notify, args=(endpoint, exited), daemon=True)
            if try_start(thread):  # otherwise the peer waits until the lease expires
                self._threads.append(thread)

    def close(self) -> None:
        """Wait until all pending process-exit notifications have been delivered or have timed out."""
        for thread in self._threads:
            thread.join()

    def _notify(self, endpoint: str, exited: int) -> None:
        try:
            with inner_channels.open_channel(endpoint, self._credentials) as channel:
                stub = node_pb2_grpc.NodeServiceStub(channel)
                stub.NotifyExit(node_pb2.NotifyExitRequest(incarnation=exited), timeout=_CALL_SECONDS)
        except grpc.RpcError:
            return  # best effort: without the notice, peers wait for the lease to run out
