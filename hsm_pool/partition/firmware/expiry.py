"""Reads when a firmware repository expires, for warnings and renewals. Signatures are not verified."""

from __future__ import annotations

from datetime import datetime
from pathlib import Path
from typing import Any, Final

from hsm_pool.common.files import json_files

ROLES: Final = ("root", "timestamp", "snapshot", "targets")
METADATA_BYTES_MAX: Final = 512 * 1024


def expiry_times(repository: Path) -> dict[str, float]:
    """Return the Unix time at which each TUF role expires, or nothing if the metadata cannot be read."""
    metadata = repository / "metadata"
    try:
        root = _read(max(metadata.glob("*.root.json"), key=lambda path: int(path.name.partition(".")[0])))
        timestamp = _read(metadata / "timestamp.json")
        snapshot = _read(metadata / f"{timestamp['meta']['snapshot.json']['version']:d}.snapshot.json")
        targets = _read(metadata / f"{snapshot['meta']['targets.json']['version']:d}.targets.json")
        documents = zip(ROLES, (root, timestamp, snapshot, targets), strict=True)
        return {role: datetime.fromisoformat(signed["expires"]).timestamp() for role, signed in documents}
    except (OSError, ValueError, KeyError, TypeError, RuntimeError):
        return {}


def _read(file: Path) -> Any:
    return json_files.read(file, METADATA_BYTES_MAX)["signed"]
