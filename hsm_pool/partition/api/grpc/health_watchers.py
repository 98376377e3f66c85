"""Manages a partition's open gRPC health ``Watch`` streams, without using a thread for each idle stream."""

from __future__ import annotations

import threading
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass

import grpc

from hsm_pool import limits
from hsm_pool.common.process.threads import WorkerPool
from hsm_pool.errors import Overloaded, PartitionStarting
from hsm_pool.partition.api.grpc.call_watch import CallWatch
from hsm_pool.partition.api.grpc.quotas import Quotas

_POLL_SECONDS = 0.05
"""How often the health status is polled while there are watchers. Polling is needed because the read lease
expires without any notification.
"""
_SENDERS = 16
_SENDERS_OF_PRINCIPAL = 2
"""The maximum number of sender threads for one principal. A send blocks while the client is not reading, so
one principal must not be able to occupy all threads.
"""


@dataclass(slots=True, eq=False)
class Watcher:
    principal: str
    context: grpc.ServicerContext
    send: Callable[[bool], None]
    """Sends a status; blocks while the client does not read."""
    end: Callable[[], None]
    """Ends the stream because the partition stops."""
    sent: bool | None = None
    queued: bool = False


class HealthWatchers:
    """Sends the partition's health status, and every later change, to each open ``Watch`` stream.

    Thread-safe. ``is_healthy`` must not block.
    """

    def __init__(
        self,
        is_healthy: Callable[[], bool],
        limit: int = limits.HEALTH_WATCHERS_MAX,
        principal_limit: int = limits.HEALTH_WATCHERS_MAX * 3 // 4,
    ) -> None:
        self._is_healthy = is_healthy
        self._quotas = Quotas(limit, principal_limit)
        self._changed = threading.Condition()
        self._watchers: set[Watcher] = set()
        self._healthy = False
        self._queues: dict[str, deque[Watcher]] = {}
        self._senders: Counter[str] = Counter()
        self._threads = WorkerPool(_SENDERS, "health-send")
        self._slow = CallWatch(limits.HEALTH_SEND_SECONDS_MAX)
        self._stopping = threading.Event()
        self._poller = threading.Thread(target=self._poll, name="health-poll", daemon=True)
        self._poller.start()

    def __len__(self) -> int:
        return len(self._watchers)

    def add(self, watcher: Watcher) -> None:
        """Send status updates to a watcher until its call ends.

        Raises:
            Overloaded: The watcher limit is reached, in total or for this principal.
            PartitionStarting: The partition is stopping.
        """
        with self._changed:
            if self._stopping.is_set():
                raise PartitionStarting("this partition is stopping")
            if not self._quotas.take(watcher.principal, 1):
                raise Overloaded("too many health watchers are open at this partition").retry_after(
                    limits.RETRY_SECONDS_MAX
                )
            self._refresh()
            self._watchers.add(watcher)
            self._enqueue(watcher)
            self._changed.notify()
        if not watcher.context.add_callback(lambda: self._remove(watcher)):
            self._remove(watcher)

    def announce_drain(self) -> None:
        """Tell the clients that watch this partition's health that it is being taken out of service.

        If there are any such clients, wait briefly so that they can switch to another partition.
        """
        with self._changed:
            self._refresh()
        if self._watchers:
            self._stopping.wait(limits.DRAIN_GRACE_SECONDS)

    def close(self) -> None:
        """End all open health ``Watch`` streams, so that a graceful shutdown does not wait for them."""
        with self._changed:
            self._stopping.set()
            self._changed.notify()
            watchers = list(self._watchers)
        self._poller.join()
        for watcher in watchers:
            watcher.end()
        self._threads.shutdown(wait=False)  # a blocked sender returns when the server has stopped
        self._slow.close()

    def _remove(self, watcher: Watcher) -> None:
        with self._changed:
            self._watchers.remove(watcher)
            self._quotas.release(watcher.principal, 1)
            if watcher in self._queues.get(watcher.principal, ()):
                self._queues[watcher.principal].remove(watcher)

    def _poll(self) -> None:
        with self._changed:
            while not self._stopping.is_set():
                self._refresh()
                self._changed.wait(_POLL_SECONDS if self._watchers else None)

    def _refresh(self) -> None:
        """Schedule an update for every watcher if the health status changed. The caller holds the lock."""
        healthy = self._is_healthy()
        if healthy != self._healthy:
            self._healthy = healthy
            for watcher in self._watchers:
                self._enqueue(watcher)

    def _enqueue(self, watcher: Watcher) -> None:
        if watcher.queued or watcher.sent == self._healthy or self._stopping.is_set():
            return
        watcher.queued = True
        self._queues.setdefault(watcher.principal, deque()).append(watcher)
        if self._senders[watcher.principal] < _SENDERS_OF_PRINCIPAL:
            self._senders[watcher.principal] += 1
            self._threads.submit(self._send_queued, watcher.principal)

    def _send_queued(self, principal: str) -> None:
        while True:
            with self._changed:
                if not self._queues[principal]:
                    self._senders[principal] -= 1
                    if not self._senders[principal]:
                        del self._senders[principal], self._queues[principal]
                    return
                watcher, healthy = self._queues[principal].popleft(), self._healthy
            watched = self._slow.begin(watcher.context)
            watcher.send(healthy)
            self._slow.end(watched)
            with self._changed:
                watcher.sent, watcher.queued = healthy, False
                if watcher in self._watchers:
                    self._enqueue(watcher)  # the status may have changed in the meantime
