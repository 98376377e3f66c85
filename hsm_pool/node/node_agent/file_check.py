"""Finds out whether damaged files are the reason why a partition or an etcd member keeps exiting.

The check runs in a short-lived child process, because only the failing process's user can read its files.
"""

from __future__ import annotations

import os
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
    """Read the database and the log. Other errors than damage, or another user's files, raise OSError."""
    from google.protobuf.message import DecodeError  # the node agent does not need this module

    try:
        return _lacks_state(store, _read_database(store)) or _has_damaged_record(store)
    except (ValueError, DecodeError, struct.error):
        return True
    except PermissionError:  # for example, root has restored a snapshot there
        if any(each.lstat().st_uid != os.geteuid() for each in (store / "member").iterdir()):
            return True
        raise


def _read_database(store: Path) -> int:
    """Parse each stored key, as etcd does at its start. Return the last Raft index that was applied."""
    from hsm_pool.node.etcd import bolt, member_data  # the node agent does not need these modules

    database_file = store / "member" / "snap" / "db"
    if not database_file.exists() or database_file.stat().st_size == 0:
        return 0  # etcd creates a new one
    with database_file.open("rb") as file:
        database = bolt.Database(file)
        for _ in member_data.stored_keys(database):
            pass
        return member_data.applied_index(database)


def _lacks_state(store: Path, applied_index: int) -> bool:
    """Apply etcd's rules for a start: it replays only the part of the log that follows its newest snapshot.

    The database must therefore have reached that snapshot, unless the leader has sent one that has
    (RecoverSnapshotBackend in etcd's source). This covers a missing, an empty and an outdated database.
    """
    from hsm_pool.node.etcd import wal, wal_frames

    snapshots = store / "member" / "snap"
    snapshot_index = max(map(wal_frames.index_in_name, snapshots.glob("*.snap")), default=0)
    if applied_index < snapshot_index and not (snapshots / f"{snapshot_index:016x}.snap.db").exists():
        return True
    wal.read(store, max(applied_index, snapshot_index))  # raises ValueError if the log does not continue it
    return wal_frames.index_in_name(wal_frames.segments(store)[0]) > snapshot_index


def _has_damaged_record(store: Path) -> bool:
    """A recovery skips damage that hides nothing, but etcd repairs only a torn write at the end."""
    from hsm_pool.node.etcd import wal, wal_frames

    damage = None
    for record in chain.from_iterable(map(wal.scan, wal_frames.segments(store))):
        if not isinstance(record, wal.Damage):
            if damage:
                return True
        elif record.size_bytes:
            damage = damage or record
    return damage is not None and not wal_frames.is_torn(damage.segment, damage.offset)


if __name__ == "__main__":
    check = is_store_damaged if sys.argv[1] == "store" else is_partition_damaged
    if check(Path(sys.argv[2])):
        print(DAMAGED)
