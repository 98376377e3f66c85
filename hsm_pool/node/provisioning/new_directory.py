"""Fills a new data directory so that a crash leaves either no pool or a whole one."""

from __future__ import annotations

import os
import secrets
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from hsm_pool.client.waiting import attempts
from hsm_pool.common.files.atomic_write import create_directories, fsync_path, publish
from hsm_pool.common.files.file_locks import try_lock
from hsm_pool.data_directory.pool_files import DirectoryRefused, is_pool

_BUILDING: Final = ".mhsm-building"
BUILT: Final = ".mhsm-built"
_LOCK_SECONDS: Final = 60.0


@contextmanager
def filling(directory: Path) -> Iterator[Path]:
    """Yield a temporary directory, whose content is on disk in ``directory`` when the block has ended.

    An existing directory is never replaced: it may be a mount point or a working directory, and its parent
    may be read-only.

    Raises:
        DirectoryRefused: The directory is not empty.
    """
    if not directory.exists():
        create_directories(directory.parent)
        beside = directory.with_name(f".{directory.name}.new-{secrets.token_hex(4)}")
        with _building(beside, directory):
            yield beside
        return
    if not directory.is_dir():
        raise _not_empty(directory)
    with _locked(directory):
        if (directory / BUILT).is_dir():  # an earlier creation was interrupted in its last step
            _move_up(directory)
        if {path.name for path in directory.iterdir()} - {_BUILDING, "lost+found"}:
            raise _not_empty(directory)
        shutil.rmtree(directory / _BUILDING, ignore_errors=True)
        # Another user's volume keeps its mode; everything in it is private anyway.
        with suppress(PermissionError):
            directory.chmod(0o700)
            os.chown(directory, os.geteuid(), -1)
        with _building(directory / _BUILDING, directory / BUILT):
            yield directory / _BUILDING
        _move_up(directory)


def _not_empty(directory: Path) -> DirectoryRefused:
    message = f"{directory} exists and is not a pool's data directory"
    if (directory / "nodes").is_dir() and not is_pool(directory):
        message += f"; if it was one, restore {directory / 'pool.json'} from a copy"
    return DirectoryRefused(message)


@contextmanager
def _building(temporary: Path, target: Path) -> Iterator[None]:
    temporary.mkdir(mode=0o700)
    try:
        yield
        publish(temporary, target)
    except BaseException:
        shutil.rmtree(temporary, ignore_errors=True)
        raise


def _move_up(directory: Path) -> None:
    built = directory / BUILT
    marker = built / "pool.json"
    for path in set(built.iterdir()) - {marker}:
        path.rename(directory / path.name)
    fsync_path(directory)
    if marker.exists():  # last, because it makes the directory a pool
        marker.rename(directory / marker.name)
    built.rmdir()
    fsync_path(directory)


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    for _ in attempts(_LOCK_SECONDS):
        with try_lock(directory) as lock:
            if lock is not None:
                yield
                return
    raise DirectoryRefused(f"another process has locked {directory} for {_LOCK_SECONDS:.0f} s")
