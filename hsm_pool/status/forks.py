"""Finds the partitions whose history is not the pool's. Does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from hsm_pool.common.health.fault_cause import FaultCause
from hsm_pool.status.rows import PartitionStatus


def forked_partitions(rows: Sequence[PartitionStatus], foreign_members: Collection[int]) -> list[int]:
    """Return the partitions that may have acknowledged writes which the others lack, and the reverse.

    ``foreign_members`` has the nodes whose etcd member runs in another cluster.
    """
    return [
        row.index
        for row in rows
        if _is_forked(row, [each for each in rows if each is not row], row.index in foreign_members)
    ]


def _is_forked(row: PartitionStatus, others: Sequence[PartitionStatus], has_foreign_member: bool) -> bool:
    others_serve = any(each.can_serve for each in others)
    if row.cause == FaultCause.STORE_ROLLED_BACK:  # it has applied transactions that the pool's cluster lacks
        return others_serve and (row.store_disk_lost or has_foreign_member)
    if row.cause == FaultCause.STORE_FORKED:
        return not row.ahead_of_store  # otherwise it is known that the others were rolled back
    digests = {each.head for each in others if each.applied_sequence == row.applied_sequence}
    if not row.applied_sequence or row.head in digests:
        return False
    # Firmware of 1.9 or earlier serves through a foreign member, and the sequences then differ too.
    return bool(digests) or (has_foreign_member and row.can_serve and others_serve)
