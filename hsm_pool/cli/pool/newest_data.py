"""Tells from the status rows which disk has the newest data, if the pool's disks disagree."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from hsm_pool.cli.pool.partition_status import PartitionStatus

_KEEP: Final = (
    "do not replace a partition; stop each machine and copy its data directory\n"
    'then follow "If an older image has voted"\nmhsm help machines'
)


def lines(rows: list[PartitionStatus]) -> Iterator[str]:
    if ahead := [row for row in rows if row.ahead_of_store]:
        yield (
            f"partition {_newest(ahead).index} has applied the newest data: "
            "the store and any backup taken now can lack acknowledged changes"
        )
    elif _is_stopped_by_lost_disk(rows):
        if known := [row for row in rows if row.saved_sequence and not row.store_disk_lost]:
            row = _newest(known)
            yield (
                f"of the intact disks that respond, that of partition {row.index} is the newest "
                f"(transaction {row.saved_sequence})"
            )
        for index in _silent(rows):
            yield f"partition {index} does not respond, and may have the only copy of the newest data"


def next_steps(rows: list[PartitionStatus]) -> str:
    """Return the steps that take the place of all others, which could discard the newest data; or ""."""
    if 0 < sum(row.ahead_of_store for row in rows) < len(rows):
        return _KEEP
    if _is_stopped_by_lost_disk(rows) and sum(row.store_disk_lost for row in rows) == 1:
        return "\n".join(
            f"start the machine of partition {index}, and keep its disk" for index in _silent(rows)
        )
    return ""


def _is_stopped_by_lost_disk(rows: list[PartitionStatus]) -> bool:
    return any(row.store_disk_lost for row in rows) and not any(row.fresh for row in rows)


def _silent(rows: list[PartitionStatus]) -> list[int]:
    """Return the intact partitions on other machines that do not respond."""
    elsewhere = (row for row in rows if not row.is_here)
    return [row.index for row in elsewhere if row.state == "UNREACHABLE" and not row.store_disk_lost]


def _newest(rows: list[PartitionStatus]) -> PartitionStatus:
    return max(rows, key=lambda row: row.saved_sequence or 0)
