"""Checks the firmware image that a node runs. Without it, Python would import the installed package."""

from __future__ import annotations

from pathlib import Path

from hsm_pool.common.files.regular_files import read_regular_file
from hsm_pool.errors import FirmwareRefused
from hsm_pool.partition.firmware.image import IMAGE_BYTES_MAX, SECURITY_VERSION, parse_manifest
from hsm_pool.partition.firmware.measurement import MANIFEST
from hsm_pool.partition.firmware.running import running
from hsm_pool.partition.firmware.slots import Slots


def damaged_image(firmware: Path) -> Path | None:
    """Return the active image in a node's firmware directory if it is missing or damaged."""
    slots = Slots(firmware)
    try:
        active = slots.active()
        image = slots.path(active.version)
        # The node agent rolls back an unconfirmed image by itself.
        if image and active.confirmed and not (_has_regular_files(image) and slots.is_intact(active.version)):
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


def floor_error(firmware: Path) -> str:
    """Return why the node's minimum security version prevents its active firmware from starting, or ""."""
    slots = Slots(firmware)
    try:
        if not (firmware / "floor").is_file():  # a pipe would block the caller
            return ""
        # Read the floor first: a patch raises it only after the activation of an image that meets it.
        floor = slots.floor()
        version = SECURITY_VERSION
        if image := slots.path(slots.active().version):
            version = parse_manifest(read_regular_file(image / MANIFEST, IMAGE_BYTES_MAX)).security_version
    except (OSError, FirmwareRefused):
        return ""  # this user cannot read the files, or one is malformed, which is reported separately
    if floor <= version:
        return ""
    return f"it requires security version {floor}, but that of the firmware in active.json is {version}"


def _has_regular_files(image: Path) -> bool:
    # The partition's user can write here, and a pipe or a device would block the supervisor.
    return all(file.is_file() for file in (*image.rglob("*.py"), *image.glob("*.json")))


def accept_installed_code(firmware: Path) -> None:
    """Make version 0 stand for this process's package, because a start of the pool can be an upgrade."""
    if not firmware.is_symlink():  # the node agent's user can write to the node's directory
        Slots(firmware).record_installed(running().measurement)
