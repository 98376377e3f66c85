"""Reads the state of the firmware on this machine's nodes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Firmware:
    versions: Mapping[int, int] = field(default_factory=dict)
    """The active version of each node on this machine."""
    latest_patch: str = ""
    problems: Sequence[str] = ()
    """The faults that a partition cannot report, because its image does not start."""

    def with_patch(self, message: str) -> str:
        if self.latest_patch:
            return f"{message}; a faulty patch may be the cause: {self.latest_patch}"
        return message


def read(directory: Path) -> Firmware:
    if not any(directory.glob("nodes/*/firmware/active.json")):
        return Firmware()
    from hsm_pool.node.provisioning import pool_firmware  # slow, and most pools are never patched

    return Firmware(
        pool_firmware.active_versions(directory),
        pool_firmware.latest_patch(directory),
        pool_firmware.problems(directory),
    )
