"""Distinguishes a version that was stored incorrectly from one that only this partition cannot read."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import closing
from typing import Final

from hsm_pool.common.settings import PartitionSettings
from hsm_pool.errors import InvalidField, NotFresh, VersionUnreadable
from hsm_pool.partition.core.model import ObjectVersion, RecordName
from hsm_pool.partition.core.objects import unreadable
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.runtime.peer_broadcast import PeerBroadcast
from hsm_pool.partition.store import read_back
from hsm_pool.partition.store.sealing import open_version
from hsm_pool.partition.store.snapshot import Snapshot
from mhsm.peer.v1.peer_pb2 import CheckVersionsRequest, CheckVersionsResponse

VERSIONS_MAX: Final = 100
"""In one request to the peers."""
_CALL_SECONDS: Final = 1.0


def failed_reads(snapshot: Snapshot, names: Iterable[RecordName]) -> list[RecordName]:
    """Return the versions whose stored bytes this partition cannot decode or decrypt, or decodes wrongly."""
    stored = (name for name in names if snapshot.table.get(snapshot.keys.opaque_id(name)))
    return [name for name in stored if not _can_read(snapshot, name)]


def _can_read(snapshot: Snapshot, name: RecordName) -> bool:
    version = snapshot.state.get(name)
    if not isinstance(version, ObjectVersion) or read_back.is_misread(snapshot, name):
        return False
    try:
        open_version(snapshot.keys, version)
    except VersionUnreadable:
        return unreadable.is_placeholder(version)  # a restore stored it as such
    return True


def peer_can_read(
    settings: PartitionSettings, snapshot: Snapshot, names: Sequence[RecordName], deadline: Deadline
) -> bool | None:
    """Return whether a peer can read any of the versions, or None if a peer that might did not respond."""
    for start in range(0, len(names), VERSIONS_MAX):
        request = CheckVersionsRequest()
        for name in names[start : start + VERSIONS_MAX]:
            digest = snapshot.table.get(snapshot.keys.opaque_id(name))
            request.versions.add(object_id=name[1], version_id=name[2], digest=digest)
        with closing(PeerBroadcast(settings)) as peers:
            responses, missing = peers.call("CheckVersions", request, deadline, _CALL_SECONDS)
        if any(response.can_read for response in responses):
            return True
        if missing:
            return None
    return False


def respond(snapshot: Snapshot, request: CheckVersionsRequest) -> CheckVersionsResponse:
    if len(request.versions) > VERSIONS_MAX:
        raise InvalidField(f"versions must have at most {VERSIONS_MAX} entries", field="versions")
    for version in request.versions:
        name = ("version", version.object_id, version.version_id)
        if snapshot.table.get(snapshot.keys.opaque_id(name)) != version.digest:
            raise NotFresh("this partition and the caller have applied different writes of a version")
        if _can_read(snapshot, name):
            return CheckVersionsResponse(can_read=True)
    return CheckVersionsResponse()
