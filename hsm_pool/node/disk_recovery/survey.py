"""Finds the disks at the operator's paths, and chooses the newest."""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from hsm_pool.common.files.regular_files import open_regular_file
from hsm_pool.data_directory.pool_files import node_directory
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.disk_recovery import keyspace
from hsm_pool.node.disk_recovery.keyspace import Unusable
from hsm_pool.node.provisioning.layout import STORE_PREFIX
from hsm_pool.partition.backup import disk_copy
from hsm_pool.partition.backup.disk_copy import DiskCopy

_KEY: Final = re.compile(re.escape(STORE_PREFIX.encode()) + rb"([0-9a-f]{32})/([!-~]+)")
_HEAD_FILE_BYTES_MAX: Final = 4096
_CHOOSE: Final = "choose one disk with --recover-from"


class _NoData(Unusable):
    """Unlike a damaged disk, this one cannot have the newest changes."""


@dataclass(frozen=True, slots=True)
class Disk:
    path: Path
    problem: Unusable | None = None
    pool_id: str = ""
    sequence: int = 0
    digests: dict[int, bytes] = field(default_factory=dict)
    """Those of the transactions in its log ring, by sequence number."""
    last_active_ms: int = 0
    unreadable_bytes: int = 0


def read_newest(
    paths: Sequence[Path], pool_id: str = "", on_read: Callable[[Disk], None] = lambda _: None
) -> tuple[Disk, DiskCopy]:
    """Read every disk, and return the one whose history includes all others, with its ciphertext.

    Raises:
        Unusable: No disk has data, or the operator must choose one.
    """
    disks: list[Disk] = []
    newest: tuple[Disk, DiskCopy] | None = None
    for store in dict.fromkeys([store for path in paths for store in _find_stores(path)]):
        try:
            disk, copy = _read(store, pool_id)
            if newest is None or disk.sequence > newest[0].sequence:
                newest = (disk, copy)
            del copy  # at most two disks are in memory
        except Unusable as error:
            disk = Disk(store, type(error)(*error.args))  # a traceback would retain the disk's content
        disks.append(disk)
        on_read(disk)
    if newest is None:
        worst = min(disks, key=lambda disk: isinstance(disk.problem, _NoData))
        raise Unusable(str(worst.problem))
    chosen, copy = newest
    for disk in disks:
        _require_included(disk, chosen)
    # A node without a store may still show how far the pool had come.
    heads = [head for disk in disks for head in _saved_heads(disk.path, chosen.pool_id)]
    lacking = [sequence for sequence, digest in heads if _lacks(chosen, sequence, digest)]
    return chosen, DiskCopy(copy.pool_id, copy.values, max(lacking, default=0))


def _find_stores(path: Path) -> list[Path]:
    if path.is_file() or (path / "member").is_dir() or path.name == "store":
        return [path]
    nodes = [node_directory(path, index) for index in range(PARTITIONS)]
    if stores := [node / "store" for node in nodes if node.is_dir()]:
        return stores
    if (path / "store").is_dir() or (path / "partition").is_dir():
        return [path / "store"]
    raise Unusable(
        f"{path} has no disk of a pool: it must be a data directory, nodes/N or nodes/N/store in one, "
        "or an etcd snapshot file"
    )


def _read(store: Path, pool_id: str) -> tuple[Disk, DiskCopy]:
    if store.is_file():
        content = keyspace.read_database(store)
    elif (store / "member").exists() and any((store / "member").iterdir()):  # an agent creates it empty
        content = keyspace.read_member(store)
    else:
        raise _NoData(f"{store} has no etcd data (for an external etcd, use a snapshot file)")
    pools: defaultdict[str, dict[str, bytes]] = defaultdict(dict)
    for key, value in content.values.items():
        if match := _KEY.fullmatch(key):
            pools[match[1].decode()][match[2].decode()] = value
    active = sorted(name for name, values in pools.items() if disk_copy.was_activated(values))
    if not active and content.unreadable_bytes:
        raise Unusable(f"{store} is damaged: its log is unreadable from before the pool's activation")
    if not active:
        raise _NoData(f"{store} has no activated pool")
    if pool_id and pool_id not in active:
        raise Unusable(f"{store} does not have pool {pool_id}, only {', '.join(active)}")
    if not pool_id and len(active) > 1:
        raise Unusable(f"{store} has several pools; choose one with --recover-pool-id: {', '.join(active)}")
    pool_id = pool_id or active[0]
    values = pools[pool_id]
    head_key = f"{STORE_PREFIX}{pool_id}/{disk_copy.HEAD_KEY}".encode()
    try:
        copy = disk_copy.extract(pool_id, values, [value for key, value in content.unmet if key == head_key])
    except disk_copy.Damaged as error:
        raise Unusable(f"{store} is damaged: {error}") from None
    sequence = copy.head.sequence
    digests = disk_copy.log_digests(values, sequence)
    active_ms = disk_copy.last_active_ms(values)
    return Disk(store, None, pool_id, sequence, digests, active_ms, content.unreadable_bytes), copy


def _require_included(disk: Disk, chosen: Disk) -> None:
    if isinstance(disk.problem, _NoData):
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
    store = store.resolve()
    if store.match("member/snap/db"):
        store = store.parents[2]
    path = store.parent / "partition" / "head"
    with suppress(OSError), os.fdopen(open_regular_file(path, os.O_RDONLY), "rb") as file:
        return disk_copy.saved_heads(file.read(_HEAD_FILE_BYTES_MAX), pool_id)
    return []


def _lacks(disk: Disk, sequence: int, digest: bytes) -> bool:
    return sequence > disk.sequence or disk.digests.get(sequence, digest) != digest
