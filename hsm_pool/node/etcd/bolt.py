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
_PAGE_SIZES: Final = tuple(1024 << shift for shift in range(15))
"""The sizes that bbolt tries when it looks for the second meta page."""


class UnknownFormat(ValueError):
    """The file is of another kind, or has lost its first pages."""


class Database:
    """The last committed transaction of a file. Damage raises ValueError, if it is noticed at all."""

    def __init__(self, file: BinaryIO) -> None:
        self._descriptor = file.fileno()
        self._size = os.fstat(self._descriptor).st_size
        metas = list(filter(None, map(self._meta, (0, *_PAGE_SIZES))))
        if not metas:
            raise UnknownFormat
        _, self._page_size, root = max(metas)
        self._buckets = dict(self._tree(root))

    def items(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield a top-level bucket's keys and values in key order. A missing bucket is empty."""
        if bucket not in self._buckets:
            return
        value = self._buckets[bucket]
        (root,) = _unpack(_BUCKET, value, 0)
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
        if page_size not in _PAGE_SIZES or offset not in (0, page_size):
            return None
        return transaction, page_size, root

    def _tree(self, root: int) -> Iterator[tuple[bytes, bytes]]:
        remaining = [root]
        visited: set[int] = set()
        while remaining:
            number = remaining.pop()
            offset = number * self._page_size
            stated, flags, count, overflow = _PAGE.unpack(self._read(offset, _PAGE.size))
            if stated != number or flags not in (_BRANCH_FLAG, _LEAF_FLAG):
                raise ValueError(f"page {number} has an invalid header")
            page = self._read(offset, (1 + overflow) * self._page_size)
            numbers = range(number, number + 1 + overflow)
            if not visited.isdisjoint(numbers):
                raise ValueError(f"page {number} is referenced twice")
            visited.update(numbers)
            if flags == _LEAF_FLAG:
                yield from _leaf_items(page)
                continue
            for position in reversed(range(count)):
                remaining += _unpack(_BRANCH, page, _PAGE.size + position * _BRANCH.size)

    def _read(self, offset: int, size: int) -> bytes:
        if offset + size > self._size:
            raise ValueError("it is truncated")
        return os.pread(self._descriptor, size, offset)


def _leaf_items(page: bytes) -> Iterator[tuple[bytes, bytes]]:
    _, _, count, _ = _unpack(_PAGE, page, 0)
    end = _PAGE.size + count * _LEAF.size
    for position in range(count):
        element = _PAGE.size + position * _LEAF.size
        offset, key_size, value_size = _unpack(_LEAF, page, element)
        key = element + offset
        value = key + key_size
        # The keys and values follow the elements without a gap, so this also detects a wrong count.
        if key != end or value + value_size > len(page):
            raise ValueError("a page's elements do not match its content")
        end = value + value_size
        yield page[key:value], page[value:end]


def _unpack(layout: struct.Struct, content: bytes, offset: int) -> tuple[int, ...]:
    if offset + layout.size > len(content):
        raise ValueError("an element is outside its page")
    return layout.unpack_from(content, offset)


def _fnv1a(data: bytes) -> int:
    checksum = 0xCBF29CE484222325
    for byte in data:
        checksum = (checksum ^ byte) * 0x100000001B3 % 2**64
    return checksum
