"""Polls until a deadline. The deadline is in real time, even if a user's test has replaced the clock."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Final, TypeVar

from hsm_pool.client import real_clock

T = TypeVar("T")
_INTERVAL_SECONDS: Final = 0.05


def attempts(seconds: float, interval_seconds: float = _INTERVAL_SECONDS) -> Iterator[bool]:
    """Yield at once and after each interval, until ``seconds`` have passed. Yield True for the last attempt.

    The deadline does not interrupt an attempt. The last attempt begins after the deadline, so a caller that
    was suspended does not fail on an outdated result.
    """
    deadline = real_clock.monotonic() + seconds
    while real_clock.monotonic() < deadline:
        yield False
        time.sleep(max(0.0, min(interval_seconds, deadline - real_clock.monotonic())))
    yield True


def wait_until(condition: Callable[[], T], seconds: float, interval_seconds: float = _INTERVAL_SECONDS) -> T:
    """Return the first true result of ``condition``, or its last result once ``seconds`` have passed."""
    for _ in attempts(seconds, interval_seconds):
        result = condition()
        if result:
            break
    return result
