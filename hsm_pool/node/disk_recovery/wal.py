"""Reads the requests in an etcd member's write-ahead log, including those after its saved commit index."""

from __future__ import annotations

import os
from collections.abc import Iterator
from functools import cache, partial
from pathlib import Path
from typing import BinaryIO, Final

from google.protobuf.message import DecodeError

from hsm_pool import limits
from hsm_pool.common.files.regular_files import open_regular_file
from hsm_pool.node.etcd import member_log
from mhsm.etcd.v3.wal_pb2 import InternalRaftRequest, RaftEntry, WalRecord

_ENTRY_RECORD: Final = 2
_NORMAL_ENTRY: Final = 0
_CHUNK_BYTES: Final = 1024 * 1024
_SECTOR_BYTES: Final = 512
_RECORD_BYTES_MAX: Final = 2 * limits.MESSAGE_BYTES_MAX
_CASTAGNOLI: Final = 0x82F63B78


def read(store: Path, after: int) -> tuple[list[InternalRaftRequest], int]:
    """Return the requests that follow the Raft index ``after``, and the size of the log's unreadable end.

    A power cut leaves such an end, but so does a lost sector. Other damage raises ValueError or DecodeError.
    """
    segments = member_log.segments(store)
    if not segments:
        raise ValueError("it has no segment")
    while len(segments) > 1 and int(segments[1].stem.partition("-")[2], 16) <= after:
        del segments[0]  # a segment's name has its first index
    entries: list[RaftEntry] = []
    for segment in segments:
        with os.fdopen(open_regular_file(segment, os.O_RDONLY), "rb") as file:
            for entry in _entries(file, after):
                # A new leader replaces uncommitted entries by appending others with the same indexes.
                while entries and entries[-1].index >= entry.index:
                    entries.pop()
                if entry.index > after:
                    entries.append(entry)
            end = file.tell()
            rest = iter(partial(file.read, _CHUNK_BYTES), b"")
            unreadable_bytes = sum(len(chunk) - chunk.count(0) for chunk in rest)
        if end == 0 or (unreadable_bytes and segment != segments[-1]):
            raise ValueError(f"{segment.name} has no record at byte {end}")
    requests = [
        InternalRaftRequest.FromString(entry.data) for entry in entries if entry.type == _NORMAL_ENTRY
    ]
    return requests, unreadable_bytes


def _entries(file: BinaryIO, after: int) -> Iterator[RaftEntry]:
    """Yield a segment's entries, and leave the file's position after its last whole record."""
    offset = 0
    checksum = 0
    is_needed = False  # checksums are slow in Python, so skip those of the applied entries
    # A record follows its 56-bit size, and is padded to eight bytes. The rest of the file is zero.
    while size := int.from_bytes(file.read(8)[:7], "little"):
        if size > _RECORD_BYTES_MAX:
            raise ValueError(f"the record at byte {offset} has an invalid size")
        padded = file.read(size + -size % 8)
        if len(padded) < size:
            break
        try:
            record = WalRecord.FromString(padded[:size])
            entry = RaftEntry.FromString(record.data) if record.type == _ENTRY_RECORD else None
            is_needed |= entry is not None and entry.index > after
            is_intact = not is_needed or record.crc == crc32c(record.data, checksum)
        except DecodeError:
            is_intact = False
        if not is_intact:
            if _has_unwritten_sector(offset + 8, padded):
                break
            raise ValueError(f"the record at byte {offset} is corrupt")
        if entry is not None:
            yield entry
        checksum = record.crc
        offset += 8 + len(padded)
    file.seek(offset)


def _has_unwritten_sector(offset: int, content: bytes) -> bool:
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
