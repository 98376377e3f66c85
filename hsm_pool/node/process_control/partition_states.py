"""Reads the partitions' states from the fabric controller's status file, without making an RPC."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Final

from hsm_pool.common.files.regular_files import read_own_file

_STATUS_BYTES_MAX: Final = 1024 * 1024


def last_observed(controller_directory: Path, since: float = 0.0) -> list[str]:
    """Return the partitions' states from the fabric controller's status file, in partition order.

    Return [] if the file is unreadable, or was last written before ``since`` (Unix seconds).
    """
    file = controller_directory / "status.json"
    try:
        if file.lstat().st_mtime < since:
            return []
        partitions = json.loads(read_own_file(file, _STATUS_BYTES_MAX))["partitions"]
        states = [str(entry["state"]) if entry["answering"] else "UNREACHABLE" for entry in partitions]
    except (OSError, ValueError, LookupError, TypeError, RecursionError):
        return []
    return states if all(map(str.isprintable, states)) else []


def in_maintenance(controller_directory: Path) -> set[int]:
    """Return the partitions of a running restart, patch or replacement, unless the operator drained them."""
    try:
        work = json.loads(read_own_file(controller_directory / "status.json", _STATUS_BYTES_MAX))["work"]
        if work["state"] != "running":
            return set()
        return set(work["partitions"]) - set(work["drained_by_operator"])
    except (OSError, ValueError, LookupError, TypeError, RecursionError):
        return set()
