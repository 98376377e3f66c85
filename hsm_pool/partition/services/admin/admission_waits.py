"""Holds a node agent's request until a replacement for its partition is admitted (long polling)."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

from hsm_pool.partition.core.model import Admission
from hsm_pool.partition.deadline import boot_time

_WAIT_SECONDS_MAX: Final = 60
_CHECK_SECONDS: Final = 1.0
"""A waiting thread checks at this interval, because the replica would wake it for every transaction."""


class AdmissionWaits:
    """The waiting requests of the node agents. Thread-safe; :meth:`close` ends them.

    Only one request of each agent waits, so that agents cannot occupy all threads of their listener.

    Args:
        latest: Returns the latest admission of a partition that its agent may act on, if there is one.
    """

    def __init__(self, latest: Callable[[int], Admission | None]) -> None:
        self._latest = latest
        self._lock = threading.Lock()
        self._waiting: set[int] = set()
        self._stopping = threading.Event()

    def wait(self, index: int, known_number: int, seconds: float) -> Admission | None:
        """Return a partition's latest admission, once it is later than ``known_number`` or the wait ends."""
        with self._lock:
            if index in self._waiting:
                return self._latest(index)
            self._waiting.add(index)
        try:
            until = boot_time() + min(seconds, _WAIT_SECONDS_MAX)
            while True:
                admission, remaining = self._latest(index), until - boot_time()
                is_new = admission is not None and admission.number > known_number
                if is_new or remaining <= 0 or self._stopping.wait(min(remaining, _CHECK_SECONDS)):
                    return admission
        finally:
            with self._lock:
                self._waiting.remove(index)

    def close(self) -> None:
        """End all waits; otherwise a graceful stop of the server would wait for them."""
        self._stopping.set()
