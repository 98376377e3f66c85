"""Reads the disks at the operator's paths, and chooses the newest."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, NamedTuple

from hsm_pool.common.files.regular_files import open_regular_file
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.disk_recovery import disks, lost_pool, sources
from hsm_pool.node.disk_recovery.disks import Disk, NoData
from hsm_pool.node.disk_recovery.keyspace import InUse, Unusable
from hsm_pool.partition.backup import disk_copy
from hsm_pool.partition.backup.disk_copy import DiskCopy

_HEAD_FILE_BYTES_MAX: Final = 4096
_SAME_MOMENT_MS: Final = 5_000
"""The members of one pool do not stop at the same instant."""
_UNAPPLIED_MAX: Final = PARTITIONS
"""When a pool fails, each partition may have a transaction in flight that only one disk has."""
_CHOOSE: Final = "choose one disk with --recover-from"


@dataclass(frozen=True, slots=True)
class Findings:
    """What the source shows besides its ciphertext."""

    lost: lost_pool.LostPool | None
    last_active_ms: int
    warnings: tuple[str, ...]
    missing_sequence: int = 0
    """See :class:`DiskCopy`."""
    older_settings: Age | None = None
    """The age of the files that ``lost`` is from, unless they are known to be as new as the chosen disk."""
    sources: tuple[Path, ...] = ()
    """The directories that the operator will erase."""


class Age(NamedTuple):
    """How far a disk, or the directory around it, has come. A field is 0 if nothing shows it."""

    sequence: int
    last_active_ms: int


def findings(
    chosen: Disk, found: Sequence[Disk], missing_sequence: int = 0, paths: Sequence[Path] = ()
) -> Findings:
    ages = {disk.path: _age(disk, chosen.pool_id) for disk in found}
    # Settings change without a transaction, so among equal disks, the one that ran last has the newest.
    newest_first = sorted(ages, key=ages.__getitem__, reverse=True)
    last_active_ms = max(disk.last_active_ms for disk in found if disk.sequence == chosen.sequence)
    newest = Age(chosen.sequence, last_active_ms)
    homes: dict[Path, list[Age]] = {}
    for store in newest_first:
        homes.setdefault(_home(sources.node_of(store)), []).append(ages[store])
    outdated = {home: age for home, each in homes.items() if (age := _age_if_older(each, newest))}
    lost = lost_pool.find(newest_first, chosen.pool_id, outdated)
    erased = [path for path in paths if path.is_dir()]
    older_settings = None
    if lost:
        erased += filter(None, (lost.directory, lost.node))
        older_settings = outdated.get(lost.directory or _home(lost.node))
    # A damaged disk that was not chosen may have been the newest.
    warnings = tuple(text for disk in found for text in disk.warnings)
    return Findings(lost, last_active_ms, warnings, missing_sequence, older_settings, tuple(erased))


def _home(node: Path) -> Path:
    return node.parents[1] if node.parent.name == "nodes" else node


def _age(disk: Disk, pool_id: str) -> Age:
    if disk.problem is None:
        return Age(disk.sequence, disk.last_active_ms)
    return Age(max((sequence for sequence, _ in _saved_heads(disk.path, pool_id)), default=0), 0)


def _age_if_older(newest_first: Sequence[Age], newest: Age) -> Age | None:
    """Return the age of a directory with these disks, or None if it is as new as the chosen disk."""
    age = newest_first[0]
    if age.sequence < newest.sequence:
        return age
    # etcd commits on two disks. So if one of three is far ahead, it was moved into an older directory.
    if len(newest_first) == PARTITIONS and all(each.sequence for each in newest_first):
        # A node that has lost its disk has no date, but its partition's file has a sequence number.
        if newest_first[1].sequence < newest.sequence - _UNAPPLIED_MAX:
            return newest_first[1]
        if all(each.last_active_ms for each in newest_first):
            age = newest_first[1]
    if 0 < age.last_active_ms < newest.last_active_ms - _SAME_MOMENT_MS:
        return age
    return None


def read_newest(
    paths: Sequence[Path], pool_id: str = "", on_read: Callable[[Disk], None] = lambda _: None
) -> tuple[Disk, DiskCopy]:
    """Read every disk, and return the one whose history includes all others, with its ciphertext.

    Raises:
        Unusable: No disk has data, or the operator must choose one.
    """
    stores = dict.fromkeys([store for path in paths for store in sources.find_stores(path)])
    found, newest = _read_all(stores, pool_id, {}, ())
    overruled = _overruled(found)
    misplaced = _misplaced(found)
    if overruled or misplaced:
        del newest
        found, newest = _read_all(stores, pool_id, overruled, misplaced)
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
    stores: Iterable[Path], pool_id: str, overruled: Mapping[Path, int], misplaced: Collection[Path]
) -> tuple[list[Disk], tuple[Disk, DiskCopy] | None]:
    found = []
    newest: tuple[Disk, DiskCopy] | None = None
    for store in stores:
        if store in misplaced:
            found.append(Disk(store, NoData(f"{store} was copied from another pool")))
            continue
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


def _misplaced(found: Sequence[Disk]) -> set[Path]:
    """Return the stores that were copied from another pool into a node of a pool that still has a disk."""
    pool_ids = {disk.pool_id for disk in found if disk.pool_id}
    return {
        disk.path
        for disk in found
        if disk.pool_id and any(_saved_heads(disk.path, other) for other in pool_ids - {disk.pool_id})
    }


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
