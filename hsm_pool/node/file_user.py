"""Lets one thread of a node agent access files as the user of the agent's child."""

from __future__ import annotations

import ctypes
from typing import Final

_PR_SET_DUMPABLE: Final = 4


def access_files_as(user: int) -> None:
    """Change the user for file access, in this thread only. Raise PermissionError if that is not allowed.

    It must not be the main thread, which would lose its parent-death signal; see prctl(2).
    """
    library = ctypes.CDLL(None)
    library.setfsuid(user)
    library.prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0)  # the change has reset it to the system's default
    if library.setfsuid(user) != user:  # it returns the previous user, even after a failure
        raise PermissionError(f"cannot access files as user {user}")
