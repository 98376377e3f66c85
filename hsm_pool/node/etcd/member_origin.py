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
from mhsm.etcd.v3.wal_pb2 import ConfChange, InternalRaftRequest, RaftEntry, V2Request, WalMetadata, WalRecord

_POOL_KEY: Final = re.compile(rb"/mhsm/([0-9a-f]{32})/")
_KEYS_SEARCHED_MAX: Final = 1000
_STARTED_MEMBER: Final = re.compile(rb"/0/members/([0-9a-f]{1,16})/attributes")
_FIRST_TERM_SNAPSHOT: Final = f"{1:016x}-"
"""How the name of a restored snapshot begins. A cluster's first leader already has term 2."""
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
    """What a member's files say about it. The sets have member IDs."""

    member_id: int = 0
    is_restored: bool = False
    pool_id: str = ""
    """Empty if the database has no pool."""
    peer_urls: dict[int, list[str]] = field(default_factory=dict)
    started: set[int] = field(default_factory=set)
    """A member that was added to a running cluster has no name until it starts."""
    removed: set[int] = field(default_factory=set)


def judge(origin: Origin, pool_id: str, peer_url: str) -> Foreign | None:
    if origin.is_restored:
        return Foreign.RESTORED
    if origin.pool_id not in {"", pool_id}:
        return Foreign.OTHER_POOL
    if origin.member_id in origin.removed:
        return Foreign.REMOVED
    if origin.member_id not in origin.peer_urls:  # a new member has not yet received its own addition
        return None
    if peer_url not in origin.peer_urls[origin.member_id]:
        return Foreign.OTHER_NODE
    # A replacement removes a member only while both others work.
    if origin.removed and origin.started - origin.removed <= {origin.member_id}:
        return Foreign.ALONE
    return None


def read(store: Path) -> Origin:
    """Return an origin without members if the files are damaged. etcd itself reports that."""
    origin = Origin()
    try:
        snapshot = max(store.glob("member/snap/*.snap"), default=None)
        origin.is_restored = snapshot is not None and snapshot.name.startswith(_FIRST_TERM_SNAPSHOT)
        origin.member_id = _member_id(store)
        # etcd updates the database up to 10 s after the log.
        for entry in member_data.cluster_entries(store, _read_database(store, origin)):
            _apply(entry, origin)
    except (OSError, ValueError, LookupError, TypeError, DecodeError):
        return Origin(is_restored=origin.is_restored, pool_id=origin.pool_id)
    return origin


def _member_id(store: Path) -> int:
    with member_data.open_file(wal_frames.segments(store)[-1]) as file:
        for frame in islice(wal_frames.frames(file), _HEADER_RECORDS):
            record = WalRecord.FromString(file.read(min(frame.record_bytes, _HEADER_RECORD_BYTES_MAX)))
            if record.type == wal.METADATA_RECORD:
                return WalMetadata.FromString(record.data).node_id
    raise ValueError("the log does not name its member")


def _read_database(store: Path, origin: Origin) -> int:
    """Return the last Raft index in the database. etcd rebuilds a missing or empty one from the log."""
    with (
        suppress(FileNotFoundError, bolt.UnknownFormat),
        member_data.open_file(store / "member" / "snap" / "db") as file,
    ):
        database = bolt.Database(file)
        stored = islice(member_data.stored_keys(database), _KEYS_SEARCHED_MAX)
        matches = filter(None, (_POOL_KEY.match(each.key) for _, each in stored))
        origin.pool_id = next((match[1].decode() for match in matches), "")
        for _, member in database.items(b"members"):
            _add(member, origin)
        origin.removed.update(int(key, 16) for key, _ in database.items(b"members_removed"))
        return member_data.applied_index(database)
    return 0


def _apply(entry: RaftEntry, origin: Origin) -> None:
    if entry.type == member_data.CONFIGURATION_ENTRY:
        change = ConfChange.FromString(entry.data)
        if change.type == member_data.REMOVAL:
            origin.removed.add(change.node_id)
        else:
            _add(change.context, origin)
        return
    request = V2Request.FromString(entry.data)
    if request.method != b"PUT":
        if member_id := InternalRaftRequest.FromString(entry.data).cluster_member_attr_set.member_id:
            origin.started.add(member_id)
    elif match := _STARTED_MEMBER.fullmatch(request.path):
        origin.started.add(int(match[1], 16))


def _add(description: bytes, origin: Origin) -> None:
    member = json.loads(description)
    origin.peer_urls[member["id"]] = member["peerURLs"]
    if member.get("name"):
        origin.started.add(member["id"])
