"""Batches concurrent signing requests, because an RPC usually costs more than computing a signature."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Final

from hsm_pool import limits

if TYPE_CHECKING:
    from hsm_pool.client.pool import Pool

CALLS_MAX: Final = 3
"""Maximum concurrent RPCs for one key, one per partition; further requests join the next batch."""


class _Request:
    __slots__ = ("batch", "digest", "error", "signature", "turn")

    def __init__(self, digest: bytes) -> None:
        self.digest = digest
        self.signature = b""
        self.error: Exception | None = None
        self.batch: list[_Request] = []
        """The batch that this request's thread must send, beginning with this request.

        It is empty if another thread sends the request.
        """
        self.turn = threading.Event()


class _Queue:
    __slots__ = ("calls", "waiting")

    def __init__(self) -> None:
        self.calls = 0
        self.waiting: list[_Request] = []


class Signatures:
    """Batches the signing requests of all programs that are logged in as one pool client. Thread-safe."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._queues: dict[tuple[str, str], _Queue] = {}
        self._lock = threading.Lock()

    def sign(self, key: str, algorithm: str, digest: bytes) -> bytes:
        """Sign ``digest`` with the pool's key ``key``, and return the signature.

        If ``algorithm`` is RSNULL, ``digest`` may be any raw bytes. The caller must have checked that the
        length of ``digest`` is valid for the algorithm.
        """
        request, queue_key = _Request(digest), (key, algorithm)
        with self._lock:
            queue = self._queues.setdefault(queue_key, _Queue())
            # EC signatures are so cheap that larger batches are faster than concurrent RPCs.
            if queue.calls < (1 if _is_cheap(algorithm) else CALLS_MAX):
                queue.calls += 1
                request.batch = [request]
            else:
                queue.waiting.append(request)
        if not request.batch:
            request.turn.wait()  # set when an RPC completes, and every RPC has a timeout
        if request.batch:
            try:
                self._send(queue_key, request.batch)
            finally:
                self._next(queue_key, queue)
        if request.error:
            raise request.error
        return request.signature

    def _send(self, queue_key: tuple[str, str], batch: list[_Request]) -> None:
        try:
            signatures = self._pool.sign_batch(*queue_key, [request.digest for request in batch])
        except Exception as error:  # noqa: BLE001 - re-raised by every waiting thread
            for request in batch:
                request.error = error
        else:
            for request, signature in zip(batch, signatures, strict=True):
                request.signature = signature
        for request in batch[1:]:
            request.turn.set()

    def _next(self, queue_key: tuple[str, str], queue: _Queue) -> None:
        """Take the next batch of signing requests from the queue.

        Then wake the thread that is waiting for the batch's first request. That thread sends the whole batch.
        """
        with self._lock:
            batch_max = limits.BATCH_ITEMS_MAX if _is_cheap(queue_key[1]) else limits.BATCH_ITEMS_RSA_MAX
            batch, queue.waiting = queue.waiting[:batch_max], queue.waiting[batch_max:]
            if not batch:
                queue.calls -= 1
                if not queue.calls:
                    self._queues.pop(queue_key, None)
                return
        batch[0].batch = batch
        batch[0].turn.set()


def _is_cheap(algorithm: str) -> bool:
    return algorithm.startswith("ES")
