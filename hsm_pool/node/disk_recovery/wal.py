"""Reads the requests in an etcd member's write-ahead log, including those after its saved commit index."""

from __future__ import annotations

import os
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Final

from google.protobuf.message import DecodeError

from hsm_pool import limits
from hsm_pool.common.files.regular_files import open_regular_file
from mhsm.etcd.v3.wal_pb2 import InternalRaftRequest, RaftEntry, WalRecord

_ENTRY_RECORD: Final = 2
_CHECKSUM_RECORD: Final = 4
"""Begins a segment with the checksum of the earlier ones."""
_NORMAL_ENTRY: Final = 0
_SECTOR_BYTES: Final = 512
_RECORD_BYTES_MAX: Final = 2 * limits.MESSAGE_BYTES_MAX
_CASTAGNOLI: Final = 0x82F63B78


def requests(store: Path, after: int) -> Iterator[InternalRaftRequest]:
    """Yield the requests that follow the Raft index ``after``. Damage raises ValueError or DecodeError."""
    segments = sorted(path for path in (store / "member" / "wal").iterdir() if path.match("[0-9a-f]*.wal"))
    if not segments:
        raise ValueError("it has no segment")
    while len(segments) > 1 and int(segments[1].stem.partition("-")[2], 16) <= after:
        del segments[0]  # a segment's name has its first index
    entries: list[RaftEntry] = []
    for segment in segments:
        for entry in _entries(segment, after, may_be_torn=segment == segments[-1]):
            # A new leader replaces uncommitted entries by appending others with the same indexes.
            while entries and entries[-1].index >= entry.index:
                entries.pop()
            if entry.index > after:
                entries.append(entry)
    for entry in entries:
        if entry.type == _NORMAL_ENTRY:
            yield InternalRaftRequest.FromString(entry.data)


def _entries(segment: Path, after: int, *, may_be_torn: bool) -> Iterator[RaftEntry]:
    checksum = 0
    is_needed = False  # checksums are slow in Python, so skip those of the applied entries
    for offset, size, content in _frames(segment):
        entry = None
        try:
            record = WalRecord.FromString(content)
            if record.type == _ENTRY_RECORD:
                entry = RaftEntry.FromString(record.data)
                is_needed |= entry.index > after
            is_intact = len(content) == size
            if is_needed and record.type != _CHECKSUM_RECORD:
                is_intact &= record.crc == crc32c(record.data, checksum)
            checksum = record.crc
        except DecodeError:
            is_intact = False
        if not is_intact:
            if may_be_torn and (len(content) < size or _has_unwritten_sector(offset, content)):
                return
            raise ValueError(f"the record at byte {offset} of {segment.name} is corrupt")
        if entry is not None:
            yield entry


def _frames(segment: Path) -> Iterator[tuple[int, int, bytes]]:
    """Yield each record's offset, stated size and content."""
    with os.fdopen(open_regular_file(segment, os.O_RDONLY), "rb") as file:
        offset = 0
        # A record follows its 56-bit size, and is padded to eight bytes. The rest of the file is zero.
        while size := int.from_bytes(file.read(8)[:7], "little"):
            if size > _RECORD_BYTES_MAX:
                raise ValueError(f"the record at byte {offset} of {segment.name} has an invalid size")
            padded = file.read(size + -size % 8)
            yield offset + 8, size, padded[:size]
            offset += 8 + len(padded)
        if offset == 0:
            raise ValueError(f"{segment.name} has no records")


def _has_unwritten_sector(offset: int, content: bytes) -> bool:
    """Tell a write that a power cut interrupted, and that was therefore not acknowledged, from damage."""
    starts = range(-(offset % _SECTOR_BYTES), len(content), _SECTOR_BYTES)
    return not all(any(content[max(0, start) : start + _SECTOR_BYTES]) for start in starts)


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
