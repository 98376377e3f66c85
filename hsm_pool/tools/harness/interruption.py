"""Treats Ctrl-C, SIGTERM and SIGHUP alike, for commands that must clean up what they start.

Use this module only from the main thread. A signal that the process already ignores, such as SIGHUP under
nohup, stays ignored.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

_SIGNALS = (signal.SIGINT, signal.SIGTERM, *([signal.SIGHUP] if hasattr(signal, "SIGHUP") else []))
_REPEAT_SECONDS = 0.01
"""A signal that arrived while the hook still runs would be discarded too."""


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

    def repeat_if_lost(unraisable: sys.UnraisableHookArgs) -> None:
        """Send the signal again if it has interrupted a finalizer, whose exception Python discards."""
        if not isinstance(unraisable.exc_value, _Interrupted):
            report_unraisable(unraisable)
            return
        number = received[0]
        received.clear()
        threading.Timer(_REPEAT_SECONDS, os.kill, (os.getpid(), number)).start()

    report_unraisable, sys.unraisablehook = sys.unraisablehook, repeat_if_lost
    try:
        with _use_handler(interrupt):
            yield
    finally:
        sys.unraisablehook = report_unraisable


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
