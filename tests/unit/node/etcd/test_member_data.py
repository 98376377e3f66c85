"""The version check reads only the end of a long log, and misses no entry after the snapshot."""

from __future__ import annotations

import random

import pytest

from hsm_pool.node.etcd import member_data
from tests.support import member_logs

ENTRIES = 3000


def varint(number: int) -> bytes:
    if number < 0x80:
        return bytes([number])
    return bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def message(*fields: int | bytes) -> bytes:
    """Encode protobuf fields with consecutive numbers."""
    encoded = b""
    for number, value in enumerate(fields, 1):
        if isinstance(value, int):
            encoded += varint(number << 3) + varint(value)
        else:
            encoded += varint(number << 3 | 2) + varint(len(value)) + value
    return encoded


@pytest.mark.parametrize("snapshot", [0, 1, ENTRIES // 2, ENTRIES - 1, ENTRIES])
@pytest.mark.parametrize("unused_bytes", [0, 2**21])
@pytest.mark.parametrize("omitted", [b"", message(0)], ids=["etcd-3.4", "etcd-3.7"])
def test_only_the_tail_is_read_and_it_is_complete(tmp_path, seed, snapshot, unused_bytes, omitted):
    rng = random.Random(seed)
    records = []
    for index in range(1, ENTRIES + 1):
        request = message(index, b"PUT", b"/0/version", rng.randbytes(rng.randrange(500, 950)))
        records.append(message(2, rng.getrandbits(32), message(0, 7, index, request).removeprefix(omitted)))
    member_logs.create(tmp_path)
    member_logs.append(tmp_path, *records)
    segment = member_logs.segment_of(tmp_path)
    segment.write_bytes(segment.read_bytes() + bytes(unused_bytes))

    found = [entry.index for entry in member_data.cluster_entries(tmp_path, snapshot)]
    assert found == list(range(snapshot + 1, ENTRIES + 1))
    assert len(list(member_data._matching_records(segment, snapshot))) < len(found) + 1000
