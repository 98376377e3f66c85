"""The directories of reusable pools, and the locks that say which process may use each one."""

from __future__ import annotations

import os
import stat
import tempfile
from contextlib import suppress
from pathlib import Path


class Slot:
    """The directory of one pool. Only the process that has locked it may use or remove the pool.

    Attributes:
        path: The directory, whose name starts with the pool's fingerprint.
        pool: The pool's data directory.
        snapshot: Describes the seeded pool. Without this file, the pool is removed once it is unlocked.
        reaper_lock: Locked while the slot has a reaper.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.fingerprint = path.name.partition("-")[0]
        self.pool = path / "pool"
        self.snapshot = path / "snapshot.json"
        self.reaper_lock = path / "reaper.lock"

    @classmethod
    def create(cls, fingerprint: str) -> Slot:
        return cls(Path(tempfile.mkdtemp(prefix=f"{fingerprint}-", dir=_parent())))

    def last_used(self) -> float:
        """Return a Unix time, or 0 if the pool is retired or not yet seeded."""
        try:
            return self.snapshot.stat().st_mtime
        except FileNotFoundError:
            return 0

    def mark_used(self) -> None:
        with suppress(FileNotFoundError):
            os.utime(self.snapshot)

    def retire(self) -> None:
        """Prevent further reuse. This needs no lock, and does not disturb a run that has the pool."""
        self.snapshot.unlink(missing_ok=True)


def all_slots() -> list[Slot]:
    """Return this user's slots, the most recently used first."""
    slots = (Slot(path) for path in _parent().iterdir() if path.is_dir())
    return sorted(slots, key=Slot.last_used, reverse=True)


def _parent() -> Path:
    parent = Path(tempfile.gettempdir()).resolve() / f"mhsm-reuse-{os.geteuid()}"
    with suppress(FileExistsError):
        parent.mkdir(mode=0o700)
    if not _is_own(parent):  # another user took the name, so use one that nobody can predict
        alternatives = sorted(filter(_is_own, parent.parent.glob(f"{parent.name}-*")))
        if not alternatives:
            return Path(tempfile.mkdtemp(prefix=f"{parent.name}-", dir=parent.parent))
        parent = alternatives[0]
    status = parent.lstat()
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.geteuid() or status.st_mode & 0o077:
        raise PermissionError(f"{parent} must be your own directory with mode 0700; remove it or set TMPDIR")
    return parent


def _is_own(path: Path) -> bool:
    try:
        return path.lstat().st_uid == os.geteuid()
    except FileNotFoundError:
        return False
