"""Finds crashes in partitions' logs. A node restarts a crashed partition, so clients rarely notice one."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from hsm_pool.common.files.regular_files import open_regular_file

_EVENT: Final = b'"event": "a thread failed"'
_FIELD: Final = re.compile(r'"(\w+)": "([^"]*)"')


class FailedThreads:
    """Reports each failed thread once, even if its log is rotated or copied. Not thread-safe.

    Read the logs regularly: each start of a partition rotates them, and only five are retained.
    """

    def __init__(self) -> None:
        self._reported: set[bytes] = set()
        self._versions: dict[tuple[int, int], tuple[int, int]] = {}
        """The size and modification time at which each file was last read, by device and inode."""

    def read_directory(self, directory: Path) -> list[str]:
        """Describe the new failures in a node's log directory, which may be missing or unreadable."""
        found = []
        with suppress(OSError):
            for path in directory.glob("partition*.log"):
                with suppress(OSError), os.fdopen(open_regular_file(path, os.O_RDONLY), "rb") as file:
                    found += self.read_file(file.fileno())
        return found

    def read_file(self, descriptor: int) -> list[str]:
        status = os.fstat(descriptor)
        file = (status.st_dev, status.st_ino)
        version = (status.st_size, status.st_mtime_ns)
        if self._versions.get(file) == version:
            return []
        content = os.pread(descriptor, status.st_size, 0)
        self._versions[file] = version
        if _EVENT not in content:
            return []
        complete = content.split(b"\n")[:-1]
        # The timestamp makes each line unique.
        lines = [line for line in complete if _EVENT in line and line not in self._reported]
        self._reported.update(lines)
        return [_describe(line) for line in lines]


def _describe(line: bytes) -> str:
    # The line may not be valid JSON, because libraries write to the same file.
    fields = dict(_FIELD.findall(line.decode(errors="replace")))
    return f"thread {fields.get('thread')} failed with {fields.get('kind')} at {fields.get('place')}"
