"""Opens files in the controller's directory safely, even when root opens files that another user controls.

Symbolic links are not followed and FIFOs do not block (CWE-59). This mirrors
:mod:`hsm_pool.common.files.regular_files`, which the controller may not import.
"""

from __future__ import annotations

import os
import stat
from pathlib import Path


class UnsafeFile(OSError):
    """The path is not a regular file, or the file has additional hard links."""


def open_own_file(path: Path, flags: int, mode: int = 0o600) -> int:
    """Return a descriptor. The file's parent directories are trusted.

    Raises:
        UnsafeFile: The path is not a regular file, or has additional hard links.
        OSError: The file cannot be opened.
    """
    descriptor = os.open(path, flags | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK, mode)
    found = os.fstat(descriptor)
    if stat.S_ISREG(found.st_mode) and found.st_nlink <= 1:  # 0: unlinked since it was opened
        return descriptor
    os.close(descriptor)
    raise UnsafeFile(f"{path} must be a regular file with no other hard links")
