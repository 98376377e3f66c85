"""Moves the nodes of a stopped pool to the installed code, if this release cannot run their image.

Only the pool's owner does this. The controller cannot write a node's files, and so gains nothing (G5).
"""

from __future__ import annotations

import tempfile
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from hsm_pool.common.files import json_files
from hsm_pool.data_directory import node_settings
from hsm_pool.errors import FirmwareRefused
from hsm_pool.node.files import firmware_images, table
from hsm_pool.node.provisioning import pool_firmware
from hsm_pool.partition.firmware.image import SECURITY_VERSION, Manifest, inspect_unpacked, unpack
from hsm_pool.partition.firmware.slots import INSTALLED, Slots

_UNSUPPORTED_MODULE: Final = "hsm_pool/rest/http_server.py"
"""An image cannot run if it has this module, whose libraries are no longer dependencies.

Such an image also needs programs that the sandbox denies. A trial start cannot decide this, because its
result would depend on the machine's speed and on unrelated packages, and could differ between machines.
"""


@dataclass(frozen=True, slots=True)
class Move:
    """A change of one node's firmware version. ``new`` is the installed package, or a signed image of it."""

    firmware: Path
    old: int
    new: int

    def apply(self) -> None:
        Slots(self.firmware).reset(self.new)


class SignedImageNeeded(Exception):
    """The installed package is below a node's floor, and the repository has no image that can replace it."""


def plan(directory: Path) -> list[Move]:
    """Return the moves of one pool's nodes on this machine, or raise SignedImageNeeded. Writes nothing."""
    moves = []
    for name in table.existing(directory, ["nodes/N/firmware/active.json"]):
        firmware = (directory / name).parent
        # The node agent's user can write to the node's directory.
        if not firmware.is_symlink() and (manifest := _unsupported_image(firmware)):
            # The image's own number counts too, because the floor's file can be lost or outdated.
            floor = max(_stored_floor(firmware), manifest.security_version)
            new = INSTALLED
            if floor > SECURITY_VERSION:
                new = _signed_version(directory, int(firmware.parent.name), manifest.version, floor)
            moves.append(Move(firmware, manifest.version, new))
    return moves


def _unsupported_image(firmware: Path) -> Manifest | None:
    """Return the active image's manifest if it cannot run. A damaged image is never moved."""
    slots = Slots(firmware)
    with suppress(FirmwareRefused, OSError):
        version = slots.active().version
        image = slots.path(version)
        if image and (image / _UNSUPPORTED_MODULE).exists() and firmware_images.is_intact(slots, version):
            return inspect_unpacked(image)[0]
    return None


def _stored_floor(firmware: Path) -> int:
    with suppress(FirmwareRefused, OSError):
        if (firmware / "floor").is_file():  # a pipe would block the caller
            return Slots(firmware).floor()
    return 0


def _signed_version(directory: Path, index: int, old: int, floor: int) -> int:
    """Return the latest published version, if it is an image of the installed package that meets the floor.

    This only chooses the number. The partition fetches the image and verifies it, as it does after a loss.
    """
    from hsm_pool.partition.firmware.update import FirmwareSource  # loads TUF, which is slow

    problem = (
        f"the pool in {directory} has firmware version {old}, which this release cannot run, and the "
        f"installed code must be signed with security version {floor} or higher to replace it"
    )
    try:
        settings = node_settings.agent(directory, index).firmware
        if settings is None:
            raise SignedImageNeeded(problem)
        root = json_files.read_content(Path(settings.root_file), links="hard")
        with tempfile.TemporaryDirectory() as temporary:
            source = FirmwareSource(Path(settings.repository), Path(temporary, "metadata"), root)
            source.refresh()
            version = max(source.known(), default=INSTALLED)
            if version > old:
                image = Path(temporary, "image")
                manifest, _ = unpack(source.fetch(version)[1], image)
                if manifest.security_version >= floor and pool_firmware.is_installed_code(image):
                    return version
    except (FirmwareRefused, OSError, ValueError) as error:
        raise SignedImageNeeded(f"{problem}; {error}") from None
    raise SignedImageNeeded(problem)
