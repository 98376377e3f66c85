"""The token issuer's secrets, which must be identical on all machines of a pool.

A new key or client secret on one machine would look like a revocation, while the others still accepted the
old one. So pool.json pins their digests, and a machine with different files does not start.
"""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Final

from hsm_pool.common.files.regular_files import read_own_file

POOL_FIELD: Final = "shared_files"
ISSUER_KEYS: Final = ("token-issuer/signing-key.json", "token-issuer/attestation-key.json")
CLIENT_SECRET: Final = "token-issuer/client-secret"  # noqa: S105 - a file name
NAMES: Final = (*ISSUER_KEYS, CLIENT_SECRET)
_BYTES_MAX: Final = 4096


def digests(directory: Path) -> dict[str, str]:
    return {name: _digest(directory / name) for name in NAMES}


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
