"""Checks a storage account's files before Azurite opens them.

Azurite would replace a missing or empty index with a new one, and then delete the content of all blobs.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final

from hsm_pool.cloud.messages import ApiError
from hsm_pool.common.files.atomic_write import create_directories, remove_durably, write_atomically

_BLOB_INDEX: Final = "__azurite_db_blob__.json"
_EXTENT_INDEX: Final = "__azurite_db_blob_extent__.json"
_EXTENTS: Final = "__blobstorage__"
"""The directory of the files that hold the content of blobs."""
_ZEROS: Final = "*ZERO*"
"""The id of the extent that stands for unwritten pages, and has no file."""


def _marker(directory: Path) -> Path:
    """It is outside the directory of all accounts, so that the loss of that is detected too."""
    return directory.parent.with_name("blob-accounts") / directory.name


def record(directory: Path) -> None:
    """Record that Azurite has written both indexes."""
    marker = _marker(directory)
    if not marker.exists():
        create_directories(marker.parent, 0o700)
        write_atomically(marker, b"")


def forget(directory: Path) -> None:
    remove_durably(_marker(directory))


def has_state(directory: Path) -> bool:
    return _marker(directory).exists() or (directory / _BLOB_INDEX).exists()


def check(directory: Path) -> None:
    """Raise ApiError if an index, or content that a blob refers to, is missing or truncated."""
    # An account that release 1.2 stored has no marker.
    if not (_marker(directory).exists() or any(directory.glob(f"{_EXTENTS}/*"))):
        return
    for index in (_EXTENT_INDEX, _BLOB_INDEX):
        for extent, size in _extent_sizes(directory / index).items():
            file = directory / _EXTENTS / extent
            if not file.exists() or file.stat().st_size < size:
                raise _damaged(file)


def _extent_sizes(index: Path) -> dict[str, int]:
    """Return the minimum size in bytes of each extent that an index refers to."""
    sizes: dict[str, int] = {}

    def visit(fields: dict[str, Any]) -> None:  # returning None keeps a large index out of memory
        match fields:
            case {"id": str(extent), "offset": int(offset), "count": int(count)} if (
                count and extent != _ZEROS
            ):
                sizes[extent] = max(sizes.get(extent, 0), offset + count)

    try:
        json.loads(index.read_bytes(), object_hook=visit)
    except (FileNotFoundError, ValueError, RecursionError):
        raise _damaged(index) from None
    return sizes


def _damaged(file: Path) -> ApiError:
    problem = "damaged" if file.exists() else "missing"
    remedy = "Restore the account's directory from a copy, or delete the storage account and create it again."
    # Not a 5xx status, which clients would retry for a minute before they show the message.
    return ApiError(400, "BlobDataDamaged", f"{file} is {problem}. {remedy}")
