"""Checks the firmware image that a node runs. Without it, Python would import the installed package."""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path

from hsm_pool.common.regular_files import read_own_file
from hsm_pool.errors import FirmwareRefused
from hsm_pool.partition.firmware.image import IMAGE_BYTES_MAX, inspect_unpacked
from hsm_pool.partition.firmware.slots import Slots


def damaged_image(firmware: Path) -> Path | None:
    """Return the active image in a node's firmware directory if it is missing or damaged."""
    slots = Slots(firmware)
    try:
        active = slots.active()
        image = slots.path(active.version)
        # The node agent rolls back an unconfirmed image by itself.
        if image and active.confirmed and not _is_intact(image, _published(firmware, active.version)):
            return image
    except (OSError, FirmwareRefused):
        pass  # this user cannot read the files, or active.json is damaged, which is reported separately
    return None


def _is_intact(image: Path, measurement: str) -> bool:
    # The partition's user can write here, and a pipe or a device would block the supervisor.
    if not all(file.is_file() for file in (*image.rglob("*.py"), *image.glob("*.json"))):
        return False
    try:
        found = inspect_unpacked(image)[1]
    except FirmwareRefused:
        return False
    return measurement in {"", found.hex()}


def _published(firmware: Path, version: int) -> str:
    """Return the measurement in the node's verified metadata, or "". The TUF library is slow to import."""
    with suppress(OSError, ValueError, LookupError, TypeError, AttributeError, RecursionError):
        metadata = json.loads(read_own_file(firmware / "metadata/targets.json", IMAGE_BYTES_MAX))
        for target in metadata["signed"]["targets"].values():
            if target["custom"]["version"] == version:
                return str(target["custom"]["measurement"])
    return ""
