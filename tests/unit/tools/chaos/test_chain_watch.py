"""The chain checker detects partitions that diverged or rolled back (G1, G6)."""

from __future__ import annotations

from hsm_pool.tools.chaos.checkers.chain import ChainWatch, differing_heads
from mhsm.pool.v1 import pool_pb2


def status(
    index: int, sequence: int, digest: str, incarnation: int = 1
) -> pool_pb2.GetPartitionStatusResponse:
    return pool_pb2.GetPartitionStatusResponse(
        partition_index=index, applied_sequence=sequence, head_digest_prefix=digest, incarnation=incarnation
    )


def test_a_lagging_or_restarted_partition_is_not_reported() -> None:
    watch = ChainWatch()
    statuses = [status(0, 5, "a"), status(1, 4, "b"), status(1, 5, "a"), status(0, 4, "b", incarnation=2)]
    assert [watch.look(reported) for reported in statuses] == [[]] * 4
    assert not differing_heads([status(index, 5, "a") for index in range(3)])


def test_g6_different_digests_at_one_sequence_are_reported() -> None:
    watch = ChainWatch()
    assert watch.look(status(0, 5, "a")) == []
    assert "partition 1 has b at sequence 5" in watch.look(status(1, 5, "b"))[0]
    assert differing_heads([status(0, 5, "a"), status(1, 5, "b"), status(2, 5, "a")])
    assert differing_heads([status(0, 5, "a"), None, status(2, 5, "a")])


def test_g1_a_decreasing_sequence_is_reported() -> None:
    watch = ChainWatch()
    watch.look(status(0, 5, "a"))
    assert "went back from 5 to 4" in watch.look(status(0, 4, "b"))[0]
