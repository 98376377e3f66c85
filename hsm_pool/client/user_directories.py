"""The user's default directories, from the XDG Base Directory Specification."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

NO_HOME: Final = Path(os.devnull, "no-home-directory")
"""Stands in for a missing home. Nothing can exist in it, so only a command that needs the default fails."""


def state() -> Path:
    return Path(os.environ.get("XDG_STATE_HOME") or _home() / ".local" / "state") / "mhsm"


def unless_selected(directory: Path | str) -> Path | None:
    """Return a data directory, or None if a command without --data-dir selects it."""
    selected = os.environ.get("MHSM_DATA_DIR") or state()
    return None if os.path.realpath(directory) == os.path.realpath(selected) else Path(directory)


def data() -> Path:
    base = Path(os.environ.get("XDG_DATA_HOME", ""))
    if not base.is_absolute():  # the specification says to ignore relative paths
        base = _home() / ".local" / "share"
    return base / "mhsm"


def _home() -> Path:
    try:
        return Path.home()
    except RuntimeError:  # HOME is unset, and the user is not in /etc/passwd
        return NO_HOME
