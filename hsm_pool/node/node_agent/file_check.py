"""Finds out whether damaged files are the reason why a partition or an etcd member keeps exiting.

The check runs in a short-lived child process, because only the failing process's user can read its files.
"""

from __future__ import annotations

import struct
import sys
from pathlib import Path
from typing import Final

from hsm_pool.common.process import interpreter

DAMAGED: Final = "damaged"


def command(name: str, directory: Path) -> list[str]:
    """Return a command that prints DAMAGED, or nothing. ``name`` is "partition" or "store"."""
    return interpreter.module_command(__name__, name, str(directory))


def is_partition_damaged(directory: Path) -> bool:
    files = (directory / name for name in ("incarnation", "fabric-command-counter"))
    return any(file.exists() and not file.read_bytes().strip().isdigit() for file in files)


def is_store_damaged(store: Path) -> bool:
    """Read the database and the log, as a recovery would. Other errors than damage raise OSError."""
    from google.protobuf.message import DecodeError  # the node agent does not need these modules

    from hsm_pool.node.disk_recovery import bolt, wal

    snapshots = store / "member" / "snap"
    if not (snapshots / "db").exists():
        return any(snapshots.glob("*.snap"))  # until its first snapshot, a member rebuilds the database
    try:
        with (snapshots / "db").open("rb") as file:
            database = bolt.Database(file)
            applied_index = int.from_bytes(dict(database.items(b"meta")).get(b"consistent_index", b""))
            for _ in database.items(b"key"):
                pass
        wal.read(store, applied_index)
    except (ValueError, DecodeError, struct.error):
        return True
    return False


if __name__ == "__main__":
    check = is_store_damaged if sys.argv[1] == "store" else is_partition_damaged
    if check(Path(sys.argv[2])):
        print(DAMAGED)
