"""Reads the disks at the operator's paths, and chooses the newest."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from hsm_pool.common.files.regular_files import open_regular_file
from hsm_pool.node.disk_recovery import disks, lost_pool, sources
from hsm_pool.node.disk_recovery.disks import Disk, NoData
from hsm_pool.node.disk_recovery.keyspace import InUse, Unusable
from hsm_pool.partition.backup import disk_copy
from hsm_pool.partition.backup.disk_copy import DiskCopy

_HEAD_FILE_BYTES_MAX: Final = 4096
_CHOOSE: Final = "choose one disk with --recover-from"


@dataclass(frozen=True, slots=True)
class Findings:
    """What the source shows besides its ciphertext."""

    lost: lost_pool.LostPool | None
    last_active_ms: int
    warnings: tuple[str, ...]


def findings(chosen: Disk, found: Sequence[Disk]) -> Findings:
    # Settings change without a transaction, so among equal disks, the one that ran last has the newest.
    newest_first = sorted(found, key=lambda disk: (disk.sequence, disk.last_active_ms), reverse=True)
    lost = lost_pool.find([disk.path for disk in newest_first], chosen.pool_id)
    # A damaged disk that was not chosen may have been the newest.
    return Findings(lost, chosen.last_active_ms, tuple(text for disk in found for text in disk.warnings))


def read_newest(
    paths: Sequence[Path], pool_id: str = "", on_read: Callable[[Disk], None] = lambda _: None
) -> tuple[Disk, DiskCopy]:
    """Read every disk, and return the one whose history includes all others, with its ciphertext.

    Raises:
        Unusable: No disk has data, or the operator must choose one.
    """
    stores = dict.fromkeys([store for path in paths for store in sources.find_stores(path)])
    found, newest = _read_all(stores, pool_id, {})
    if overruled := _overruled(found):
        del newest
        found, newest = _read_all(stores, pool_id, overruled)
    for disk in found:
        on_read(disk)
    if newest is None:
        worst = min(found, key=lambda disk: isinstance(disk.problem, NoData)).problem
        if isinstance(worst, NoData | InUse):
            raise Unusable(str(worst))
        raise Unusable(f"{worst}. If no other disk or copy of this one is left, recover a backup")
    chosen, copy = newest
    for disk in found:
        _require_included(disk, chosen)
    # A node without a store may still show how far the pool had come.
    heads = [head for disk in found for head in _saved_heads(disk.path, chosen.pool_id)]
    lacking = [sequence for sequence, digest in heads if _lacks(chosen, sequence, digest)]
    return chosen, DiskCopy(copy.pool_id, copy.values, max(lacking, default=0))


def _read_all(
    stores: Iterable[Path], pool_id: str, overruled: Mapping[Path, int]
) -> tuple[list[Disk], tuple[Disk, DiskCopy] | None]:
    found = []
    newest: tuple[Disk, DiskCopy] | None = None
    for store in stores:
        try:
            disk, copy = disks.read(store, pool_id)
            if store in overruled:
                disk, copy = _without_overruled(disk, overruled[store]) or (disk, copy)
            if newest is None or disk.sequence > newest[0].sequence:
                newest = (disk, copy)
            del copy  # only the newest disk stays in memory
        except Unusable as error:
            disk = Disk(store, type(error)(*error.args))  # a traceback would retain the disk's content
        found.append(disk)
    return found, newest


def _overruled(found: Sequence[Disk]) -> dict[Path, int]:
    """Return the Raft index from which a disk's entries were never committed, as another disk proves."""
    overruled: dict[Path, int] = {}
    for disk in found:
        for other in found:
            if other.pool_id == disk.pool_id and (index := disk.history.first_overruled(other.history)):
                overruled[disk.path] = min(index, overruled.get(disk.path, index))
    return overruled


def _without_overruled(disk: Disk, index: int) -> tuple[Disk, DiskCopy] | None:
    """Return None if that would drop no transaction, or one that was committed after all."""
    try:
        shorter, copy = disks.read(disk.path, disk.pool_id, index)
    except Unusable:
        return None
    if shorter.sequence == disk.sequence:
        return None
    # The saved commit index can lag. A partition applies only committed entries, so if it has applied one of
    # these, the other disk has a second history, such as one that began with restored images.
    for sequence, digest in _saved_heads(disk.path, disk.pool_id):
        if sequence > shorter.sequence and disk.digests.get(sequence) == digest:
            return None
    note = (
        f"its transaction {shorter.sequence + 1} was never committed, as another disk shows, and is omitted"
    )
    return replace(shorter, notes=(*shorter.notes, note)), copy


def _require_included(disk: Disk, chosen: Disk) -> None:
    if isinstance(disk.problem, NoData):
        return
    if disk.problem:
        raise Unusable(
            f"{disk.problem}. That disk may be newer than {chosen.path}; to omit it, "
            "name each other disk with --recover-from"
        )
    both = f"{disk.path} and {chosen.path}"
    if disk.pool_id != chosen.pool_id:
        raise Unusable(f"{both} belong to different pools: {_CHOOSE}")
    if disk.sequence not in chosen.digests:
        raise Unusable(f"{both} are too far apart to compare their histories: {_CHOOSE}")
    if disk.digests[disk.sequence] != chosen.digests[disk.sequence]:
        raise Unusable(f"the histories of {both} differ, so each has changes that the other lacks: {_CHOOSE}")


def _saved_heads(store: Path, pool_id: str) -> list[tuple[int, bytes]]:
    """Return what the partition of the store's node has applied, if its file exists."""
    path = sources.node_of(store) / "partition" / "head"
    with suppress(OSError), os.fdopen(open_regular_file(path, os.O_RDONLY), "rb") as file:
        return disk_copy.saved_heads(file.read(_HEAD_FILE_BYTES_MAX), pool_id)
    return []


def _lacks(disk: Disk, sequence: int, digest: bytes) -> bool:
    return sequence > disk.sequence or disk.digests.get(sequence, digest) != digest
