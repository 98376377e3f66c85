"""Measures the CPU time of processes."""

from __future__ import annotations

import os

_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


def cpu_seconds(process_id: int | None) -> float:
    """Return a running process's CPU time since its start: utime plus stime, see proc(5)."""
    with open(f"/proc/{process_id}/stat") as file:  # noqa: PTH123
        fields = file.read().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / _TICKS_PER_SECOND
