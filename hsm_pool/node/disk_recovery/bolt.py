"""Reads the buckets of a bbolt file, which is the format of etcd's database and of its snapshots."""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from typing import BinaryIO, Final

_MAGIC: Final = 0xED0CDAED
_VERSION: Final = 2
_PAGE: Final = struct.Struct("<QHHI")
"""ID, flags, number of elements, number of overflow pages."""
_META: Final = struct.Struct("<III4xQ24xQQ")
"""Magic, version, page size, root page, transaction ID, checksum."""
_BRANCH: Final = struct.Struct("<8xQ")
"""The child's page."""
_LEAF: Final = struct.Struct("<4xIII")
"""The key's offset from the element, the key's size, the value's size."""
_BUCKET: Final = struct.Struct("<Q8x")
"""The root page, or 0 if that page follows inline."""
_BRANCH_FLAG: Final = 1
_LEAF_FLAG: Final = 2
_META_OFFSETS: Final = (0, 4096, 16_384, 65_536)
"""The first two pages, for each page size that Linux uses."""


class UnknownFormat(ValueError):
    """The file is of another kind, or has lost its first pages."""


class Database:
    """The last committed transaction of a file. Damage raises ValueError or struct.error."""

    def __init__(self, file: BinaryIO) -> None:
        self._descriptor = file.fileno()
        self._size = os.fstat(self._descriptor).st_size
        metas = list(filter(None, map(self._meta, _META_OFFSETS)))
        if not metas:
            raise UnknownFormat
        _, self._page_size, root = max(metas)
        self._buckets = dict(self._tree(root))

    def items(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield a top-level bucket's keys and values in key order. A missing bucket is empty."""
        if bucket not in self._buckets:
            return
        value = self._buckets[bucket]
        (root,) = _BUCKET.unpack_from(value)
        if root:
            yield from self._tree(root)
        else:
            yield from _leaf_items(value[_BUCKET.size :])

    def _meta(self, offset: int) -> tuple[int, int, int] | None:
        """Return the transaction ID, page size and root page, or None if the page is invalid."""
        content = os.pread(self._descriptor, _META.size, offset + _PAGE.size).ljust(_META.size, b"\0")
        magic, version, page_size, root, transaction, checksum = _META.unpack(content)
        if (magic, version, checksum) != (_MAGIC, _VERSION, _fnv1a(content[:-8])):
            return None
        return transaction, page_size, root

    def _tree(self, root: int) -> Iterator[tuple[bytes, bytes]]:
        remaining = [root]
        visited = set()
        while remaining:
            number = remaining.pop()
            if number in visited:
                raise ValueError(f"page {number} is referenced twice")
            visited.add(number)
            offset = number * self._page_size
            stated, flags, count, overflow = _PAGE.unpack(self._read(offset, _PAGE.size))
            if stated != number or flags not in (_BRANCH_FLAG, _LEAF_FLAG):
                raise ValueError(f"page {number} has an invalid header")
            page = self._read(offset, (1 + overflow) * self._page_size)
            if flags == _LEAF_FLAG:
                yield from _leaf_items(page)
                continue
            for position in reversed(range(count)):
                remaining += _BRANCH.unpack_from(page, _PAGE.size + position * _BRANCH.size)

    def _read(self, offset: int, size: int) -> bytes:
        if offset + size > self._size:
            raise ValueError("it is truncated")
        return os.pread(self._descriptor, size, offset)


def _leaf_items(page: bytes) -> Iterator[tuple[bytes, bytes]]:
    _, _, count, _ = _PAGE.unpack_from(page)
    for position in range(count):
        element = _PAGE.size + position * _LEAF.size
        offset, key_size, value_size = _LEAF.unpack_from(page, element)
        key = element + offset
        value = key + key_size
        yield page[key:value], page[value : value + value_size]


def _fnv1a(data: bytes) -> int:
    checksum = 0xCBF29CE484222325
    for byte in data:
        checksum = (checksum ^ byte) * 0x100000001B3 % 2**64
    return checksum
