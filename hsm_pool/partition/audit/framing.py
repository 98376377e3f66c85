"""Splits a record file into records, so that a lost or inserted newline changes no other record's index.

Verification does not use this module. It hashes the lines exactly as they are stored.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final

from hsm_pool import limits
from hsm_pool.partition.audit import files

_START: Final = re.compile(rb'\{"ca(?:llerIpAddress|tegory)":')
"""Fields are sorted by name, so this starts each record. In a string, its quotes would be escaped."""
_RECORD_BYTES_MIN: Final = 64
"""Less than any record or header has. Fewer stray bytes before a record count as a part of it."""


def read_records(path: Path, offset: int = 0) -> Iterator[tuple[int, bytes]]:
    """Yield each record's position in the file and its content, which may be damaged.

    ``offset`` is a position from an earlier call, or 0 for the first record. An unfinished write is skipped.

    Raises:
        Unreadable: A line is longer than a whole file should be.
    """
    with path.open("rb") as stream:
        stream.seek(offset)
        records = _join(_split(stream))
        if not offset:
            next(records, None)  # the header
        yield from records


def starts_record(path: Path, offset: int) -> bool:
    with path.open("rb") as stream:
        stream.seek(offset)
        return _START.match(stream.readline(limits.AUDIT_LINE_BYTES_MAX)) is not None


def _split(stream: BinaryIO) -> Iterator[tuple[int, bytes]]:
    """Yield the lines, each divided wherever another record starts within it."""
    offset = stream.tell()
    while line := stream.readline(limits.AUDIT_FILE_BYTES):
        if len(line) == limits.AUDIT_FILE_BYTES:
            raise files.Unreadable(f"{Path(stream.name).name} contains a line of more than {len(line)} bytes")
        start = 0
        while following := _START.search(line, start + _RECORD_BYTES_MIN):
            yield offset + start, line[start : following.start()]
            start = following.start()
        if not line.endswith(b"\n"):
            if _is_json(line[start:-1]):  # the write was finished, and its newline was overwritten
                yield offset + start, line[start:-1]
            return
        yield offset + start, line[start:-1]
        offset += len(line)


def _join(pieces: Iterator[tuple[int, bytes]]) -> Iterator[tuple[int, bytes]]:
    """Rejoin the parts of a record that contains a newline, and skip empty lines between records."""
    start = 0
    record = b""
    for offset, piece in pieces:
        if not piece:
            continue
        if not _START.match(piece) and 0 < len(record) < limits.AUDIT_LINE_BYTES_MAX and not _is_json(record):
            record = record.ljust(offset - start, b"\n") + piece
            continue
        if record:
            yield start, record
        start = offset
        record = piece
    if record:
        yield start, record


def _is_json(data: bytes) -> bool:
    try:
        files.parse_json(data)
    except ValueError:
        return False
    return True
