"""What is known about one partition."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Literal

from hsm_pool.common.health.fault_cause import FaultCause
from hsm_pool.partition.core.cluster.membership import INCARNATIONS_PER_ADMISSION
from hsm_pool.status.rescues import Rescue

State = Literal[
    "STARTING",
    "PROVISIONED",
    "HEALING",
    "LOCKED",
    "SERVING",
    "DRAINED",
    "QUARANTINED",
    "UNREACHABLE",
    "STOPPED",
]
PROXIED = "PROXIED"
"""The ``cause`` of a partition that does not respond through an HTTP proxy."""
FIRMWARE_CAUSES = frozenset({FaultCause.FAULTY_FIRMWARE, FaultCause.UNREADABLE_RECORD})


@dataclass(slots=True)
class PartitionStatus:
    """One row of ``mhsm status``. The fields are those of its JSON, which docs/reference/status.md describes.

    If the partition does not respond, the fields that it would report are None.
    """

    index: int
    process_ids: dict[str, int | None] = field(default_factory=dict)
    failures: dict[str, int] = field(default_factory=dict)
    store_disk_lost: bool = False
    node_agent_hardening: list[str] | None = None
    state: State = "UNREACHABLE"
    reason: str = ""
    cause: str = ""
    fresh: bool = False
    lease_remaining_ms: int | None = None
    applied_sequence: int | None = None
    saved_sequence: int | None = None
    head: str | None = None
    incarnation: int | None = None
    sealing: str | None = None
    secret_memory: str | None = None
    store_version: str | None = None
    key_count: int | None = None
    unreadable_versions: int | None = None
    recovery_path: str | None = None
    required: int | None = None
    accepted_shares: int | None = None
    audit_records: int | None = None
    audit_cosignatures: int | None = None
    audit_lost_records: int | None = None
    audit_failure: str | None = None
    store_full: bool | None = None
    strict_rules: list[str] | None = None
    testing: bool | None = None
    clock_offset_seconds: int | None = None
    active_faults: int | None = None
    hardening: list[str] | None = None
    ceremony_child_hardening: list[str] | None = None
    half_replaced: bool = False
    ahead_of_store: bool = False
    clock_skew_seconds: float | None = None
    clock_unconfirmed: bool | None = None
    clock_disputed: bool | None = None
    store_alarm: bool | None = None
    audit_unwritable: bool | None = None
    isolated: bool | None = None
    purge_protection: bool | None = None
    rescue: Rescue | None = None
    release: str | None = None

    @property
    def is_here(self) -> bool:
        return self.node_agent_hardening is not None

    @property
    def starts(self) -> int | None:
        """How often the partition has started since it was created or replaced."""
        if self.incarnation is None or self.incarnation < INCARNATIONS_PER_ADMISSION:
            return self.incarnation
        return self.incarnation % INCARNATIONS_PER_ADMISSION + 1  # a replacement begins at a multiple

    @property
    def responds(self) -> bool:
        return self.state not in {"UNREACHABLE", "STOPPED"}

    @property
    def can_serve(self) -> bool:
        return self.state == "SERVING" and self.fresh

    @property
    def knows_rescues(self) -> bool:
        """A partition of 2.0, which reports no release, keeps an announcement without seeing it."""
        return self.release != ""

    @property
    def has_bad_data(self) -> bool:
        """Whether it is quarantined for a reason that other firmware cannot remove."""
        return self.state == "QUARANTINED" and self.cause not in FIRMWARE_CAUSES


def serving_indexes(rows: Sequence[PartitionStatus]) -> list[int]:
    """Return the indexes of the partitions that are serving and have a lease."""
    return [row.index for row in rows if row.can_serve]


def announced_rescue(rows: Sequence[PartitionStatus]) -> Rescue | None:
    """Return the rescue of the partition that has the newest state, among those that know of rescues."""
    responding = [row for row in rows if row.responds and row.knows_rescues]
    if not responding:
        return None
    return max(responding, key=lambda row: (row.fresh, row.applied_sequence or 0, bool(row.rescue))).rescue


def ready_for_queries(rows: Sequence[PartitionStatus]) -> list[int]:
    """Return the indexes of the partitions that respond, except serving ones without a lease.

    Those cannot check the caller's role, so the client would retry each query for several seconds.
    """
    others = [row.index for row in rows if row.responds and row.state != "SERVING"]
    return sorted(serving_indexes(rows) + others)
