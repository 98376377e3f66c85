"""Reads the partitions' states from the fabric controller's status file, without making an RPC."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from hsm_pool.common.files import json_files

_FILE: Final = "status.json"
_STATUS_BYTES_MAX: Final = 1024 * 1024


def read_status(controller_directory: Path) -> Any:
    """Return the content of the controller's status file, which is not trusted. Raise OSError."""
    return json_files.read(controller_directory / _FILE, _STATUS_BYTES_MAX, links="none")


def last_observed(controller_directory: Path, since: float = 0.0) -> list[str]:
    """Return the partitions' states from the fabric controller's status file, in partition order.

    Return [] if the file is unreadable, or was last written before ``since`` (Unix seconds).
    """
    try:
        if (controller_directory / _FILE).lstat().st_mtime < since:
            return []
        partitions = read_status(controller_directory)["partitions"]
        states = [str(entry["state"]) if entry["answering"] else "UNREACHABLE" for entry in partitions]
    except (OSError, ValueError, LookupError, TypeError):
        return []
    return states if all(map(str.isprintable, states)) else []


def in_maintenance(controller_directory: Path) -> set[int]:
    """Return the partitions of a running restart, patch or replacement, unless the operator drained them."""
    try:
        work = read_status(controller_directory)["work"]
        if work["state"] != "running":
            return set()
        return set(work["partitions"]) - set(work["drained_by_operator"])
    except (OSError, ValueError, LookupError, TypeError):
        return set()
