"""A marker that keeps the partitions from reporting readiness until ``mhsm up`` has finished.

After the partitions have begun to serve, ``mhsm up`` may still have to load seed data and export the CA
certificates. Until it is done, it keeps a marker in the data directory. The marker is a symbolic link to the
command's entry in /proc. If the command is killed, that entry disappears, and the dangling link is ignored.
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
    return os.path.exists(directory / _MARKER)  # noqa: PTH110 - never raises
