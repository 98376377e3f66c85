"""Reads the entries of an etcd member's write-ahead log, and checks them as Raft does.

It includes the entries after the saved commit index, because etcd does not sync that index.
docs/development/store.md describes the format.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from google.protobuf.message import DecodeError

from hsm_pool import limits
from hsm_pool.common.files.regular_files import open_regular_file
from hsm_pool.node.etcd import wal_frames
from mhsm.etcd.v3.wal_pb2 import HardState, RaftEntry, WalRecord

ENTRY_RECORD: Final = 2
NORMAL_ENTRY: Final = 0
METADATA_RECORD: Final = 1
_STATE_RECORD: Final = 3
_CHECKSUM_RECORD: Final = 4
_SNAPSHOT_RECORD: Final = 5
_TERMS: Final = range(1, 2**32)
_STATE_BYTES_MAX: Final = 33
_CHUNK_BYTES: Final = 1024 * 1024
_RECORD_BYTES_MAX: Final = 2 * limits.MESSAGE_BYTES_MAX
_DAMAGED_PLACES_MAX: Final = 64
_CASTAGNOLI: Final = 0x82F63B78


class Damage(NamedTuple):
    """A part of a segment that has no valid record."""

    segment: Path
    offset: int
    size_bytes: int
    """0 if the file ends here, without the zeros that follow the records of the segment in use."""

    def __str__(self) -> str:
        if self.size_bytes:
            return f"{self.segment} has no valid record at byte {self.offset}"
        return f"{self.segment} ends early, at byte {self.offset}"


@dataclass(slots=True)
class Log:
    applied: list[RaftEntry] = field(default_factory=list)
    """The readable entries that the database includes. Their checksums are not verified."""
    entries: list[RaftEntry] = field(default_factory=list)
    """The entries that continue the database, with consecutive indexes."""
    commit_index: int = 0
    """The last index that is known to be committed. Later entries may be committed too."""
    damaged_end: Damage | None = None
    """Damage after the last entry. A power cut leaves such an end, but so does a lost sector."""
    unreadable_bytes: int = 0
    """How much data follows the last entry, if the end is damaged."""


def read(store: Path, after: int) -> Log:
    """Read the log of a member whose database has applied the Raft index ``after``.

    Damage is skipped if the entries behind it show that it hides nothing that the database lacks.

    Raises:
        ValueError: The log does not continue the database, or lacks a committed entry.
        OSError: A segment cannot be read.
    """
    segments = wal_frames.segments(store)
    if not segments:
        raise ValueError("it has no segment")
    while len(segments) > 1 and wal_frames.index_in_name(segments[1]) <= after:
        del segments[0]
    log = Log(commit_index=after)
    for segment in segments:
        for record in scan(segment, after):
            if isinstance(record, RaftEntry):
                _append(log, record, after)
            elif isinstance(record, HardState):
                log.commit_index = max(log.commit_index, record.commit)
            elif record.size_bytes or segment == segments[-1]:  # etcd trims the earlier segments
                log.damaged_end = log.damaged_end or record
                log.unreadable_bytes += record.size_bytes
    last = after + len(log.entries)
    if log.commit_index > last:
        cause = log.damaged_end or f"{segments[-1]} is incomplete"
        raise ValueError(f"{cause}, so the committed entries {last + 1} to {log.commit_index} are missing")
    return log


def _append(log: Log, entry: RaftEntry, after: int) -> None:
    following = after + len(log.entries) + 1
    if log.damaged_end:
        # The damage may hide a new leader's entries. That is impossible within one term, and irrelevant if
        # this entry replaces all that the database lacks.
        is_in_term = bool(log.entries) and (entry.index, entry.term) == (following, log.entries[-1].term)
        if entry.index > after + 1 and not is_in_term:
            log.unreadable_bytes += len(entry.data)
            return
        log.damaged_end = None
        log.unreadable_bytes = 0
    if entry.index > following:  # for example, the member received a snapshot instead of these entries
        raise ValueError(f"it lacks the entries {following} to {entry.index - 1}")
    # A new leader replaces uncommitted entries by appending others with the same indexes.
    del log.entries[max(0, entry.index - after - 1) :]
    while log.applied and log.applied[-1].index >= entry.index:
        log.applied.pop()
    if entry.index > after:
        log.entries.append(entry)
    else:
        log.applied.append(entry)


def scan(segment: Path, verified_from: int = 0) -> Iterator[RaftEntry | HardState | Damage]:
    """Yield a segment's entries, Raft states and damaged parts, in their order. Raise OSError or ValueError.

    Checksums are slow in Python, so those of consecutive entries before ``verified_from`` are not verified.
    """
    with os.fdopen(open_regular_file(segment, os.O_RDONLY), "rb") as file:
        size = os.fstat(file.fileno()).st_size
        if size > wal_frames.SEGMENT_BYTES_MAX:
            raise ValueError(f"{segment} is too large")
        used = _end_of_data(file, size)
        offset = 0
        for _ in range(_DAMAGED_PLACES_MAX):
            end = offset
            for frame, record in _valid_records(file, offset, verified_from):
                end = frame.end
                if record is not None:
                    yield record
            if end >= used:
                if end == 0 or end + wal_frames.HEADER_BYTES > size:
                    yield Damage(segment, end, 0)
                return
            following = wal_frames.find_frame(file, end + wal_frames.HEADER_BYTES, used)
            yield Damage(segment, end, (following or used) - end)
            if following is None:
                return
            offset = following
    raise ValueError(f"{segment} is damaged in at least {_DAMAGED_PLACES_MAX} places")


def _end_of_data(file: BinaryIO, size: int) -> int:
    """Return the offset after the last byte that is not zero."""
    for offset in reversed(range(0, size, _CHUNK_BYTES)):
        file.seek(offset)
        chunk = file.read(_CHUNK_BYTES)
        if chunk != bytes(len(chunk)):  # much faster than rstrip
            return offset + len(chunk.rstrip(b"\0"))
    return 0


def _valid_records(
    file: BinaryIO, offset: int, verified_from: int
) -> Iterator[tuple[wal_frames.Frame, RaftEntry | HardState | None]]:
    """Yield the records from ``offset`` to the first invalid one."""
    # Each checksum continues the previous one, so the first record behind damage cannot be verified.
    checksum = None if offset else 0
    index = None
    for frame in wal_frames.frames(file, offset):
        if frame.record_bytes > _RECORD_BYTES_MAX:
            return
        content = file.read(frame.record_bytes)
        if len(content) < frame.record_bytes:
            return
        try:
            record = WalRecord.FromString(content)
            decoded = _decode(record)
        except (DecodeError, ValueError):
            return
        is_exempt = record.type == _CHECKSUM_RECORD  # it states the previous segment's checksum
        if isinstance(decoded, RaftEntry):
            is_exempt = decoded.index - 1 == index and decoded.index < verified_from
            index = decoded.index
        if checksum is not None and not is_exempt and record.crc != crc32c(record.data, checksum):
            return
        checksum = record.crc
        yield frame, decoded


def _decode(record: WalRecord) -> RaftEntry | HardState | None:
    """The checksum does not cover a record's type, so the content must fit that type."""
    if record.type == ENTRY_RECORD:
        entry = RaftEntry.FromString(record.data)
        if entry.term in _TERMS and entry.index:
            return entry
    elif record.type == _STATE_RECORD:
        state = HardState.FromString(record.data)
        if state.term in _TERMS and len(record.data) <= _STATE_BYTES_MAX:
            return state
    elif record.type in (METADATA_RECORD, _CHECKSUM_RECORD, _SNAPSHOT_RECORD):
        return None
    raise ValueError("the record does not match its type")


def crc32c(data: bytes, previous: int) -> int:
    table = _crc_table()
    checksum = previous ^ 0xFFFFFFFF
    for byte in data:
        checksum = table[(checksum ^ byte) & 0xFF] ^ (checksum >> 8)
    return checksum ^ 0xFFFFFFFF


@cache
def _crc_table() -> list[int]:
    table = list(range(256))
    for _ in range(8):
        table = [(value >> 1) ^ (_CASTAGNOLI * (value & 1)) for value in table]
    return table
