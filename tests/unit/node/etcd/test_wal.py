"""Damage to one record of a log costs nothing if the database has that entry, and is reported otherwise."""

from __future__ import annotations

import itertools

import pytest

from hsm_pool.node.etcd import wal
from mhsm.etcd.v3 import wal_pb2
from tests.support import lost_disks, member_logs

ENTRIES = 6
REQUESTS = [
    wal_pb2.InternalRaftRequest(txn={"compare": [{"key": b"key-%d" % index}]})
    for index in range(1, ENTRIES + 1)
]


@pytest.mark.parametrize(("after", "commit"), list(itertools.product((0, 3, ENTRIES), (0, ENTRIES))))
def test_a_flipped_bit_never_changes_an_entry_or_hides_one_silently(tmp_path, seed, after, commit):
    segment = member_logs.segment_of(lost_disks.write_log(tmp_path, REQUESTS, commit=commit))
    content = segment.read_bytes()
    expected = wal.read(tmp_path, after).entries
    assert [entry.index for entry in expected] == list(range(after + 1, ENTRIES + 1))
    offsets = member_logs.record_offsets(content)
    for position in range(offsets[ENTRIES]):
        changed = bytearray(content)
        changed[position] ^= 1 << (position + seed) % 8
        segment.write_bytes(changed)
        is_applied = position < offsets[after]
        try:
            log = wal.read(tmp_path, after)
        except ValueError:
            assert commit, position
            assert not is_applied, position
            continue
        assert log.entries == expected[: len(log.entries)], position
        if log.entries != expected:
            assert log.damaged_end, position
            assert not (commit or is_applied), position
