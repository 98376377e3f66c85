"""Reads a pool's ciphertext from one disk, using whichever copy on that disk is intact."""

from __future__ import annotations

import re
import sys
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from hsm_pool.node.disk_recovery import keyspace
from hsm_pool.node.disk_recovery.keyspace import DATABASE, InUse, Keyspace, Unusable
from hsm_pool.node.disk_recovery.raft_history import RaftHistory
from hsm_pool.node.etcd import wal
from hsm_pool.node.etcd.wal import Damage, Log
from hsm_pool.node.provisioning.layout import STORE_PREFIX
from hsm_pool.partition.backup import disk_copy
from hsm_pool.partition.backup.disk_copy import DiskCopy

_KEY: Final = re.compile(re.escape(STORE_PREFIX.encode()) + rb"([0-9a-f]{32})/([!-@\[-~]+)")
"""No key has a capital letter. A flipped bit could otherwise give a record a second name."""


class NoData(Unusable):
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
    history: RaftHistory = field(default_factory=RaftHistory)
    warnings: tuple[str, ...] = ()
    """Why the disk may have had later changes."""
    notes: tuple[str, ...] = ()
    """What was omitted or replaced without a loss."""


def read(store: Path, pool_id: str = "", dropped_from: int | None = None) -> tuple[Disk, DiskCopy]:
    """Read a member's directory or a snapshot file, or raise Unusable. See :func:`keyspace.read_member`."""
    if store.is_file():
        return _extract(store, store, keyspace.read_database(store), pool_id)
    if not ((store / "member").exists() and any((store / "member").iterdir())):  # an agent creates it empty
        raise NoData(f"{store} has no etcd data (for an external etcd, use a snapshot file)")
    try:
        content = keyspace.read_member(store, dropped_from=dropped_from)
        disk, copy = _extract(store, store / DATABASE, content, pool_id)
    except InUse:
        raise
    except Unusable as error:
        if from_log := _read_log_alone(store, pool_id, dropped_from):
            return from_log
        raise type(error)(*error.args) from None  # its traceback would retain the disk's content

    # The database has no checksums. The hash chain reveals most damage, but only the quorum can verify the
    # head and the header, and a database that has lost its newest values looks like an older one.
    is_behind = content.has_skipped(_key(disk.pool_id, disk_copy.HEAD_KEY))
    are_logged = all(
        content.has_logged(copy.values[key]) for key in (disk_copy.HEAD_KEY, disk_copy.HEADER_KEY)
    )
    if are_logged and not is_behind:
        return disk, copy
    from_log = _read_log_alone(store, pool_id, dropped_from)
    if from_log and from_log[0].sequence >= disk.sequence:
        return (disk, copy) if from_log[1] == copy else from_log
    if is_behind:
        warning = f"{store / DATABASE} lacks a transaction that is in the log; etcd may have rejected it"
        disk = replace(disk, warnings=(*disk.warnings, warning))
    return disk, copy


def _read_log_alone(store: Path, pool_id: str, dropped_from: int | None) -> tuple[Disk, DiskCopy] | None:
    """Return None unless the log is complete, as it is until etcd removes its first segment."""
    try:
        content = keyspace.read_member(store, with_database=False, dropped_from=dropped_from)
        disk, copy = _extract(store, store, content, pool_id)
    except Unusable:
        return None
    return replace(disk, notes=(f"{store / DATABASE} is damaged, so the log was used instead",)), copy


def _key(pool_id: str, name: str) -> bytes:
    return f"{STORE_PREFIX}{pool_id}/{name}".encode()


def _extract(store: Path, database: Path, content: Keyspace, pool_id: str) -> tuple[Disk, DiskCopy]:
    pools: defaultdict[str, dict[str, bytes]] = defaultdict(dict)
    for key, value in content.values.items():
        if match := _KEY.fullmatch(key):
            pools[match[1].decode()][match[2].decode()] = value
    active = sorted(name for name, values in pools.items() if disk_copy.was_activated(values))
    damage = content.log.damaged_end
    if not active and content.log.unreadable_bytes:
        raise Unusable(f"{store} is damaged: {damage}, before the pool's activation")
    if not active and content.has_logged(f"/{disk_copy.FRESH_PREFIX}".encode()):
        raise Unusable(f"{database} is damaged: it lacks the pool that its log refers to")
    if not active:
        raise NoData(f"{store} has no activated pool" + (f", and {damage}" if damage else ""))
    if pool_id and pool_id not in active:
        raise Unusable(f"{store} does not have pool {pool_id}, only {', '.join(active)}")
    if not pool_id and len(active) > 1:
        raise Unusable(
            f"{database} has several pools; choose one with --recover-pool-id: {', '.join(active)}"
        )
    pool_id = pool_id or active[0]
    values = pools[pool_id]
    head_key = _key(pool_id, disk_copy.HEAD_KEY)
    try:
        copy = disk_copy.extract(pool_id, values, [value for key, value in content.unmet if key == head_key])
    except disk_copy.Damaged as error:
        raise Unusable(f"{database} is damaged: {error}") from None
    sequence = copy.head.sequence
    disk = Disk(
        path=store,
        pool_id=pool_id,
        sequence=sequence,
        digests=disk_copy.log_digests(values, sequence),
        last_active_ms=disk_copy.last_active_ms(values),
        unreadable_bytes=content.log.unreadable_bytes,
        history=RaftHistory.of(content.log),
        warnings=_log_warnings(content.log),
    )
    return disk, copy


def _log_warnings(log: Log) -> tuple[str, ...]:
    if log.damaged_end is None or _is_repaired(log.damaged_end):
        return ()
    warning = f"{log.damaged_end}, so later changes may be lost"
    if log.unreadable_bytes:
        warning += f": {log.unreadable_bytes} bytes are unusable, none of which is marked as committed"
    return (warning,)


def _is_repaired(end: Damage) -> bool:
    """Return whether a segment ends with its last record only because etcd has removed a torn one.

    etcd then truncates the file and does not allocate it again. It keeps the original as NAME.broken.
    """
    if end.size_bytes:
        return False
    with suppress(OSError, ValueError):
        original = wal.scan(end.segment.with_name(f"{end.segment.name}.broken"), sys.maxsize)
        torn = next((record for record in original if isinstance(record, Damage)), None)
        return torn is not None and 0 < torn.offset <= end.offset
    return False
