"""Writes and reads files in the framing of etcd's write-ahead log, independently of the product's reader."""

from __future__ import annotations

import struct
from pathlib import Path


def segment_of(store: Path, number: int = 0) -> Path:
    return store / "member" / "wal" / f"{number:016x}-{0:016x}.wal"


def append(store: Path, *records: bytes, segment: int = 0) -> None:
    file = segment_of(store, segment)
    file.parent.mkdir(parents=True, exist_ok=True)
    with file.open("ab") as stream:
        for record in records:
            padding = -len(record) % 8
            flags = (0x80 | padding) << 56 if padding else 0
            stream.write(struct.pack("<Q", len(record) | flags) + record + bytes(padding))


def create(store: Path) -> None:
    append(store, b"crc", b"metadata", b"snapshot")


def record_offsets(content: bytes) -> list[int]:
    """Return the offset of each record, and then that of the log's end."""
    offsets = [0]
    while len(content) >= offsets[-1] + 8:
        (header,) = struct.unpack_from("<Q", content, offsets[-1])
        if not header:
            break
        offsets.append(offsets[-1] + 8 + header % 2**56 + (header >> 56) % 8)
    return offsets
