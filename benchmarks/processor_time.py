"""Measures the CPU time of processes."""

from __future__ import annotations

import time

_SCHEDULER_CLOCK = 2


def cpu_seconds(process_id: int | None) -> float:
    """Return the CPU time of all threads of a running process since its start.

    This reads the clock that clock_getcpuclockid(3) returns. /proc/PID/stat counts in steps of 10 ms, which
    is too coarse for an idle process.
    """
    if process_id is None:
        raise RuntimeError("a measured process is not running")
    return time.clock_gettime(~process_id << 3 | _SCHEDULER_CLOCK)
