"""A firmware publisher for tests."""

from __future__ import annotations

from pathlib import Path

from hsm_pool.partition.firmware.image import Manifest
from hsm_pool.partition.firmware.update import FirmwareSource
from hsm_pool.tools.firmware_repository import Published, Repository, generate_keys


class Publisher:
    """A repository, its keys, and one partition's view of it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory / "repository"
        self.keys = directory / "keys"
        self.keys.mkdir()
        generate_keys(self.keys)
        self.repository = Repository.create(self.directory, self.keys)
        self.root = self.repository.root()
        self.state = directory / "state"

    def publish(
        self, version: int, content: bytes, security_version: int = 1, measurement: bytes = b""
    ) -> Published:
        measurement = measurement or bytes([version]) * 48
        published = Published(Manifest(version, security_version), measurement, len(content))
        self.repository.publish(
            content,
            published,
            [self.keys / "offline-1.key", self.keys / "offline-3.key"],
            self.keys / "snapshot.key",
            self.keys / "timestamp.key",
        )
        return published

    @property
    def source(self) -> FirmwareSource:
        return FirmwareSource(self.directory, self.state, self.root)

    def target(self, version: int) -> Path:
        (found,) = (self.directory / "targets").glob(f"*firmware-{version}.zip")
        return found
