"""Monitors a pool during a run: serving partitions, agreement on transactions, crashes and resource use."""

from __future__ import annotations

import contextlib
import resource
import threading
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, Self

from hsm_pool.client.connection import NoConnection
from hsm_pool.client.pool import Pool
from hsm_pool.tools.chaos.checkers.chain import ChainWatch
from hsm_pool.tools.chaos.gate import Gate
from hsm_pool.tools.chaos.observations import Findings, Observations
from hsm_pool.tools.chaos.result import Sample
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.failed_threads import FailedThreads
from hsm_pool.tools.harness.local_pool import PARTITIONS, serves, status_of

_POLL_SECONDS: Final = 0.25
_STATUS_SECONDS: Final = 0.5
_SIZE_SECONDS: Final = 5.0
_MIB: Final = 1024 * 1024


class Watch:
    """Polls the status of each partition during a chaos run.

    Each partition has its own thread, so that an unresponsive partition does not delay the others. Polling
    stops while the load is paused (``gate`` is closed), because status requests would wake the idle pool.
    """

    def __init__(
        self, pool: PoolUnderTest, observations: Observations, findings: Findings, gate: Gate
    ) -> None:
        self._gate = gate
        self.samples: list[Sample] = []
        self.errors: list[str] = []
        self._pool, self._observations, self._findings = pool, observations, findings
        self._chain, self._lock = ChainWatch(), threading.Lock()
        self._serving = [False] * len(PARTITIONS)
        self._stop = threading.Event()
        self._failed_threads = FailedThreads()
        self._log_directories: list[Path] = []
        tasks = [self._sample, self._report_crashes, *(partial(self._poll, index) for index in PARTITIONS)]
        self._threads = [threading.Thread(target=self._run, args=(task,)) for task in tasks]

    def __enter__(self) -> Self:
        with contextlib.suppress(NoConnection):  # the threads report it
            entries = self._pool.connection.partitions
            self._log_directories = [Path(entry.log_directory) for entry in entries if entry.log_directory]
        self._new_crashes()  # those before the run do not count
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _run(self, task: Callable[[], None]) -> None:
        try:
            task()
        except Exception:  # noqa: BLE001 - a run must not pass after its checks have stopped
            self.errors.append(f"the monitor failed:\n{traceback.format_exc()}")

    def _poll(self, index: int) -> None:
        with self._pool.client("administrator", partition=index, timeout_seconds=_STATUS_SECONDS) as client:
            while not self._stop.wait(_POLL_SECONDS):
                with self._gate.admit():
                    self._record_status(index, client)

    def _record_status(self, index: int, client: Pool) -> None:
        status = status_of(client, index)
        self._serving[index] = serves(status)
        if status:
            with self._lock:
                wrong = self._chain.look(status)
            for text in wrong:
                self._findings.add("broken invariant", text)

    def _report_crashes(self) -> None:
        is_last = False
        while not is_last:
            is_last = self._stop.wait(_POLL_SECONDS)
            for text in self._new_crashes():
                self._findings.add("broken invariant", text)

    def _new_crashes(self) -> list[str]:
        return [
            f"a partition crashed: {failure} (see {directory})"
            for directory in self._log_directories
            for failure in self._failed_threads.read_directory(directory)
        ]

    def _sample(self) -> None:
        sized_at = -_SIZE_SECONDS
        while not self._stop.wait(_POLL_SECONDS):
            sample = Sample(round(self._observations.now(), 2), sum(self._serving))
            if sample.at - sized_at >= _SIZE_SECONDS:
                sized_at = sample.at
                with contextlib.suppress(NoConnection):
                    sample.memory_mib, sample.open_files = sizes(self._pool)
            self.samples.append(sample)


def sizes(pool: PoolUnderTest) -> tuple[int, int]:
    """Return the total private memory (in MiB) and the total number of open files of a pool's processes.

    Memory-mapped files are not counted as memory, because they are page cache and grow with etcd's database.
    """
    total_bytes = files = 0
    for process_id in pool.processes():
        with contextlib.suppress(OSError):  # it has just ended
            total_bytes += _private_bytes(process_id)
            files += len(list(Path(f"/proc/{process_id}/fd").iterdir()))
    return total_bytes // _MIB, files


def partition_memory_mib(pool: PoolUnderTest) -> list[int]:
    """Return the private memory of each partition, or 0 for one that is not running."""
    memory = [0] * len(PARTITIONS)
    for index in PARTITIONS:
        with contextlib.suppress(OSError, NoConnection):
            if process_id := pool.process_id(index, "partition"):
                memory[index] = _private_bytes(process_id) // _MIB
    return memory


def _private_bytes(process_id: int) -> int:
    _, resident, shared, *_ = map(int, Path(f"/proc/{process_id}/statm").read_text().split())
    return (resident - shared) * resource.getpagesize()
