"""Checks that a node's minimum security version lets its active firmware start."""

from __future__ import annotations

from pathlib import Path

from hsm_pool.common.files import json_files
from hsm_pool.errors import FirmwareRefused
from hsm_pool.partition.firmware.image import SECURITY_VERSION, parse_manifest
from hsm_pool.partition.firmware.measurement import MANIFEST
from hsm_pool.partition.firmware.slots import Slots


def error_in(firmware: Path) -> str:
    """Return why the node's minimum security version prevents its active firmware from starting, or ""."""
    slots = Slots(firmware)
    try:
        if not (firmware / "floor").is_file():  # a pipe would block the caller
            return ""
        # Read the floor first: a patch raises it only after the activation of an image that meets it.
        floor = slots.floor()
        version = SECURITY_VERSION
        if image := slots.path(slots.active().version):
            version = parse_manifest(json_files.read_content(image / MANIFEST, links="hard")).security_version
    except (OSError, FirmwareRefused):
        return ""  # this user cannot read the files, or one is malformed, which is reported separately
    if floor <= version:
        return ""
    return f"it requires security version {floor}, but that of the firmware in active.json is {version}"
