"""A marker that keeps the partitions from reporting readiness until ``mhsm up`` has finished.

After the partitions have begun to serve, ``mhsm up`` may still have to load seed data and export the CA
certificates. Until it is done, it keeps a marker in the data directory. The marker is a symbolic link to the
command's entry in /proc. If the command is killed, the dangling link is ignored.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

_MARKER: Final = "starting"


@contextmanager
def marked(directory: Path) -> Iterator[None]:
    marker = directory / _MARKER
    with suppress(OSError):  # a full disk is reported by the start itself
        marker.unlink(missing_ok=True)
        # Not the directory: pytest and other tools that follow links would enter its "cwd" and "root".
        marker.symlink_to(f"/proc/{os.getpid()}/comm")
    try:
        yield
    finally:
        with suppress(OSError):
            marker.unlink()


def is_marked(directory: Path) -> bool:
    try:
        process_id = int((directory / _MARKER).readlink().parent.name)
    except (OSError, ValueError):
        return False
    try:
        # Not by following the link, because hidepid hides the command's entry from a partition.
        with suppress(PermissionError):
            os.kill(process_id, 0)
    except (ProcessLookupError, OverflowError):
        return False
    return True
