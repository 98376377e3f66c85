"""Finds out whether damaged files are the reason why a partition or an etcd member keeps exiting.

The check runs in a short-lived child process, because only the failing process's user can read its files.
"""

from __future__ import annotations

import struct
import sys
from itertools import chain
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
    """Read the database and the log. Other errors than damage raise OSError."""
    from google.protobuf.message import DecodeError  # the node agent does not need these modules

    from hsm_pool.node.etcd import bolt, wal, wal_frames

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
        # A recovery skips damage that hides nothing, but etcd does not. It repairs only the end of its log.
        is_after_damage = False
        for record in chain.from_iterable(map(wal.scan, wal_frames.segments(store))):
            if isinstance(record, wal.Damage):
                is_after_damage = is_after_damage or record.size_bytes > 0
            elif is_after_damage:
                return True
    except (ValueError, DecodeError, struct.error):
        return True
    return False


if __name__ == "__main__":
    check = is_store_damaged if sys.argv[1] == "store" else is_partition_damaged
    if check(Path(sys.argv[2])):
        print(DAMAGED)
