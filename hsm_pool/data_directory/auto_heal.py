"""Stores the option ``--auto-heal``, as the presence of an empty file in the controller's directory.

The controller looks for the file in each round, so a change needs no restart. The option is not a field of
fabric.json, because a separately installed controller of an earlier release would reject that file.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from hsm_pool.common.files.atomic_write import remove_durably, write_atomically

FILE: Final = "fabric/auto-heal"


def is_enabled(directory: Path) -> bool:
    return (directory / FILE).exists()


def store(directory: Path, *, enabled: bool) -> None:
    if enabled:
        write_atomically(directory / FILE, b"")
    else:
        remove_durably(directory / FILE)
