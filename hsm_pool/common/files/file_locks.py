"""Locks files and directories between processes."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path


@contextmanager
def try_lock(path: Path) -> Iterator[int | None]:
    """Yield a descriptor that holds an exclusive lock, or None if the path is locked or missing."""
    descriptor = locked = None
    try:
        with suppress(FileNotFoundError, BlockingIOError):
            descriptor = os.open(path, os.O_RDONLY)
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            locked = descriptor
        yield locked
    finally:
        if descriptor is not None:
            os.close(descriptor)
