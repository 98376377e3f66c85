"""Tests of whether a file is complete. They run before every start, so they use no slow library.

They detect what a crash, a full disk or an interrupted copy leaves. A file's reader validates its content.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final

from hsm_pool.common.files import json_files
from hsm_pool.data_directory import node_settings

Check = Callable[[BinaryIO], bool]

_BYTES_MAX: Final = 64 * 1024 * 1024
_SQLITE_HEADER: Final = struct.Struct(">16sH10xI")
"""The magic string, the page size and the number of pages."""


def _size(file: BinaryIO) -> int:
    return os.fstat(file.fileno()).st_size


def _read(file: BinaryIO) -> bytes:
    return file.read(min(_size(file), _BYTES_MAX))


def at_least(size_bytes: int) -> Check:
    return lambda file: _size(file) >= size_bytes and any(_read(file))


def number(file: BinaryIO) -> bool:
    return _read(file).strip().isdigit()


def pem(file: BinaryIO) -> bool:
    content = _read(file)
    blocks = content.count(b"-----BEGIN ")
    # The first and the last line of a block each have two runs of dashes.
    return blocks > 0 and content.count(b"-----") >= 4 * blocks


def der(file: BinaryIO) -> bool:
    """Check the length of a DER value of more than 127 bytes."""
    start = file.read(2)
    if len(start) < 2:
        return False
    length = int.from_bytes(file.read(start[1] & 0x7F))
    return _size(file) == file.tell() + length


def json_object(file: BinaryIO) -> bool:
    try:
        return isinstance(json_files.read(Path(file.name), _BYTES_MAX), dict)
    except json_files.DamagedFile:
        return False


def settings_of_node(file: BinaryIO) -> bool:
    """Validate the content too, because users edit these files."""
    return not node_settings.error_in(Path(file.name))


def json_header(file: BinaryIO) -> bool:
    try:
        return isinstance(json_files.parse(file.readline(_BYTES_MAX)), dict)
    except ValueError:
        return False


def database(file: BinaryIO) -> bool:
    header = file.read(_SQLITE_HEADER.size)
    if len(header) < _SQLITE_HEADER.size:
        return False
    magic, page_bytes, pages = _SQLITE_HEADER.unpack(header)
    if magic != b"SQLite format 3\0":
        return False
    # During a commit, or after an interrupted one, the header can count pages that are not written yet.
    for journal in ("journal", "wal"):
        with suppress(FileNotFoundError):
            if os.lstat(f"{file.name}-{journal}").st_size:
                return True
    return bool(_size(file) >= page_bytes * pages)
