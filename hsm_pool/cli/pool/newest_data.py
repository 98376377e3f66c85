"""Tells from the status rows which disk has the newest data, if the pool's disks disagree."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from hsm_pool.status.partitions import PartitionStatus

_MAJORITY: Final = 2
_KEEP_COPIES: Final = "fewer than two disks are up to date; keep a copy of each machine's data directory"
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
    ahead = [row for row in rows if row.ahead_of_store]
    if _is_one_machine(rows):
        return _give_up_later_changes(ahead, rows)
    start = "\n".join(f"start the machine of partition {index}, and keep its disk" for index in _silent(rows))
    if outdated := disks_to_accept(rows):
        return start or "\n".join([_KEEP_COPIES, *map(_accept_loss, outdated), "mhsm help machines"])
    if 0 < len(ahead) < len(rows):
        return _KEEP
    if _is_stopped_by_lost_disk(rows) and sum(row.store_disk_lost for row in rows) == 1:
        return start
    return ""


def disks_to_accept(rows: list[PartitionStatus]) -> list[int]:
    """If three machines lack an intact majority, return the newest outdated disks that would complete one."""
    missing = _MAJORITY - sum(not row.store_disk_lost for row in rows)
    outdated = [row for row in rows if row.store_disk_lost and row.saved_sequence]
    if _is_one_machine(rows) or not _is_stopped_by_lost_disk(rows) or not 0 < missing <= len(outdated):
        return []
    outdated.sort(key=lambda row: row.saved_sequence or 0, reverse=True)
    return [row.index for row in outdated[:missing]]


def _accept_loss(index: int) -> str:
    return (
        f"on machine {index}, run mhsm down, and let its older disk vote again; "
        "changes that no voting disk has are then lost:\n"
        f"mhsm up --accept-loss nodes/{index}/store --data-dir DIRECTORY_OF_MACHINE_{index}"
    )


def _give_up_later_changes(ahead: list[PartitionStatus], rows: list[PartitionStatus]) -> str:
    """In a copy of a running pool, the files that were copied last can be ahead of the store."""
    if len(ahead) != 1 or sum(row.can_serve for row in rows) < _MAJORITY:
        return ""
    index = ahead[0].index
    return (
        "this is expected in a copy of a running pool; otherwise keep the data directory as evidence\n"
        f"to accept the loss of the changes that only partition {index} has seen:\n"
        f"mhsm-fabric replace {index}"
    )


def _is_one_machine(rows: list[PartitionStatus]) -> bool:
    return all(row.is_here for row in rows)


def _is_stopped_by_lost_disk(rows: list[PartitionStatus]) -> bool:
    return any(row.store_disk_lost for row in rows) and not any(row.fresh for row in rows)


def _silent(rows: list[PartitionStatus]) -> list[int]:
    """Return the intact partitions on other machines that do not respond."""
    elsewhere = (row for row in rows if not row.is_here)
    return [row.index for row in elsewhere if row.state == "UNREACHABLE" and not row.store_disk_lost]


def _newest(rows: list[PartitionStatus]) -> PartitionStatus:
    return max(rows, key=lambda row: row.saved_sequence or 0)
