"""Lets the kernel delay an etcd member's timers by up to a millisecond (PR_SET_TIMERSLACK in prctl(2)).

This saves CPU time. While a Go program such as etcd is active, the Go runtime's monitor thread wakes up every
20 microseconds, which causes half of an idle member's context switches. The delay makes those wake-ups less
frequent. It does not harm etcd's own timers, which are 100 ms or longer.
"""

from __future__ import annotations

import ctypes
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

SLACK_NANOSECONDS: Final = 1_000_000
_PR_SET_TIMERSLACK: Final = 29
_THREAD_DEFAULT: Final = 0


@contextmanager
def for_new_processes() -> Iterator[None]:
    """Give a timer slack of 1 ms to the processes that the calling thread starts within the block."""
    _set(SLACK_NANOSECONDS)
    try:
        yield
    finally:
        _set(_THREAD_DEFAULT)


def _set(nanoseconds: int) -> None:
    # A failure is ignored: without the slack, the member only uses more CPU time.
    ctypes.CDLL(None).prctl(_PR_SET_TIMERSLACK, *map(ctypes.c_ulong, (nanoseconds, 0, 0, 0)))
