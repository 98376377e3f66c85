"""Three real etcd members without a pool: the initial corruption check."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.unit.node.etcd.members import COMPARES, DIFFERS, SNAPSHOT_COUNT, Members

pytestmark = pytest.mark.slow


@pytest.fixture
def members(tmp_path: Path) -> Iterator[Members]:
    with contextlib.closing(Members(tmp_path)) as started:
        yield started


def test_members_start_together_without_waiting_and_a_corrupt_one_stays_out(
    members: Members,
) -> None:
    """G1: if it joined, etcd would find the mismatch later and stop all writes in the cluster."""
    members.start(0, 1, 2)
    for number in range(4 * SNAPSHOT_COUNT):
        members.write(f"what it holds, {number}".encode())
    members.kill(1, 2)
    members.start(1, 2)
    members.write(b"what it holds now")
    assert COMPARES not in members.log(1) + members.log(2)

    members.kill(2)
    data = members.data_of(2)
    data.write_bytes(data.read_bytes().replace(b"what", b"that"))
    members.start(2)
    assert members.exit_code(2), "the member with different data must not join"
    assert DIFFERS in members.log(2)
    members.write(b"what it holds without that one")
