"""Reads from a stopped etcd member's files which etcd versions can open them.

The version that last ran does not decide this. etcd raises the *cluster version* only after all members are
upgraded, and reads it back from its newest snapshot and the write-ahead log. etcd has no option that reports
it without changing the data.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from google.protobuf.message import DecodeError

from hsm_pool.common.files.regular_files import open_regular_file
from hsm_pool.common.health.etcd_versions import OLDEST
from hsm_pool.node.etcd import bolt, wal, wal_frames
from mhsm.etcd.v3.rpc_pb2 import KeyValue
from mhsm.etcd.v3.wal_pb2 import ConfChange, InternalRaftRequest, RaftEntry, V2Request, WalRecord

Minor = tuple[int, int]
"""A version without its patch number, such as (3, 5)."""
V3_REQUESTS_SINCE: Final[Minor] = (3, 6)
"""From this version on, a starting member writes a request that crashes etcd 3.4 if it has to apply it."""
_NO_V2_REQUESTS_SINCE: Final[Minor] = (3, 7)
"""From this version on, etcd crashes on a v2 request that follows its snapshot. 3.4 and 3.5 write them."""
_UNSET: Final[Minor] = (0, 0)
_SNAPSHOT_VERSION: Final = re.compile(rb'"Path":"/0/version"[^{}]{0,200}"Value":"([0-9.]{5,20})"')
_CLUSTER_REQUEST: Final = re.compile(rb"/0/version|/0/members/|peerURLs|\x08\x01\x10|[\xa2\xaa]\x51")
"""Matches the v2 paths, a membership change and the two v3 requests' tags, so few entries are parsed."""
_CLUSTER_REQUEST_BYTES_MAX: Final = 1024
CONFIGURATION_ENTRY: Final = 1
REMOVAL: Final = 1
"""The type of a ConfChange that removes a member."""
_PROBE_INTERVAL_BYTES: Final = 512 * 1024
_PROBE_BYTES: Final = 4096
_SNAPSHOT_BYTES_MAX: Final = 16 * 1024 * 1024


class StoredVersion(NamedTuple):
    version: Minor
    """The highest cluster version in the snapshot and the log."""
    opens: bool
    """Whether the binary is neither too old nor too new."""
    is_upgradable: bool = True
    """False if the binary would add a member twice; see :func:`_adds_member_again`."""
    intermediate: Minor | None = None
    """If the binary is too new, the version that must first run and take a snapshot."""


def intermediate_version(current: Minor, binary: Minor) -> Minor | None:
    """Return the next version that an upgrade must not skip, if any. Only 3.5 is known to be optional."""
    following = max(V3_REQUESTS_SINCE, (current[0], current[1] + 1))
    if OLDEST[:2] <= current and following < binary:  # a new cluster can begin at 3.0
        return following
    return None


def read(data_directory: Path, binary: Minor) -> StoredVersion | None:
    """Return the data's version, and whether etcd ``binary`` opens it.

    Return None if the member has no data, or its files cannot be read. etcd itself reports damage.
    """
    try:
        return _read(data_directory / "member", binary)
    except (OSError, ValueError, DecodeError):
        return None


def _read(member: Path, binary: Minor) -> StoredVersion | None:
    snapshot_index, snapshot = newest_snapshot(member.parent)
    match = _SNAPSHOT_VERSION.search(snapshot)
    v2 = _minor(match[1]) if match else _UNSET  # the version in the v2 store is all that 3.4 reads
    newest = _UNSET
    last_v3_index = 0
    has_v2_requests = False
    added: dict[int, int] = {}
    for entry in cluster_entries(member.parent, snapshot_index):
        if entry.type == CONFIGURATION_ENTRY:
            change = ConfChange.FromString(entry.data)
            if change.type != REMOVAL:
                added[change.node_id] = entry.index
            continue
        v2_request = V2Request.FromString(entry.data)
        if v2_request.method == b"PUT":
            has_v2_requests = True
            if v2_request.path == b"/0/version":
                v2 = max(v2, _minor(v2_request.value))
            continue
        request = InternalRaftRequest.FromString(entry.data)
        if request.HasField("cluster_version_set"):
            newest = max(newest, _minor(request.cluster_version_set.version))
        if request.HasField("cluster_version_set") or request.HasField("cluster_member_attr_set"):
            last_v3_index = max(last_v3_index, entry.index)
    newest = max(newest, v2)
    if has_v2_requests and binary >= _NO_V2_REQUESTS_SINCE:
        return StoredVersion(newest, opens=False, intermediate=V3_REQUESTS_SINCE)
    if intermediate := intermediate_version(newest, binary):
        return StoredVersion(newest, opens=False, intermediate=intermediate)
    if newest == _UNSET:
        return None
    if newest < V3_REQUESTS_SINCE <= binary:
        return StoredVersion(newest, opens=True, is_upgradable=not _adds_member_again(member, added))
    if binary != (3, 4):
        return StoredVersion(newest, newest <= binary)
    if last_v3_index and last_v3_index > _stored_applied_index(member):
        return StoredVersion(max(newest, V3_REQUESTS_SINCE), opens=False)
    return StoredVersion(newest, v2 <= binary)


def newest_snapshot(store: Path) -> tuple[int, bytes]:
    """Return its Raft index and the content of its file, which are 0 and empty if there is none."""
    snapshot = max(store.glob("member/snap/*.snap"), default=None)
    if snapshot is None:
        return 0, b""
    with open_file(snapshot) as file:
        return wal_frames.index_in_name(snapshot), file.read(_SNAPSHOT_BYTES_MAX)


def cluster_entries(store: Path, after: int) -> Iterator[RaftEntry]:
    """Yield the entries that may change the cluster's version or members."""
    if not (store / "member" / "wal").exists():
        return
    for segment in reversed(wal_frames.segments(store)):
        for entry in map(_entry, _matching_records(segment, after)):
            if entry.index > after:
                yield entry
        if wal_frames.index_in_name(segment) <= after:
            return


def _matching_records(segment: Path, after: int) -> Iterator[bytes]:
    with open_file(segment) as file:
        for frame in wal_frames.frames(file, _tail_offset(file, after)):
            if frame.record_bytes <= _CLUSTER_REQUEST_BYTES_MAX:
                record = file.read(frame.record_bytes)
                if _CLUSTER_REQUEST.search(record):
                    yield record


def _tail_offset(file: BinaryIO, after: int) -> int:
    """Return the offset of a record that precedes all valid entries with an index above ``after``.

    A segment can hold 400,000 records and has no index, so this samples it from its end. In Raft, an entry
    replaces all earlier ones with a higher index.
    """
    size = min(os.fstat(file.fileno()).st_size, wal_frames.SEGMENT_BYTES_MAX)
    for probe in reversed(range(0, size, _PROBE_INTERVAL_BYTES)):
        start = wal_frames.find_frame(file, probe, probe + _PROBE_BYTES)
        if start is None:
            continue
        with suppress(DecodeError):
            for frame in wal_frames.frames(file, start):
                if frame.end > probe + _PROBE_INTERVAL_BYTES:
                    break
                index = _entry(file.read(frame.record_bytes)).index
                if index > after:
                    break
                if index:
                    return frame.offset
    return 0


def _entry(content: bytes) -> RaftEntry:
    """Return an empty entry for a record of another type."""
    record = WalRecord.FromString(content)
    return RaftEntry.FromString(record.data if record.type == wal.ENTRY_RECORD else b"")


def _adds_member_again(member: Path, added: dict[int, int]) -> bool:
    """Return whether the database has a member whose addition counts as not applied, which crashes etcd 3.6.

    etcd 3.4 saves the applied index only with a later write. ``added`` has the Raft indexes by member id.
    """
    if not added:
        return False
    with open_file(member / "snap" / "db") as file:
        database = bolt.Database(file)
        applied = applied_index(database)
        return any(added.get(int(key, 16), 0) > applied for key, _ in database.items(b"members"))


def applied_index(database: bolt.Database) -> int:
    """Return the last Raft index that is in the database."""
    return int.from_bytes(dict(database.items(b"meta")).get(b"consistent_index", b"")[:8])


def stored_keys(database: bolt.Database) -> Iterator[tuple[bytes, KeyValue]]:
    """Yield each revision with its key and value. Raise ValueError or DecodeError."""
    for revision, value in database.items(b"key"):
        yield revision, KeyValue.FromString(value)


def _stored_applied_index(member: Path) -> int:
    with open_file(member / "snap" / "db") as file:
        return applied_index(bolt.Database(file))


def open_file(file: Path) -> BinaryIO:
    # Another user may own the directory, so do not follow a link or wait for a pipe.
    return os.fdopen(open_regular_file(file, os.O_RDONLY), "rb")


def _minor(version: bytes) -> Minor:
    major, minor, _ = bytes.split(version, b".")
    return int(major), int(minor)
