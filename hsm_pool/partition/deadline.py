"""Deadlines for API calls.

Only a limited number of calls may run at once. Each running call holds a permit, called a slot. A call's
deadline object also holds its slot, so that the call can release the slot while it waits and let another call
run.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple, Protocol, Self

from hsm_pool.errors import RequestLost

_CALLER_CHECK_SECONDS = 0.1


def boot_time() -> float:
    """Return seconds on CLOCK_BOOTTIME, which keeps counting during suspend. Leases use this clock."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class WouldBlock(Exception):
    """A call needs to wait on a thread that must not block. It must be restarted on a worker thread."""


class Slot(Protocol):
    """A permit for one call to run, under a request queue's limit on concurrent calls.

    Neither of its methods blocks.
    """

    def pause(self) -> None:
        """Release the concurrency slot so that another call can run while this one is blocked."""

    def resume(self) -> None:
        """Reacquire the concurrency slot without waiting, even if that exceeds the concurrency limit."""


class Deadline(NamedTuple):
    """The time at which a call times out, measured on CLOCK_BOOTTIME, and the call's slot."""

    at: float
    slot: Slot | None = None
    inline: bool = False
    """Whether the call runs on a thread that must not block, such as the one that reads all connections."""
    alone: bool = False
    """Whether other requests do not depend on that thread: none is waiting, or they have further threads.

    If so, a call may do about a millisecond of work there, which costs less than moving it to a worker
    thread.
    """
    is_caller_waiting: Callable[[], bool] | None = None
    """Returns False once the caller has cancelled the call, timed out or disconnected."""

    @classmethod
    def after(cls, seconds: float) -> Self:
        return cls(boot_time() + seconds)

    def remaining(self) -> float:
        """Return the seconds left, or 0 if the deadline has passed."""
        return max(0.0, self.at - boot_time())

    def require_caller(self) -> None:
        """Raise RequestLost if the caller no longer waits. Call this only before the call has any effect."""
        if self.is_caller_waiting and not self.is_caller_waiting():
            raise RequestLost("the request was dropped: the client timed out or disconnected")

    def wait_with_caller(self, wait: Callable[[float], bool], seconds: float) -> None:
        """Wait until ``wait(timeout)`` returns True, for at most ``seconds``.

        Raises:
            RequestLost: The caller has stopped waiting.
        """
        until = boot_time() + seconds
        while not wait(max(0.0, min(seconds, _CALLER_CHECK_SECONDS))) and seconds > _CALLER_CHECK_SECONDS:
            self.require_caller()
            seconds = until - boot_time()
        self.require_caller()

    def may_block(self) -> None:
        """Before slow work, raise WouldBlock if the call is running on a thread that must not block."""
        if self.inline:
            raise WouldBlock

    @contextmanager
    def idle(self) -> Iterator[None]:
        """Release the call's concurrency slot for the duration of a ``with`` block, so another call can run.

        Raises:
            WouldBlock: The call is running on a thread that must not block.
        """
        self.may_block()
        if self.slot is None:
            yield
            return
        self.slot.pause()
        try:
            yield
        finally:
            self.slot.resume()
