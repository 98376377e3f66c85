"""Writes small files in bbolt's format, independently of the product's reader."""

from __future__ import annotations

import struct

_BRANCH = 1
_LEAF = 2
_META = 4


def leaf(number, items):
    elements = b""
    content = b""
    for position, (key, value) in enumerate(items):
        distance = 16 * (len(items) - position) + len(content)
        elements += struct.pack("<4I", 0, distance, len(key), len(value))
        content += key + value
    return struct.pack("<QHHI", number, _LEAF, len(items), 0) + elements + content


def meta(number, page_bytes, root, transaction):
    content = struct.pack("<4I5Q", 0xED0CDAED, 2, page_bytes, 0, root, 0, 0, 0, transaction)
    checksum = 0xCBF29CE484222325
    for byte in content:
        checksum = (checksum ^ byte) * 0x100000001B3 % 2**64
    return struct.pack("<QHHI", number, _META, 0, 0) + content + struct.pack("<Q", checksum)


def database(revisions, applied_index, page_bytes=1024):
    """Return a file whose second meta page has the commit with this content. The first has an empty one."""
    inline = bytes(16) + leaf(0, [(b"consistent_index", applied_index.to_bytes(8))])
    pages = [
        meta(0, page_bytes, 2, 1),
        meta(1, page_bytes, 3, 2),
        leaf(2, []),
        leaf(3, [(b"key", struct.pack("<QQ", 4, 0)), (b"meta", inline)]),
        struct.pack("<QHHI", 4, _BRANCH, 2, 0) + struct.pack("<8xQ8xQ", 5, 6),
        leaf(5, revisions[:1]),
        leaf(6, revisions[1:]),
    ]
    return b"".join(page.ljust(page_bytes, b"\0") for page in pages)
