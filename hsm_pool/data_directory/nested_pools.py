"""Records which directories in ``hsms/`` and ``regions/`` hold a pool, so that a lost one is not recreated.

The record of ``hsms/NAME`` is the empty file ``created/hsms/NAME`` in the first pool's directory.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from hsm_pool.common.files.atomic_write import create_directories, remove_durably, write_atomically
from hsm_pool.data_directory.pool_files import DirectoryRefused

RECORDS: Final = "created"


def _record_file(pool: Path) -> Path:
    return pool.parent.parent / RECORDS / pool.parent.name / pool.name


def was_created(pool: Path) -> bool:
    return os.path.lexists(_record_file(pool))


def record(pool: Path) -> None:
    if not was_created(pool):
        file = _record_file(pool)
        for directory in (file.parent.parent, file.parent):
            create_directories(directory, 0o700)
        write_atomically(file, b"")


def forget(pool: Path) -> None:
    """Call this before the pool is deliberately deleted."""
    remove_durably(_record_file(pool))


def is_missing(pool: Path) -> bool:
    return not os.path.lexists(pool / "nodes") and was_created(pool)


def check_present(pool: Path) -> None:
    if is_missing(pool):
        raise DirectoryRefused(f"{pool} is missing; mhsm status shows the remedy")
