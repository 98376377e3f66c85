"""Finds the etcd members at a path that the operator names, and the directories around a member."""

from __future__ import annotations

import os
from collections import deque
from contextlib import suppress
from fnmatch import fnmatchcase
from itertools import islice
from pathlib import Path
from typing import Final

from hsm_pool.data_directory.pool_files import node_directory
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.disk_recovery.keyspace import DATABASE, Unusable

_OWN_DIRECTORIES: Final = ("nodes", "store", "member", "hsms", "regions", "*.replaced-*", "*.damaged-*")
"""A source's own disks, the pools that it hosts, and what a repair has set aside."""
_SEARCHED_ENTRIES_MAX: Final = 10_000


def find_stores(path: Path) -> list[Path]:
    """Return the members' directories or the snapshot file at ``path``, or raise Unusable."""
    stores = _stores_in(path)
    if not stores and path.name == "store":  # it has lost its content
        return [path]
    if not stores:
        raise Unusable(
            f"{path} has no disk of a pool: it must be a data directory, nodes/N or nodes/N/store in one, "
            "or an etcd snapshot file"
        )
    if other := _other_pool(path):
        raise Unusable(
            f"{path} is a pool's directory, but also contains another one, {other}, which may be newer: "
            "move that one elsewhere, and name the one to recover"
        )
    return stores


def node_of(store: Path) -> Path:
    """Return the directory that has the node's other files, if the store is still in it."""
    store = Path(os.path.abspath(store))  # noqa: PTH100 - a node may be a link to another disk
    if store.match(DATABASE):
        store = store.parents[2]
    if store.name != "store":  # a link to the store, or a copy of it
        store = store.resolve()
    return store.parent


def _stores_in(path: Path) -> list[Path]:
    if os.path.isfile(path) or os.path.isdir(path / "member"):  # noqa: PTH112, PTH113 - they never raise
        return [path]
    nodes = [node_directory(path, index) for index in range(PARTITIONS)]
    if stores := [node / "store" for node in filter(os.path.isdir, nodes)]:
        return stores
    if any(map(os.path.isdir, (path / "store", path / "partition"))):
        return [path / "store"]
    return []


def _other_pool(source: Path) -> Path | None:
    """Search for a pool that was moved into the source: ``mv pool lost`` does that if ``lost`` exists."""
    remaining = deque([source])
    budget = _SEARCHED_ENTRIES_MAX
    while remaining and budget:
        directory = remaining.popleft()
        with suppress(OSError), os.scandir(directory) as entries:
            for entry in islice(entries, budget):
                budget -= 1
                if not entry.is_dir(follow_symlinks=False):
                    continue
                path = Path(entry.path)
                if directory == source and _is_own(path):
                    continue
                if any(os.path.lexists(store / "member" / "wal") for store in _stores_in(path)):
                    return path
                remaining.append(path)
    return None


def _is_own(path: Path) -> bool:
    if path.name == "store" and os.path.lexists(path / "nodes"):  # a data directory can have this name
        return False
    return any(fnmatchcase(path.name, pattern) for pattern in _OWN_DIRECTORIES)
