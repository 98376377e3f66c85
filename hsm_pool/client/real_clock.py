"""The machine's clocks, for code that runs in a user's test process.

freezegun, time-machine and mocks replace that process's clocks, while the pool and gRPC's core use real time.
"""

from __future__ import annotations

import sys
import time as process_time
from contextlib import suppress
from importlib.machinery import BuiltinImporter, ModuleSpec
from importlib.util import module_from_spec
from typing import Final

from hsm_pool.common import timestamps

_PRIVATE_TIME: Final = module_from_spec(ModuleSpec("time", BuiltinImporter()))
"""A second instance of the time module. It has the original functions, even if a test has replaced them."""
_IS_LINUX: Final = hasattr(process_time, "CLOCK_BOOTTIME")
_TOLERANCE_SECONDS: Final = 1.0


def time() -> float:
    return _read("time")


def monotonic() -> float:
    if _IS_LINUX:  # time-machine 2.16 does not restore time.monotonic after a test
        return process_time.clock_gettime(process_time.CLOCK_MONOTONIC)
    return _read("monotonic")


def timestamp() -> str:
    """Return the current time in the format of audit records."""
    return timestamps.from_unix(time(), "milliseconds")


def is_monotonic_replaced() -> bool:
    """Return whether a test controls ``time.monotonic``, and with it asyncio's timers."""
    return abs(process_time.monotonic() - monotonic()) > _TOLERANCE_SECONDS


class RpcTimeout(float):
    """A ``timeout`` argument for grpcio, in real seconds.

    grpcio computes the deadline as ``time.time() + timeout``, and compares it with real time. Adding the
    clocks' difference to the timeout would not be enough: freezegun can give each caller a different time.
    """

    def __radd__(self, _process_time: float) -> float:
        return time() + float(self)


def _read(clock: str) -> float:
    # time-machine replaces the C functions, which all instances of the module share.
    originals = getattr(sys.modules.get("time_machine"), "escape_hatch", None)
    if originals and originals.is_travelling() and hasattr(originals.time, clock):
        with suppress(ValueError):  # another thread has just restored the clock
            return float(getattr(originals.time, clock)())
    return float(getattr(_PRIVATE_TIME, clock)())
