"""When this partition last finished a full backup. Only a metric uses it, so it is not replicated."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

import structlog

from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.common.files.regular_files import read_own_file
from hsm_pool.common.settings import PartitionSettings

_FILE: Final = "last-backup"
_FILE_BYTES_MAX: Final = 20

_log = structlog.get_logger()


def record(settings: PartitionSettings) -> None:
    try:
        write_atomically(Path(settings.data_directory, _FILE), b"%d" % time.time())
    except OSError as error:  # a full disk must not prevent a backup
        _log.warning("the time of the backup was not saved", reason=error.strerror)


def read(settings: PartitionSettings) -> int:
    """Return a Unix time, or 0 if no backup is known."""
    try:
        return int(read_own_file(Path(settings.data_directory, _FILE), _FILE_BYTES_MAX))
    except (OSError, ValueError):
        return 0
