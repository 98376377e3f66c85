"""A process that watches the logs of every partition that one test process starts, directly or not.

For each line on standard input, it prints a JSON list of the threads that have failed since the last one.

A pool detaches from its parent, clears its environment and may change its user. Its processes still inherit
resource limits, so a limit that Linux does not enforce identifies the test process that they belong to.
"""

from __future__ import annotations

import json
import os
import re
import resource
import select
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from hsm_pool.common.files.regular_files import open_regular_file
from hsm_pool.tools.harness.failed_threads import FailedThreads

_RLIMIT_LOCKS = 10
"""Enforced only by Linux 2.4; see getrlimit(2)."""
_POLL_SECONDS = 0.25
"""Less than a partition needs to start."""
_SETTINGS = re.compile(rb"\0-m\0hsm_pool\.partition\0--settings\0([^\0]+)")


def tag_descendants() -> None:
    """Mark the processes that this one starts from now on, including the watcher."""
    resource.setrlimit(_RLIMIT_LOCKS, (os.getpid(), resource.getrlimit(_RLIMIT_LOCKS)[1]))


class _Watcher:
    def __init__(self) -> None:
        self._tag = re.compile(rf"Max file locks +{resource.getrlimit(_RLIMIT_LOCKS)[0]} ")
        self._device = Path(tempfile.gettempdir()).stat().st_dev
        self._reader = FailedThreads()
        self._failures: list[str] = []
        self._own: set[str] = set()
        self._foreign: set[str] = set()
        self._directories: set[Path] = set()
        self._open_logs: dict[tuple[Path, int], int] = {}
        """Descriptors by directory and inode. A temporary pool deletes its logs as soon as it stops."""

    def poll(self) -> None:
        self._directories |= self._running_log_directories()
        for directory in self._directories:
            self._note(directory, self._reader.read_directory(directory))
            with suppress(OSError):
                self._keep_open(directory)
        for (directory, inode), descriptor in list(self._open_logs.items()):
            is_deleted = not os.fstat(descriptor).st_nlink
            self._note(directory, self._reader.read_file(descriptor))
            if is_deleted or directory not in self._directories:
                os.close(self._open_logs.pop((directory, inode)))

    def take_failures(self) -> list[str]:
        """Return the new failures, and forget the pools that have stopped."""
        running = self._running_log_directories()
        self.poll()
        self._directories = running
        failures = self._failures
        self._failures = []
        return failures

    def _note(self, directory: Path, failures: list[str]) -> None:
        self._failures += [f"{directory}: {failure}" for failure in failures]

    def _keep_open(self, directory: Path) -> None:
        log = directory / "partition.log"
        status = log.stat()
        # An open file would prevent a test from unmounting a pool's own disk.
        if status.st_dev == self._device and (directory, status.st_ino) not in self._open_logs:
            self._open_logs[directory, status.st_ino] = open_regular_file(log, os.O_RDONLY)

    def _running_log_directories(self) -> set[Path]:
        process_ids = set(filter(str.isdecimal, os.listdir("/proc")))  # noqa: PTH208 - faster
        self._foreign &= process_ids
        self._own &= process_ids
        found = set()
        for process_id in process_ids - self._foreign:
            with suppress(OSError):  # it has exited
                if process_id not in self._own and not self._tag.search(_read(process_id, "limits").decode()):
                    self._foreign.add(process_id)
                    continue
                self._own.add(process_id)
                if settings := _SETTINGS.search(_read(process_id, "cmdline")):
                    found.add(_log_directory(Path("/proc", process_id), Path(os.fsdecode(settings[1]))))
        return found


def _read(process_id: str, name: str) -> bytes:
    with open(f"/proc/{process_id}/{name}", "rb", buffering=0) as file:  # noqa: PTH123 - faster
        return file.read()


def _log_directory(process: Path, settings: Path) -> Path:
    directory = settings.with_name("logs")
    if directory.exists():
        return directory
    # The partition runs in a container. Its parent, the node agent, outlives a crash.
    parent_id = (process / "stat").read_text().rpartition(")")[2].split()[1]
    return Path(f"/proc/{parent_id}/root{directory}")


def main() -> None:
    watcher = _Watcher()
    while True:
        if not select.select([sys.stdin], [], [], _POLL_SECONDS)[0]:
            watcher.poll()
        elif sys.stdin.readline():
            print(json.dumps(watcher.take_failures()), flush=True)
        else:
            return


if __name__ == "__main__":
    main()
