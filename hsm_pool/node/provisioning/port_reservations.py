"""Records the ports of the current user's pools, so that a new pool does not choose the same ports.

The record is needed because a pool that is stopped or still being created does not listen on its ports, so
the kernel reports them as free. The record is in /var/tmp because it must survive a reboot and must not
depend on HOME, which test suites and services change. It is advisory: if it cannot be used, pools are still
created and started.
"""

from __future__ import annotations

import fcntl
import json
import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from hsm_pool.client.waiting import attempts
from hsm_pool.common.files import json_files
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.node.provisioning import new_directory

PARENT = Path("/var/tmp")  # noqa: S108 - _lock checks the owner and mode of the directory in it
RESERVATIONS_MAX: Final = 500
"""The maximum number of pools with reserved ports. Beyond it, the least recently started pools lose their
reservations. The port range has room for about 780 pools.
"""
_FILE: Final = "reservations.json"
_LOCK_SECONDS: Final = 30.0
_LOCK_POLL_SECONDS: Final = 0.01


@dataclass(frozen=True)
class _Reservation:
    directory: str
    building: str
    """The temporary directory of a pool that is being created, otherwise ""."""
    ports: list[int]

    def is_being_created(self) -> bool:
        paths = (self.building, f"{self.directory}/{new_directory.BUILT}")
        return bool(self.building) and any(map(os.path.exists, paths))

    def is_current(self) -> bool:
        # In this order, a concurrent rename of the first directory to the second cannot hide both.
        return self.is_being_created() or os.path.exists(f"{self.directory}/pool.json")  # noqa: PTH110


class Reservations:
    """The port reservations of all of this user's pools that still exist."""

    def __init__(self, entries: Iterable[_Reservation]) -> None:
        self.entries = [entry for entry in entries if entry.is_current()]

    @property
    def ports(self) -> set[int]:
        return {port for entry in self.entries for port in entry.ports}

    def reserve(self, directory: Path, ports: Iterable[int], building: Path | None = None) -> None:
        """Reserve ``ports`` for as long as ``directory`` holds a pool.

        For a new pool, ``building`` is the temporary directory that will be renamed to ``directory``.
        """
        new = _Reservation(str(directory.resolve()), str(building or ""), sorted(ports))
        retained = [
            entry
            for entry in self.entries
            # Of two commands that create one pool at the same time, either may win.
            if entry.directory != new.directory or building or entry.is_being_created()
        ]
        self.entries = [*retained, new][-RESERVATIONS_MAX:]


@contextmanager
def locked() -> Iterator[Reservations]:
    """Lock the file of port reservations, yield its content, and save the changes when the block ends."""
    directory = PARENT / f"mhsm-ports-{os.geteuid()}"
    with ExitStack() as stack:
        try:
            _lock(directory, stack)
            usable = True
        except OSError:
            usable = False
        reservations = Reservations(_read(directory / _FILE) if usable else [])
        yield reservations
        if usable:
            with suppress(OSError):
                entries = list(map(vars, reservations.entries))  # asdict would copy each port number
                write_atomically(directory / _FILE, json.dumps(entries).encode(), is_cache=True)


def _lock(directory: Path, stack: ExitStack) -> None:
    """Take an exclusive lock on ``directory``, and hold it until ``stack`` is closed.

    Raise OSError if another user owns the directory or can write to it, or if waiting for the lock times out.
    """
    directory.mkdir(mode=0o700, exist_ok=True)
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    stack.callback(os.close, descriptor)
    status = os.fstat(descriptor)
    if status.st_uid != os.geteuid() or status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
        raise PermissionError(f"{directory} must belong to this user and not be writable by others")
    for is_last in attempts(_LOCK_SECONDS, _LOCK_POLL_SECONDS):
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if is_last:
                raise
        else:
            return


def _read(file: Path) -> list[_Reservation]:
    try:
        return [
            _Reservation(str(entry["directory"]), str(entry["building"]), list(map(int, entry["ports"])))
            for entry in json_files.read(file, links="none")
        ]
    except (OSError, ValueError, TypeError, KeyError, OverflowError):
        return []  # each pool adds its ports again when it starts
