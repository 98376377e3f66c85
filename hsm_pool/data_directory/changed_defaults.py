"""Tells the owner of a pool from a release before 2.0 which of its defaults have changed."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from hsm_pool.data_directory import auto_heal, pool_files


def notice(directory: Path) -> list[str]:
    """Return the lines to show before the pool starts. There are none once this release has started it."""
    version = pool_files.last_version(directory)
    # Releases before 1.0 left no record. A pool that has never run has no audit log.
    is_earlier = version.startswith(("0.", "1.")) if version else any(directory.glob("nodes/*/audit/*"))
    if not is_earlier:
        return []
    changes = (f"- {change}" for change in _changes(directory))
    return ["release 2.0 changes this pool's defaults (mhsm help upgrade-notes):", *changes]


def _changes(directory: Path) -> Iterator[str]:
    earlier_choice = directory / auto_heal.EARLIER_FILE
    if earlier_choice.parent.is_dir() and not earlier_choice.exists() and auto_heal.is_enabled(directory):
        yield "the controller replaces a node that has lost its data or hangs, unless you pass --no-auto-heal"
    yield "a restore is rejected if the pool is weaker than the backup's source"
