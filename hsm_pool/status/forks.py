"""Finds the partitions whose history is not the pool's. Does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from hsm_pool.common.health.fault_cause import FaultCause
from hsm_pool.status.rows import PartitionStatus


def forked_partitions(
    rows: Sequence[PartitionStatus], foreign: Collection[int], in_use: Collection[int]
) -> list[int]:
    """Return the partitions that may have acknowledged writes which the others lack, and the reverse.

    ``foreign`` has the nodes whose etcd member does not belong to the pool's cluster. ``in_use`` has those of
    them whose partition uses that member nevertheless.
    """

    def is_forked(row: PartitionStatus) -> bool:
        others = [each for each in rows if each is not row]
        if row.cause == FaultCause.STORE_ROLLED_BACK:  # it has applied what the pool's cluster lacks
            has_other_member = row.store_disk_lost or row.index in foreign
            return has_other_member and any(each.can_serve for each in others)
        if row.cause == FaultCause.STORE_FORKED:
            return not row.ahead_of_store  # otherwise it is known that the others were rolled back
        digests = {each.head for each in others if each.applied_sequence == row.applied_sequence}
        if not row.applied_sequence or row.head in digests:
            return False
        return bool(digests) or (row.index in in_use and row.can_serve)

    return [row.index for row in rows if is_forked(row)]
