"""The token issuer's secrets, which must be identical on all machines of a pool.

A new key or client secret on one machine would look like a revocation, while the others still accepted the
old one. So pool.json pins their digests, and a machine with different files does not start.
"""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Final

from hsm_pool.common.regular_files import read_own_file
from hsm_pool.node.files import table

POOL_FIELD: Final = "shared_files"
KIND: Final = table.Kind(
    table.Recovery.REQUIRED,
    (*table.ISSUER_KEYS, table.CLIENT_SECRET),
    stops="pool",
    otherwise="take it from another machine: it must be the same on all three (mhsm help tokens)",
)
_BYTES_MAX: Final = 4096


def digests(directory: Path) -> dict[str, str]:
    return {name: _digest(directory / name) for name in KIND.patterns}


def problem(file: Path, digest: str) -> str:
    """Return "missing" or "damaged", or "" if the file is unchanged or this user cannot read it."""
    try:
        return "" if _digest(file) == digest else "damaged"
    except (FileNotFoundError, NotADirectoryError):
        return "missing"
    except PermissionError:
        return ""
    except (OSError, ValueError):
        return "damaged"


def _digest(file: Path) -> str:
    return hashlib.sha256(read_own_file(file, _BYTES_MAX).strip()).hexdigest()
