"""Reads what would keep the node agents on this machine from finishing a replacement.

The enclave interface has no room for that, so the operator's commands read it from the pool's connection
file. The running controller cannot read that file, and does not need it.
"""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Final

from fabric_controller.own_files import open_own_file
from fabric_controller.settings import FabricSettings

_FILE_BYTES_MAX: Final = 1024 * 1024


def read(settings: FabricSettings) -> dict[int, str]:
    """Return a message for each node that has an obstacle, or nothing if the file cannot be read."""
    path = Path(settings.data_directory).parent / "connection.json"
    try:
        with os.fdopen(open_own_file(path, os.O_RDONLY), "rb") as file:
            obstacles = json.loads(file.read(_FILE_BYTES_MAX)).get("repair_obstacles", {})
        return {int(index): str(message) for index, message in obstacles.items()}
    except (OSError, ValueError, AttributeError, RecursionError):
        return {}
