"""Keeps long computations from slowing down the other threads of a process."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager


def paced(count: int, step: int) -> Iterator[range]:
    """Split ``range(count)`` into ranges of ``step`` items, and release the GIL between them.

    If a loop never releases the GIL, every other thread waits for the interpreter's switch interval (5 ms)
    each time it needs the GIL, which happens many times per request. Choose a ``step`` that takes less than a
    millisecond to process.
    """
    for start in range(0, count, step):
        if start:
            time.sleep(0)
        yield range(start, min(start + step, count))


class Cooldown:
    """Spaces out slow library calls that hold the GIL, so that other threads can run at least half the time.

    Without the pauses, a few such calls in a row would starve the thread that renews a partition's lease. The
    partition would then stop serving requests.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._ready_at = 0.0

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Wait until the previous ``with`` block and the pause after it have ended, then run this block.

        Only one thread at a time runs a block. If the previous block took T seconds, this block starts at
        least T seconds after that one ended.
        """
        with self._lock:
            time.sleep(max(0.0, self._ready_at - time.monotonic()))
            started = time.monotonic()
            try:
                yield
            finally:
                ended = time.monotonic()
                self._ready_at = ended + (ended - started)
