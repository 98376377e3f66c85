"""Changes files so that the change is atomic, and survives a power failure once the function has returned.

All other packages use this module, so it must not import any of them.
"""

from __future__ import annotations

import os
import secrets
from contextlib import suppress
from itertools import takewhile
from pathlib import Path

_TEMPORARY_SUFFIX = ".new"
_CONCURRENT_SYNCS = 16


def write_atomically(path: Path, content: bytes, mode: int = 0o600) -> None:
    """Replace a file atomically: it has either the old or the new content, even after a crash.

    Threads and processes may write the same path concurrently; the last rename wins.
    """
    temporary = path.with_name(f"{path.name}.{secrets.token_hex(8)}{_TEMPORARY_SUFFIX}")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | getattr(os, "O_BINARY", 0), mode)
    try:
        try:
            remaining = memoryview(content)
            while remaining:
                remaining = remaining[os.write(descriptor, remaining) :]
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
        temporary.replace(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise
    fsync_path(path.parent)


def publish(temporary: Path, target: Path) -> None:
    """Sync a finished file or directory tree, and rename it to ``target``."""
    from concurrent.futures import ThreadPoolExecutor  # slow to import

    paths = [path for path in temporary.rglob("*") if not path.is_symlink()]
    with ThreadPoolExecutor(_CONCURRENT_SYNCS) as threads:  # concurrent syncs share journal commits
        list(threads.map(fsync_path, [temporary, *paths]))
    temporary.rename(target)
    fsync_path(target.parent)


def create_directories(directory: Path, mode: int = 0o777) -> None:
    """Create a directory and its parents if they are missing. The parents get the default mode."""
    missing = list(takewhile(lambda path: not path.exists(), (directory, *directory.parents)))
    directory.mkdir(mode=mode, parents=True, exist_ok=True)
    for path in missing:
        with suppress(PermissionError):  # the parent is writable but not readable
            fsync_path(path.parent)


def remove_durably(path: Path) -> None:
    """Delete a file if it exists."""
    with suppress(FileNotFoundError):
        path.unlink()
        fsync_path(path.parent)


def fsync_path(path: Path) -> None:
    """Flush a file's content, or a directory's entries, to disk so that they survive a power failure."""
    flags = os.O_RDONLY
    if not hasattr(os, "O_DIRECTORY"):  # Windows can sync only a file that is open for writing
        if path.is_dir():
            return
        flags = os.O_RDWR
    descriptor = os.open(path, flags)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def remove_temporary_files(directory: Path) -> None:
    """Delete the temporary files that interrupted writes left in a directory.

    No other process or thread may be writing to the directory.
    """
    for path in directory.glob(f"*{_TEMPORARY_SUFFIX}"):
        path.unlink(missing_ok=True)
