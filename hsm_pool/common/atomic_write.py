"""Atomic file replacement. All other packages use this module, so it must not import any of them."""

from __future__ import annotations

import os
import secrets
from pathlib import Path

_TEMPORARY_SUFFIX = ".new"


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
    if hasattr(os, "O_DIRECTORY"):  # Windows cannot open a directory
        fsync_path(path.parent)


def fsync_path(path: Path) -> None:
    """Flush a file's content, or a directory's entries, to disk so that they survive a power failure."""
    descriptor = os.open(path, os.O_RDONLY)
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
