"""Only an interrupted write counts as a torn record. Any other invalid record is damage."""

from __future__ import annotations

import struct

import pytest

from hsm_pool.node.etcd.wal_frames import is_torn

WHOLE = struct.pack("<Q", 2000) + b"x" * 2000


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (WHOLE, False),
        (WHOLE[:600] + bytes(512) + WHOLE[1112:], False),
        (WHOLE[:512] + bytes(512) + WHOLE[1024:], True),
        (WHOLE[:-1], True),
        (WHOLE[:4], True),
    ],
    ids=["whole", "zeros across two sectors", "a sector of zeros", "truncated record", "truncated header"],
)
def test_a_record_is_torn_if_one_of_its_sectors_was_not_written(tmp_path, content, expected):
    segment = tmp_path / "segment.wal"
    segment.write_bytes(content)
    assert is_torn(segment, 0) is expected
