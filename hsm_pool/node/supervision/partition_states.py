"""The partitions' states as the fabric controller last observed them; reading them needs no RPC."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Final

from hsm_pool.common.regular_files import read_own_file

_STATUS_BYTES_MAX: Final = 1024 * 1024


def last_observed(controller_directory: Path, since: float = 0.0) -> list[str]:
    """Return each partition's state by index, or [] if none was written after ``since`` (Unix seconds)."""
    file = controller_directory / "status.json"
    try:
        if file.lstat().st_mtime < since:
            return []
        partitions = json.loads(read_own_file(file, _STATUS_BYTES_MAX))["partitions"]
        states = [str(entry["state"]) if entry["answering"] else "UNREACHABLE" for entry in partitions]
    except (OSError, ValueError, LookupError, TypeError, RecursionError):
        return []
    return states if all(map(str.isprintable, states)) else []
