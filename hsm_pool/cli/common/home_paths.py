"""Expands ``~`` where a shell does not, as in the arguments ``KEY=~/FILE`` and ``@~/FILE``."""

from __future__ import annotations

import os


def expand_home(path: str) -> str:
    """Expand a leading ``~``, unless the path exists as written."""
    if os.path.lexists(path):
        return path
    return os.path.expanduser(path)  # noqa: PTH111 - Path.expanduser raises an error for an unknown user
