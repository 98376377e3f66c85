"""Reads from a stopped etcd member's files which etcd versions can open them.

The version that last ran does not decide this. etcd raises the *cluster version* only after all members are
upgraded, and reads it back from its newest snapshot and the write-ahead log. etcd has no option that reports
it without changing the data.
"""

from __future__ import annotations

import mmap
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from hsm_pool.common.health.etcd_versions import OLDEST

Minor = tuple[int, int]
"""A version without its patch number, such as (3, 5)."""
V3_REQUESTS_SINCE: Final[Minor] = (3, 6)
"""From this version on, a starting member writes a request that crashes etcd 3.4 if it has to apply it."""
_NO_V2_REQUESTS_SINCE: Final[Minor] = (3, 7)
"""From this version on, etcd crashes on a v2 request that follows its snapshot. 3.4 and 3.5 write them."""
_UNSET: Final[Minor] = (0, 0)
_SNAPSHOT_VERSION: Final = re.compile(rb'"Path":"/0/version"[^{}]{0,200}"Value":"([0-9.]{5,20})"')
_CLUSTER_REQUEST: Final = re.compile(rb"/0/version|/0/members/|peerURLs|[\xa2\xaa]\x51")
"""Matches the v2 paths, a new member and the two v3 requests' tags, so few entries are parsed."""
_CLUSTER_REQUEST_BYTES_MAX: Final = 1024
_SET_VERSION: Final = 1300
_SET_MEMBER: Final = 1301
_ENTRY_RECORD: Final = 2
_VARINT: Final = rb"[\x80-\xff]{0,9}[\0-\x7f]"
_ENTRY_START: Final = re.compile(
    rb"\0{4}[\0\x81-\x87]\x08\x02\x10%b\x1a%b(?:\x08\0)?(\x10%b\x18%b)" % ((_VARINT,) * 4)
)
"""Matches an entry from the fourth byte of its size, and captures its term and index. 3.7 omits the type."""
_PROBE_INTERVAL_BYTES: Final = 512 * 1024
_PROBE_BYTES: Final = 4096
_APPLIED_INDEX: Final = re.compile(rb"consistent_index(\0\0.{6})", re.DOTALL)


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
    except (OSError, ValueError, LookupError, TypeError, DecodeError):
        return None


def _read(member: Path, binary: Minor) -> StoredVersion | None:
    v2 = _UNSET  # the version in etcd's v2 store, which is all that 3.4 reads
    newest = _UNSET
    snapshot_index = 0
    if snapshot := max(member.glob("snap/*.snap"), default=None):
        snapshot_index = _index_in_name(snapshot)
        with _mapped(snapshot) as content:
            if match := _SNAPSHOT_VERSION.search(content):
                v2 = _minor(match[1])
    last_v3_index = 0
    has_v2_requests = False
    added: dict[int, int] = {}
    for index, request in _cluster_requests(member / "wal", snapshot_index):
        has_v2_requests |= request.get(2) == b"PUT"  # Request.Method
        if request.get(3) == b"/0/version":  # Request.Path and Request.Val
            v2 = max(v2, _minor(request[4]))
        if isinstance(request.get(3), int):  # ConfChange.NodeID
            added[request[3]] = index
        if _SET_VERSION in request:
            newest = max(newest, _minor(_fields(request[_SET_VERSION])[1]))
        if request.keys() & {_SET_VERSION, _SET_MEMBER}:
            last_v3_index = max(last_v3_index, index)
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
    if last_v3_index and last_v3_index > _applied_index(member):
        return StoredVersion(max(newest, V3_REQUESTS_SINCE), opens=False)
    return StoredVersion(newest, v2 <= binary)


def _cluster_requests(log: Path, after: int) -> Iterator[tuple[int, dict[int, Any]]]:
    """Yield the Raft index and fields of the requests that may change the cluster's version or members."""
    for file in sorted(log.glob("*.wal"), reverse=True):
        for record in map(_fields, _matching_records(file, after)):
            if record[1] != _ENTRY_RECORD:  # Record.type and Record.data
                continue
            entry = _fields(record[3])
            if entry[3] > after:  # Entry.Index and Entry.Data
                yield entry[3], _fields(entry.get(4, b""))
        if _index_in_name(file) <= after:
            return


def _matching_records(file: Path, after: int) -> Iterator[bytes]:
    with _mapped(file) as content:
        start = _tail_offset(content, after) + 8
        # A record follows its 56-bit size, and is padded to eight bytes. The rest of the file is zero.
        while size := int.from_bytes(content[start - 8 : start - 1], "little"):
            if size <= _CLUSTER_REQUEST_BYTES_MAX and _CLUSTER_REQUEST.search(content, start, start + size):
                yield content[start : start + size]
            start += size + -size % 8 + 8


def _tail_offset(segment: mmap.mmap, after: int) -> int:
    """Return the offset of a record that precedes all valid entries with an index above ``after``.

    A segment can hold 400,000 records and has no index, so this samples it from its end. In Raft, an entry
    replaces all earlier ones with a higher index.
    """
    for probe in reversed(range(0, len(segment), _PROBE_INTERVAL_BYTES)):
        match = _ENTRY_START.search(segment, probe, probe + _PROBE_BYTES)
        if match and match.start() % 8 == 3 and _fields(match[1])[3] <= after:
            return match.start() - 3
    return 0


def _adds_member_again(member: Path, added: dict[int, int]) -> bool:
    """Return whether the database has a member whose addition counts as not applied, which crashes etcd 3.6.

    etcd 3.4 saves the applied index only with a later write. ``added`` has the Raft indexes by member id.
    """
    if not added:
        return False
    applied = _applied_index(member)
    with _mapped(member / "snap" / "db") as database:
        return any(index > applied and database.find(b'"id":%d,' % key) >= 0 for key, index in added.items())


def _applied_index(member: Path) -> int:
    """Return the last Raft index that is in the database. Free pages hold only earlier values."""
    with _mapped(member / "snap" / "db") as database:
        return max(map(int.from_bytes, _APPLIED_INDEX.findall(database)), default=0)


def _mapped(file: Path) -> mmap.mmap:
    # Another user may own the directory, so do not follow a link or wait for a pipe.
    descriptor = os.open(file, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        return mmap.mmap(descriptor, 0, access=mmap.ACCESS_READ)
    finally:
        os.close(descriptor)


def _fields(message: bytes) -> dict[int, Any]:
    fields: Any = UnknownFieldSet(Empty.FromString(message))
    return {field.field_number: field.data for field in fields}


def _index_in_name(file: Path) -> int:
    return int(file.stem.partition("-")[2], 16)


def _minor(version: bytes) -> Minor:
    major, minor, _ = bytes.split(version, b".")
    return int(major), int(minor)
