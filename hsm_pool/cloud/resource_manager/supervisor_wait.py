"""Waits for the supervisor to give a pool its Azure Policy assignments or its network rules."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from hsm_pool import limits

_POLL_SECONDS: Final = 0.02


def await_supervisor(is_done: Callable[[], bool], sleep: Callable[[float], None] = time.sleep) -> bool:
    """Poll until ``is_done`` returns True. Return False if that takes too long."""
    deadline = time.monotonic() + limits.POLICY_COPY_SECONDS
    while not is_done():
        if time.monotonic() > deadline:
            return False
        sleep(_POLL_SECONDS)
    return True
