"""Reads the list of firmware images from a repository's TUF (The Update Framework) targets metadata."""

from __future__ import annotations

from dataclasses import dataclass

from tuf.api.metadata import Targets

from hsm_pool.errors import FirmwareRefused
from hsm_pool.partition.firmware.image import Manifest


@dataclass(frozen=True, slots=True)
class Published:
    manifest: Manifest
    measurement: bytes
    length: int


def target_path(version: int) -> str:
    return f"firmware-{version}.zip"


def images_of(targets: Targets) -> dict[int, Published]:
    """Return the firmware images listed in a repository's TUF targets metadata, keyed by version number.

    Raises:
        FirmwareRefused: The custom metadata of a target is malformed or does not match its name.
    """
    images: dict[int, Published] = {}
    for name, target in targets.targets.items():
        try:
            custom = target.unrecognized_fields["custom"]
            numbers = (custom["version"], custom["security_version"], custom["product_id"])
            measurement = bytes.fromhex(custom["measurement"])
        except (KeyError, TypeError, ValueError):
            raise FirmwareRefused("the repository's metadata for a firmware image is malformed") from None
        manifest = Manifest(*numbers)
        has_integers = all(type(number) is int for number in numbers)
        if not has_integers or name != target_path(manifest.version) or len(measurement) != 48:
            raise FirmwareRefused("the repository's metadata for a firmware image is malformed")
        images[manifest.version] = Published(manifest, measurement, target.length)
    return images
