"""Applies a timeout to reads from a firmware repository, which may be on a remote disk that hangs.

Each read runs in a background thread, so the caller never waits longer than its timeout. If a read hangs,
later reads time out too, but nothing else in the partition is blocked.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

from hsm_pool.common.process.threads import NO_THREAD, try_start
from hsm_pool.errors import FirmwareUnavailable

T = TypeVar("T")
_CLOSE_SECONDS = 1.0
_NO_RESPONSE = "the firmware repository did not respond in time"


class BoundedReads:
    """Runs reads from a firmware repository in a background thread, one at a time. Thread-safe."""

    def __init__(self) -> None:
        self._free = threading.Semaphore()
        self._thread: threading.Thread | None = None

    def run(self, read: Callable[[], T], timeout_seconds: float, wait_seconds: float) -> T:
        """Run a read and return its result, or propagate its exception.

        ``wait_seconds`` limits the wait for an earlier read that is still in progress. After
        ``timeout_seconds``, the read keeps running, and its result is discarded.

        Raises:
            FirmwareUnavailable: The repository did not respond in time.
        """
        result: Future[T] = Future()

        def work() -> None:
            try:
                result.set_result(read())
            except BaseException as error:  # noqa: BLE001 - re-raised in the calling thread
                result.set_exception(error)
            finally:
                self._free.release()

        if not self._free.acquire(timeout=wait_seconds):
            raise FirmwareUnavailable(_NO_RESPONSE)
        thread = threading.Thread(target=work, name="firmware repository", daemon=True)
        if not try_start(thread):
            self._free.release()
            raise FirmwareUnavailable(NO_THREAD)
        self._thread = thread
        try:
            return result.result(timeout_seconds)
        except TimeoutError:
            if result.done():
                raise
            raise FirmwareUnavailable(_NO_RESPONSE) from None

    def close(self) -> None:
        """Wait up to one second for the current read. A blocked thread runs until the process exits."""
        if self._thread:
            self._thread.join(_CLOSE_SECONDS)
