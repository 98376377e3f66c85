"""Treats Ctrl-C, SIGTERM and SIGHUP alike, for commands that must clean up what they start.

Use this module only from the main thread. A signal that the process already ignores, such as SIGHUP under
nohup, stays ignored.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

_SIGNALS = (signal.SIGINT, signal.SIGTERM, *([signal.SIGHUP] if hasattr(signal, "SIGHUP") else []))


class _Interrupted(KeyboardInterrupt):
    """Raised instead of KeyboardInterrupt, so that an interrupted command can choose its exit code.

    A plain KeyboardInterrupt is not suitable. If one propagates through ``exec``, for example while an
    imported module defines a dataclass, CPython marks it as unhandled. The process then ends with SIGINT even
    if the exception is caught later.
    """


@contextmanager
def interruptible() -> Iterator[None]:
    """Within the ``with`` block, raise KeyboardInterrupt on the first SIGINT, SIGTERM or SIGHUP.

    Later signals are ignored, so that they cannot interrupt the cleanup.
    """
    received: list[int] = []

    def interrupt(number: int, _: Any) -> None:
        received.append(number)
        if len(received) == 1:
            raise _Interrupted

    with _use_handler(interrupt):
        yield


@contextmanager
def defer_signals() -> Iterator[None]:
    """Delay the handling of SIGINT, SIGTERM and SIGHUP until the ``with`` block has finished."""
    received: list[int] = []
    with _use_handler(lambda number, _: received.append(number)):
        yield
    if received:
        signal.raise_signal(received[0])


@contextmanager
def _use_handler(handler: Callable[[int, Any], None]) -> Iterator[None]:
    before = {number: signal.getsignal(number) for number in _SIGNALS}
    taken = [number for number, old in before.items() if old is not signal.SIG_IGN]
    for number in taken:
        signal.signal(number, handler)
    try:
        yield
    finally:
        for number in taken:
            signal.signal(number, before[number])
