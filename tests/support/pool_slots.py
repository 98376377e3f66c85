"""Pytest plugin that keeps one of three or more test processes away from real pools.

Tests on real pools often wait, so an additional process can use the idle CPU for the other tests. An
additional pool would make leases lapse instead. A process therefore holds a slot for each pool of the group
that it runs: one, or as many as a marker ``pool(count=N)`` says.
"""

from __future__ import annotations

import contextlib
import fcntl
import time
from collections import Counter
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from hsm_pool.common.files.file_locks import try_lock
from tests.selection import group_of, is_last_of_group, pools_by_group


def pytest_configure(config: pytest.Config) -> None:
    if worker := getattr(config, "workerinput", None):
        shared_directory = Path(config.getoption("--basetemp")).parent
        config.pluginmanager.register(_PoolSlots(shared_directory, max(2, worker["workercount"] - 1)))


class _PoolSlots:
    """The slots are file locks, so a process that crashes releases them."""

    def __init__(self, directory: Path, count: int) -> None:
        self._directory, self._count = directory, count
        self._needed: Counter[str] = Counter()
        self._held: list[contextlib.ExitStack] = []

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._needed = pools_by_group(session.items)

    @pytest.hookimpl(wrapper=True, tryfirst=True)  # the wait does not count towards the test's timeout
    def pytest_runtest_protocol(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> Generator[None, Any, Any]:
        # Two groups of one module may follow each other, and need different numbers of slots.
        needed = min(self._needed[group_of(item)], self._count)
        if needed > len(self._held):
            self._release(keep=0)
            self._acquire(needed)
        self._release(keep=needed)
        try:
            return (yield)
        finally:
            # An independent test leaves no pool running, so its slots are free for a process that waits.
            if is_last_of_group(item, nextitem) or group_of(item) == item.nodeid:
                self._release(keep=0)

    def _release(self, *, keep: int) -> None:
        while len(self._held) > keep:
            self._held.pop().close()

    def _acquire(self, needed: int) -> None:
        paths = [self._directory / f"pool-slot-{number}" for number in range(self._count)]
        with (self._directory / "pool-queue").open("w") as queue:
            fcntl.flock(queue, fcntl.LOCK_EX)  # two processes with half of their slots would deadlock
            while True:
                for path in paths:
                    path.touch()
                    with contextlib.ExitStack() as attempt:
                        if attempt.enter_context(try_lock(path)) is not None:
                            self._held.append(attempt.pop_all())
                    if len(self._held) == needed:
                        return
                time.sleep(0.1)
