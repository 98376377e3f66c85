"""Simulated disks: a crash may lose all or part of any write that was not synced.

Replaces the module ``os`` in the product's state_file. It is backed by real files in memory.
"""

from __future__ import annotations

import os
from typing import Any

from tests.simulation import stand_ins
from tests.simulation.scheduler import Machine, Scheduler


class Disks:
    """Files of all machines."""

    def __init__(self) -> None:
        self._scheduler = Scheduler(0)
        self._open: dict[Machine, list[int]] = {}
        self._unsynced: list[tuple[int, int, bytes]] = []
        """Descriptor, offset, and what was there before."""

    def __getattr__(self, name: str) -> Any:
        return getattr(os, name)

    def use(self, scheduler: Scheduler) -> None:
        """Switch to this schedule's scheduler."""
        self._scheduler = scheduler

    def open(self, path: Any, flags: int, mode: int = 0o777) -> int:
        descriptor = os.open(path, flags, mode)
        self._open.setdefault(stand_ins.machine(), []).append(descriptor)
        return descriptor

    def close(self, descriptor: int) -> None:
        self._open[stand_ins.machine()].remove(descriptor)
        os.close(descriptor)

    def fsync(self, descriptor: int) -> None:
        """Do nothing: files that are replaced atomically are treated as synced."""

    def pwrite(self, descriptor: int, content: bytes, offset: int) -> int:
        before = os.pread(descriptor, len(content), offset).ljust(len(content), b"\x00")
        self._unsynced.append((descriptor, offset, before))
        return os.pwrite(descriptor, content, offset)

    def fdatasync(self, descriptor: int) -> None:
        draw = self._scheduler.draw
        self._scheduler.sleep(draw.expovariate(2000 if draw.random() < 0.98 else 8))
        self._unsynced = [write for write in self._unsynced if write[0] != descriptor]

    def crash(self, machine: Machine) -> None:
        """Lose what a machine has not synced, and close its files."""
        descriptors = self._open.pop(machine, [])
        for descriptor, offset, before in reversed(self._unsynced):
            if descriptor in descriptors:
                # Sector writes are atomic. A slot is the size of a sector, but may not be aligned to one.
                lost = self._scheduler.draw.choice([0, len(before) // 2, len(before)])
                os.pwrite(descriptor, before[:lost], offset)
        self._unsynced = [write for write in self._unsynced if write[0] not in descriptors]
        for descriptor in descriptors:
            os.close(descriptor)
