"""Reads the attributes that chattr(1) sets, for which Python has no function."""

from __future__ import annotations

import ctypes
import os
import struct
from pathlib import Path
from typing import Final

# See statx(2), which needs no permission to open the file.
_AT_FDCWD: Final = -100
_STATX_BYTES: Final = 256
_ATTRIBUTES_OFFSET: Final = 8
_IMMUTABLE_OR_APPEND_ONLY: Final = 0x10 | 0x20
_statx = getattr(ctypes.CDLL(None), "statx", None)


def is_protected(path: Path) -> bool:
    """Return whether an attribute forbids renaming the file. Return False if that is unknown."""
    result = ctypes.create_string_buffer(_STATX_BYTES)
    if _statx is None or _statx(_AT_FDCWD, os.fsencode(path), 0, 0, result) != 0:
        return False
    (attributes,) = struct.unpack_from("Q", result, _ATTRIBUTES_OFFSET)
    return bool(attributes & _IMMUTABLE_OR_APPEND_ONLY)
