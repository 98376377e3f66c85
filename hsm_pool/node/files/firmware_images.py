"""Checks the firmware image that a node runs. Without it, Python would import the installed package."""

from __future__ import annotations

from pathlib import Path

from hsm_pool.errors import FirmwareRefused
from hsm_pool.partition.firmware.running import running
from hsm_pool.partition.firmware.slots import Slots


def damaged_image(firmware: Path) -> Path | None:
    """Return the active image in a node's firmware directory if it is missing or damaged."""
    slots = Slots(firmware)
    try:
        active = slots.active()
        image = slots.path(active.version)
        # The node agent rolls back an unconfirmed image by itself.
        if image and active.confirmed and not is_intact(slots, active.version):
            return image
    except (OSError, FirmwareRefused):
        pass  # this user cannot read the files, or active.json is damaged, which is reported separately
    return None


def has_malformed_state(firmware: Path) -> bool:
    try:
        Slots(firmware).active()
    except OSError:
        return False  # this user cannot read the file
    except FirmwareRefused:
        return True
    return False


def is_intact(slots: Slots, version: int) -> bool:
    """Like ``Slots.is_intact``, for callers outside the partition, which a pipe or a device would block."""
    image = slots.path(version)
    files = (*image.rglob("*.py"), *image.glob("*.json")) if image else ()
    return all(file.is_file() for file in files) and slots.is_intact(version)


def accept_installed_code(firmware: Path) -> None:
    """Make version 0 stand for this process's package, because a start of the pool can be an upgrade."""
    if not firmware.is_symlink():  # the node agent's user can write to the node's directory
        Slots(firmware).record_installed(running().measurement)
