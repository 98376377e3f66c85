"""Reads from a stopped etcd member's files whether they are this node's part of the pool's cluster.

Other data must not run at all. It could form a second cluster, or vote under an ID whose promises it has
forgotten. A member on which ``--force-new-cluster`` was used even stops the intact ones, because it tells
them that they were removed.

The files are compared only with the node's settings, so the result does not depend on an earlier start.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import islice
from pathlib import Path
from typing import Final

from google.protobuf.message import DecodeError

from hsm_pool.node.etcd import bolt, member_data, wal, wal_frames
from mhsm.etcd.v3.wal_pb2 import ConfChange, SnapshotFile, WalMetadata, WalRecord

_POOL_KEY: Final = re.compile(rb"/mhsm/([0-9a-f]{32})/")
_KEYS_SEARCHED_MAX: Final = 1000
_TERM_BEFORE_A_LEADER: Final = 1
"""Only a restore creates a snapshot in this Raft term, because a cluster's first leader has term 2."""
_UNREADABLE: Final = (OSError, ValueError, LookupError, TypeError, DecodeError)
_HEADER_RECORDS: Final = 2
_HEADER_RECORD_BYTES_MAX: Final = 1024


class Foreign(StrEnum):
    """Why data is not this node's. Each value completes a sentence that begins with "its data"."""

    RESTORED = "was created by etcd's snapshot restore"
    OTHER_POOL = "belongs to another pool"
    OTHER_NODE = "belongs to another node"
    REMOVED = "is that of a member which was removed from the cluster"
    ALONE = "is that of a cluster without the other nodes, as after --force-new-cluster"


@dataclass(slots=True)
class Origin:
    """What a member's files say about it and its cluster."""

    member_id: int = 0
    is_restored: bool = False
    pool_id: str = ""
    """Empty if the database has no pool."""
    peer_urls: dict[int, list[str]] = field(default_factory=dict)
    """By member ID. A new member is missing until it has received its own addition."""
    is_removed: bool = False
    was_alone: bool = False
    """Whether the cluster had only one member at its newest snapshot, or after a later removal."""


def judge(origin: Origin, pool_id: str, peer_url: str) -> Foreign | None:
    """Each verdict needs positive evidence, because a wrong one would make an intact disk useless."""
    if origin.is_restored:
        return Foreign.RESTORED
    if origin.pool_id not in {"", pool_id}:
        return Foreign.OTHER_POOL
    if peer_url not in origin.peer_urls.get(origin.member_id, [peer_url]):
        return Foreign.OTHER_NODE
    if origin.is_removed:
        return Foreign.REMOVED
    if origin.was_alone:  # a replacement removes a member only while both others work
        return Foreign.ALONE
    return None


def read(store: Path) -> Origin:
    """Return what can be read. etcd itself reports damage, and rebuilds a missing database from its log."""
    origin = Origin()
    with suppress(*_UNREADABLE):
        _read_database(store, origin)
    with suppress(*_UNREADABLE):
        _read_raft_state(store, origin)
    return origin


def _read_database(store: Path, origin: Origin) -> None:
    with member_data.open_file(store / "member" / "snap" / "db") as file:
        database = bolt.Database(file)
        for _, member in database.items(b"members"):
            _note_peer_urls(member, origin)
        stored = islice(member_data.stored_keys(database), _KEYS_SEARCHED_MAX)
        matches = filter(None, (_POOL_KEY.match(each.key) for _, each in stored))
        origin.pool_id = next((match[1].decode() for match in matches), "")


def _read_raft_state(store: Path, origin: Origin) -> None:
    """Follow the membership as Raft does. The database's list can be outdated, in every etcd release."""
    origin.member_id = _member_id(store)
    snapshot = SnapshotFile.FromString(member_data.newest_snapshot(store)[1]).snapshot.metadata
    origin.is_restored = snapshot.term == _TERM_BEFORE_A_LEADER
    voters = set(snapshot.conf_state.voters)
    origin.was_alone = len(voters) == 1
    for entry in sorted(member_data.cluster_entries(store, snapshot.index), key=lambda entry: entry.index):
        if entry.type != member_data.CONFIGURATION_ENTRY:
            continue
        change = ConfChange.FromString(entry.data)
        if change.type == member_data.REMOVAL:
            voters.discard(change.node_id)
            origin.is_removed |= change.node_id == origin.member_id
            origin.was_alone |= len(voters) == 1
        else:
            voters.add(change.node_id)
            _note_peer_urls(change.context, origin)


def _member_id(store: Path) -> int:
    with member_data.open_file(wal_frames.segments(store)[-1]) as file:
        for frame in islice(wal_frames.frames(file), _HEADER_RECORDS):
            record = WalRecord.FromString(file.read(min(frame.record_bytes, _HEADER_RECORD_BYTES_MAX)))
            if record.type == wal.METADATA_RECORD:
                return WalMetadata.FromString(record.data).node_id
    raise ValueError("the log does not name its member")


def _note_peer_urls(description: bytes, origin: Origin) -> None:
    member = json.loads(description)
    origin.peer_urls[member["id"]] = list(member["peerURLs"])
