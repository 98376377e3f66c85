"""Records which files a pool has had, so that a lost file is not mistaken for one that it never needed.

The inventory also has a copy of each settings file as of the last run, and contains no secret. The
supervisor writes it, or ``mhsm up`` while the pool is stopped.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeGuard

from hsm_pool.common.files.atomic_write import create_directories, write_atomically
from hsm_pool.common.files.regular_files import open_regular_file, read_own_file
from hsm_pool.data_directory import pool_files
from hsm_pool.node.files import table
from hsm_pool.node.files.table import Kind, Recovery

Entries = dict[str, str | int]
"""By path: a copy of the file, or else its minimum size in bytes."""

_COPY_BYTES_MAX: Final = 128 * 1024
_CLOUD_STATE: Final = (table.RESOURCES, table.DOCUMENTS, table.DOCUMENTS_KEY, *table.DELIVERY_DATABASES)


def read(directory: Path) -> Entries:
    """Return no entries if the inventory is damaged, or if only an older release has run the pool."""
    stored = pool_files.inventory_entries(directory)
    return {name: entry for name, entry in stored.items() if _is_entry(entry, name)}


def is_damaged(directory: Path) -> bool:
    """Return whether the inventory is readable, but :func:`read` ignores some or all of it."""
    if not os.access(directory / pool_files.INVENTORY, os.R_OK):
        return False
    stored = pool_files.inventory_entries(directory)
    return not stored or not all(_is_entry(entry, name) for name, entry in stored.items())


def _is_entry(entry: object, name: str) -> TypeGuard[str | int]:
    kind = table.kind_of(name)
    if kind is None or not kind.is_inventoried or ".." in name:
        return False
    if kind.recovery is Recovery.RESTORED:
        return isinstance(entry, str) and bool(entry)
    return isinstance(entry, int)


def record(directory: Path) -> None:
    """Add the complete files, and update the copies. A full disk is ignored, so that the pool still runs."""
    patterns = [pattern for kind in table.KINDS if kind.is_inventoried for pattern in kind.patterns]
    if table.is_extension(directory):
        patterns = [pattern for pattern in patterns if not table.is_from_primary(pattern)]
    _add(directory, patterns)


def record_cloud_state(directory: Path) -> None:
    """Add the files that the cloud process has created since the start, and a new admission policy."""
    policy = () if table.is_extension(directory) else (pool_files.ADMISSION_POLICY,)
    _add(directory, (*_CLOUD_STATE, *policy))


def _add(directory: Path, patterns: Iterable[str]) -> None:
    before = read(directory)
    entries = dict(before)
    for name in table.existing(directory, patterns):
        kind = table.kind_of(name)
        entry = entries.get(name)
        if isinstance(entry, int) or (entry and can_restore(directory / name, entry)):
            continue  # damage must not replace the entry that reveals it
        with suppress(OSError, ValueError):
            if kind is None or not is_complete(directory / name, kind):
                continue
            if kind.recovery is Recovery.RESTORED:
                entries[name] = read_own_file(directory / name, _COPY_BYTES_MAX).decode()
            elif name == table.CLIENT_SECRET:  # only its length shows that it was truncated
                entries[name] = (directory / name).stat().st_size
            else:
                entries[name] = 1
    if entries != before or is_damaged(directory):
        with suppress(OSError):
            _write(directory, entries)


def forget(directory: Path, name: str) -> None:
    """Call this before a file is deliberately removed or shortened."""
    entries = read(directory)
    if entries.pop(name, None) is not None:
        _write(directory, entries)


def _write(directory: Path, entries: Entries) -> None:
    content = json.dumps({"format": pool_files.INVENTORY_FORMAT, "files": entries}, indent=1, sort_keys=True)
    write_atomically(directory / pool_files.INVENTORY, content.encode())


def is_complete(path: Path, kind: Kind) -> bool:
    """Raise OSError if the path is missing, unreadable or not a regular file."""
    with open(path, "rb", opener=lambda _, flags: open_regular_file(path, flags)) as file:
        return kind.check is None or kind.check(file)


def can_restore(path: Path, copy: str) -> bool:
    """Return whether a file is missing, truncated or no longer text. An edit is never undone."""
    try:
        content = read_own_file(path, _COPY_BYTES_MAX)
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    whole = copy.rstrip().encode()
    is_truncated = len(content) < len(whole) and whole.startswith(content)
    return is_truncated or b"\0\0\0\0" in content


def restore_settings(directory: Path) -> list[Path]:
    """Restore the files of a stopped pool that have a copy, and return their paths."""
    restored = []
    for name, copy in read(directory).items():
        path = directory / name
        if isinstance(copy, str) and can_restore(path, copy):
            create_directories(path.parent, 0o700)
            write_atomically(path, copy.encode())
            if name == table.FIRMWARE_ROOT:  # the supervisor sets the modes of the other files
                path.parent.chmod(0o755)
                path.chmod(0o644)
            restored.append(path)
    return restored
