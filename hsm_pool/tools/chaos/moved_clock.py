"""Shifts the wall clock of a whole pool or of one partition, for tests and chaos runs.

The production code has no option to shift its clock. Instead, a copy of this file is put on the pool's
PYTHONPATH as ``sitecustomize``, which Python loads at startup. It patches ``time.time_ns``, from which the
pool gets its time, to add an offset that it reads from a file. Certificates, attestation evidence and leases
are not affected and keep using real time.
"""

from __future__ import annotations

import contextlib
import functools
import os
import re
import shutil
import sys
import time
from collections.abc import Iterator
from pathlib import Path

_OWN = Path(__file__).resolve().parent
CLOCK_DIRECTORY = "clock"
_MODULE = "sitecustomize.py"
_PARTITION = re.compile(r"/nodes/(\d+)/partition\.json")


class MovedClock:
    """Controls how far the wall clocks of a pool's processes are shifted, in milliseconds.

    The offsets start at 0. They are stored in files, which the processes reread whenever they read the time.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def move(self, milliseconds: int, partition: int | None = None) -> None:
        """Set how far the wall clock of all of the pool's processes is shifted from real time.

        If ``partition`` is given, set an additional offset for only that partition instead. That partition's
        clock is shifted by the sum of its own offset and the pool-wide offset.
        """
        name = "all" if partition is None else f"partition-{partition}"
        new = self._directory / f".{name}.new"
        new.write_text(str(milliseconds))
        new.rename(self._directory / name)


def clock_of(data_directory: Path) -> MovedClock | None:
    """Return a pool's adjustable clock, or None if the pool was started without one."""
    clock_directory = data_directory.parent / CLOCK_DIRECTORY
    return MovedClock(clock_directory) if (clock_directory / _MODULE).is_file() else None


@contextlib.contextmanager
def moved_clock(directory: Path) -> Iterator[MovedClock]:
    """Yield a MovedClock, which shifts the wall clock of every pool started inside the ``with`` block."""
    directory.mkdir(mode=0o700)
    shutil.copy(__file__, directory / _MODULE)
    before = os.environ.get("PYTHONPATH")
    os.environ["PYTHONPATH"] = f"{directory}{os.pathsep}{before}" if before else str(directory)
    try:
        yield MovedClock(directory)
    finally:
        if before is None:
            del os.environ["PYTHONPATH"]
        else:
            os.environ["PYTHONPATH"] = before


@functools.cache
def _offset_files(command: str) -> list[Path]:
    match = _PARTITION.search(command)
    return [_OWN / "all", *([_OWN / f"partition-{match[1]}"] if match else [])]


def install() -> None:
    """Replace ``time.time_ns`` in this process with a version that adds the configured offsets."""
    real = time.time_ns

    def moved() -> int:
        ahead = 0
        # A forked partition gets its command line after this module was loaded.
        for file in _offset_files(" ".join(sys.orig_argv)):
            with contextlib.suppress(OSError, ValueError):
                ahead += int(file.read_text())
        return real() + ahead * 1_000_000

    time.time_ns = moved


if __name__ == "sitecustomize":
    install()
