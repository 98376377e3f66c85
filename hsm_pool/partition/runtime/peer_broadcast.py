"""Sends one request to all other partitions at once."""

from __future__ import annotations

import threading
from collections.abc import Collection
from typing import Any

import grpc

from hsm_pool import limits
from hsm_pool.common.network import inner_channels
from hsm_pool.common.process.threads import WorkerPool
from hsm_pool.common.settings import PartitionSettings
from hsm_pool.partition.deadline import Deadline
from mhsm.peer.v1 import peer_pb2_grpc

_OPTIONS = (
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
    ("grpc.use_local_subchannel_pool", 1),
)


class PeerBroadcast:
    """Calls a PeerService method on all other partitions. Thread-safe.

    The connections are opened when the first call is made.
    """

    def __init__(self, settings: PartitionSettings) -> None:
        self._channels = inner_channels.open_peers(settings, _OPTIONS)
        self._stubs = {
            index: peer_pb2_grpc.PeerServiceStub(channel) for index, channel in self._channels.items()
        }
        # Not gRPC's futures: if their thread fails to start once, no later one on the channel completes.
        self._workers = WorkerPool(limits.CALLS_IN_FLIGHT_MAX, "peer-call", reserved=0)
        self._lock = threading.Lock()
        self._closed = False

    def call(
        self, method: str, request: Any, deadline: Deadline, seconds: float, skipped: Collection[int] = ()
    ) -> tuple[list[Any], list[int]]:
        """Send a request to all other partitions in parallel, and wait up to ``seconds`` for their responses.

        Return the list of responses, and the indexes of the partitions that failed or did not respond in
        time. The ``skipped`` partitions are not called, and count as failed.

        Raises:
            WouldBlock: The call is running on a thread that must not block.
        """
        until = Deadline.after(seconds)

        def send(stub: peer_pb2_grpc.PeerServiceStub) -> Any:
            return getattr(stub, method)(request, timeout=until.remaining())

        responses = []
        missing = [index for index in self._stubs if index in skipped]
        stubs = {index: stub for index, stub in self._stubs.items() if index not in skipped}
        with deadline.idle():
            with self._lock:
                if self._closed:
                    return [], list(self._stubs)
                pending = {index: self._workers.submit(send, stub) for index, stub in stubs.items()}
            for index, future in pending.items():
                try:
                    responses.append(future.result())
                except (grpc.RpcError, ValueError):  # a closed channel raises ValueError
                    missing.append(index)
        return responses, sorted(missing)

    def close(self) -> None:
        with self._lock:
            self._closed = True
        for channel in self._channels.values():
            channel.close()
        self._workers.shutdown()
