"""Describes a pool in which no partition can serve, and the way back, for ``mhsm up`` and ``mhsm status``."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from hsm_pool.cli.pool import newest_data
from hsm_pool.status.process_failures import RECOVER
from hsm_pool.common.fault_cause import FaultCause
from hsm_pool.partition.firmware import canary

if TYPE_CHECKING:
    from hsm_pool.status.partitions import PartitionStatus

REASON: Final = "NO_PARTITION_CAN_SERVE"
"""The ``error.reason`` of ``mhsm up --json``."""
LAST_RESORT: Final = f"if the pool does not return to service, {RECOVER}"
_EXPECTED_STATES: Final = frozenset({"PROVISIONED", "LOCKED", "STOPPED"})
"""The pool waits for its officers, or is a region that was stopped on purpose."""


@dataclass(frozen=True, slots=True)
class Outage:
    message: str
    permanent: bool
    """Whether only a recovery in a new pool helps."""
    latest_patch: str

    @property
    def next_steps(self) -> str:
        if self.permanent:
            return f"keep the pool's data directory, and {RECOVER}"
        return LAST_RESORT


def find(rows: list[PartitionStatus], directory: Path) -> Outage | None:
    """Return the outage that the partitions' status rows show, if any."""
    states = {row.state for row in rows}
    if any(row.can_serve for row in rows):
        return None
    if "SERVING" not in states and states & _EXPECTED_STATES:
        return None
    message = "no partition can serve"
    permanent = 2 * sum(row.store_disk_lost for row in rows) > len(rows)
    if newest_data.disks_to_accept(rows):
        permanent = False
    if states == {"QUARANTINED"} and all(row.has_bad_data for row in rows):
        message += ": all are quarantined, which neither a restart nor a replacement repairs"
        permanent = True
    patch = latest_patch(directory)
    return Outage(with_patch(message, patch), permanent, patch)


def unreadable_record_steps(rows: list[PartitionStatus], directory: Path) -> list[str]:
    """Return the remedy for the partitions that an unreadable record has stopped, if there are any."""
    if not any(row.cause == FaultCause.UNREADABLE_RECORD for row in rows):
        return []
    return [_decoder_remedy(rows, _active_versions(directory))]


def unreadable_version_steps(rows: list[PartitionStatus], directory: Path) -> list[str]:
    """Return the remedies for unreadable versions, with other firmware first if the partitions disagree."""
    if not any(row.unreadable_versions for row in rows):
        return []
    steps = ["mhsm backup create --output DIRECTORY", "mhsm help backup"]
    versions = _active_versions(directory)
    serving = [row for row in rows if row.state == "SERVING"]
    counts = {row.unreadable_versions for row in serving}
    serving_versions = {versions[row.index] for row in serving if row.index in versions}
    if len(counts) < 2 or len(serving_versions) < 2:
        return steps
    return [_decoder_remedy(rows, versions), *steps]


def _decoder_remedy(rows: list[PartitionStatus], versions: dict[int, int]) -> str:
    serving = [row.index for row in rows if row.state == "SERVING"]
    allows_rollback = any(canary.can_roll_back(index, versions, serving) for index in versions)
    remedy = canary.remedy("UNREADABLE", allows_rollback=allows_rollback)
    return f"the firmware may be unable to read valid data: {remedy.clause}"


def _active_versions(directory: Path) -> dict[int, int]:
    if not _was_patched(directory):
        return {}
    from hsm_pool.node.provisioning import pool_firmware

    return pool_firmware.active_versions(directory)


def with_patch(message: str, patch: str) -> str:
    if patch:
        return f"{message}; a faulty patch may be the cause: {patch}"
    return message


def latest_patch(directory: Path) -> str:
    if not _was_patched(directory):
        return ""
    from hsm_pool.node.provisioning import pool_firmware  # slow, and most pools are never patched

    return pool_firmware.latest_patch(directory)


def firmware_problems(directory: Path) -> list[str]:
    """Describe the faults that a partition cannot report, because its image does not start."""
    if not _was_patched(directory):
        return []
    from hsm_pool.node.provisioning import pool_firmware

    return pool_firmware.problems(directory)


def _was_patched(directory: Path) -> bool:
    return any(directory.glob("nodes/*/firmware/active.json"))
