"""Finds the segments of etcd's write-ahead log, and the records in a segment. It does not decode them.

docs/development/store.md describes the format. This module is separate from :mod:`wal`, because every start
reads the log's frames, and protobuf is slow to import.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

HEADER_BYTES: Final = 8
SEGMENT_BYTES_MAX: Final = 1024 * 1024 * 1024
"""etcd begins a new segment after the first batch of records that passes 64 MB."""
_SEGMENT_NAME: Final = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}\.wal")
_FRAME_START: Final = re.compile(rb"(?=\0{4}[\0\x81-\x87]\x08[\x02\x03]\x10)")
"""Matches an entry or a Raft state, from the fourth byte of its header to the tag of its checksum."""
_MATCH_OFFSET: Final = 3
_SEARCH_BYTES: Final = 64 * 1024
_SECTOR_BYTES: Final = 512


class Frame(NamedTuple):
    offset: int
    """The position of the header."""
    record_bytes: int

    @property
    def end(self) -> int:
        """The position of the next header. A record is padded to eight bytes."""
        return self.offset + HEADER_BYTES + self.record_bytes + -self.record_bytes % HEADER_BYTES


def segments(data_directory: Path) -> list[Path]:
    """Return the log's files, oldest first. Raise OSError."""
    files = (data_directory / "member" / "wal").iterdir()
    return sorted(path for path in files if _SEGMENT_NAME.fullmatch(path.name))


def segment_number(segment: Path) -> int:
    return int(segment.stem.partition("-")[0], 16)


def index_in_name(file: Path) -> int:
    """Return the Raft index at which a segment begins, or at which a ``*.snap`` file was taken."""
    return int(file.stem.partition("-")[2], 16)


def frames(file: BinaryIO, offset: int = 0) -> Iterator[Frame]:
    """Yield each frame from ``offset``, with the file positioned at its record, which may be incomplete."""
    while offset < SEGMENT_BYTES_MAX:
        file.seek(offset)
        header = file.read(HEADER_BYTES)
        if len(header) < HEADER_BYTES:
            return
        frame = Frame(offset, int.from_bytes(header[:-1], "little"))  # the last byte describes the padding
        if frame.record_bytes == 0:  # etcd fills a new segment with zeros
            return
        yield frame
        offset = frame.end


def is_torn(segment: Path, offset: int) -> bool:
    """Return whether an invalid record looks like an interrupted write. Raise OSError.

    That is etcd's test (isTornEntry): the record's part of some sector has only zeros, or does not exist.
    """
    with segment.open("rb") as file:
        frame = next(frames(file, offset), None)
        if frame is None:
            return True
        position = offset + HEADER_BYTES
        while position < frame.end:
            size = min(_SECTOR_BYTES - position % _SECTOR_BYTES, frame.end - position)
            part = file.read(size)
            if len(part) < size or not any(part):
                return True
            position += size
    return False


def find_frame(file: BinaryIO, start: int, end: int) -> int | None:
    """Return the first offset in a range that looks like a frame. ``start`` must be a multiple of eight."""
    for offset in range(start, end, _SEARCH_BYTES):
        file.seek(offset)
        chunk = file.read(min(_SEARCH_BYTES, end - offset) + HEADER_BYTES)
        for match in _FRAME_START.finditer(chunk):
            if match.start() % HEADER_BYTES == _MATCH_OFFSET:
                return offset + match.start() - _MATCH_OFFSET
    return None
