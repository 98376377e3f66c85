"""The option ``mhsm up --rest-formats``: the formats of key release and secure unwrap responses over REST.

Each node stores the choice in a file beside its TLS certificate. It is not in ``partition.json``, because
older firmware images would reject that file if it had an unknown field.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from hsm_pool.common.files.regular_files import read_own_file
from hsm_pool.common.settings import PartitionSettings

AZURE: Final = "azure"
LEGACY: Final = "1.1"
CHOICES: Final = (AZURE, LEGACY)
FILE: Final = "rest-formats"
"""The file with the choice. A pool that release 1.1 or older created has none, and uses ``LEGACY``."""
_FILE_BYTES_MAX: Final = 100


def partition_file(settings: PartitionSettings) -> Path:
    return Path(settings.client_plane.certificate_file).with_name(FILE)


def read(file: Path) -> str | None:
    """Return the stored choice, or None if the file is missing or has no valid choice."""
    try:
        choice = read_own_file(file, _FILE_BYTES_MAX).decode(errors="replace").strip()
    except FileNotFoundError:
        return None
    if choice not in CHOICES:
        return None
    return choice
