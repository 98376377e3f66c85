"""Reads the lines that a pool's processes append to their log files, like ``tail -F``."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final

from hsm_pool.common.files.regular_files import open_own_file

_PATTERNS: Final = ("supervisor.log", "*/*.log", "nodes/*/logs/*.log")
_READ_BYTES_MAX: Final = 256 * 1024
"""How much of one file is read at a time. A longer line is split."""


def log_files(directory: Path) -> list[Path]:
    """Return the logs of a pool's processes, including the rotated ones."""
    found: list[Path] = []
    for pattern in _PATTERNS:
        with suppress(OSError):  # a directory was removed during the search
            found += directory.glob(pattern)
    return found


class LogFollower:
    """Reads the new lines that are appended to the log files in a data directory. Not thread-safe.

    Lines written before this object was created are skipped. A log is still followed after it is rotated.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._files: dict[int, tuple[str, BinaryIO]] = {}
        """The process name and open log file by inode number, which a rotation does not change."""
        self._open_new_files()
        for _, file in self._files.values():
            file.seek(0, os.SEEK_END)

    def read(self) -> Iterator[tuple[str, str]]:
        """Yield the process name and the text of each line that was completed since the last call."""
        self._open_new_files()
        for inode, (name, file) in list(self._files.items()):
            status = os.fstat(file.fileno())
            if status.st_size < file.tell():  # a full log is copied and truncated
                file.seek(0)
            content = file.read(_READ_BYTES_MAX)
            *lines, incomplete = content.split(b"\n")
            if not lines and len(content) == _READ_BYTES_MAX:
                lines = [incomplete]
            else:
                file.seek(-len(incomplete), os.SEEK_CUR)
            yield from ((name, line.decode(errors="replace")) for line in lines)
            if not status.st_nlink:
                self._files.pop(inode)[1].close()

    def close(self) -> None:
        while self._files:
            self._files.popitem()[1][1].close()

    def _open_new_files(self) -> None:
        for path in log_files(self._directory):
            if "." not in path.stem:  # not NAME.1.log
                self._open(path)

    def _open(self, path: Path) -> None:
        with suppress(OSError):  # it is being rotated, or is not a regular file
            if path.lstat().st_ino in self._files:
                return
            file = os.fdopen(open_own_file(path, os.O_RDONLY), "rb", buffering=0)
            node = path.parents[1].name if path.parent.name == "logs" else ""
            name = path.stem if path.stem.endswith(node) else f"{path.stem}-{node}"
            self._files[os.fstat(file.fileno()).st_ino] = name, file
