"""The input of a diagnosis."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date
from pathlib import Path
from typing import NamedTuple

from hsm_pool.client import region_pair
from hsm_pool.common.held_faults import Hold
from hsm_pool.node.files import table
from hsm_pool.node.files.damage import Damage
from hsm_pool.status.findings import Effect
from hsm_pool.status.firmware import Firmware
from hsm_pool.status.redundancy import Redundancy
from hsm_pool.status.rows import PartitionStatus, serving_indexes
from mhsm.backup.v1.backup_pb2 import Restore
from mhsm.security_domain.v1.security_domain_pb2 import Ceremony


class PausedProcess(NamedTuple):
    name: str
    """A key of a row's ``process_ids``, or "supervisor", "fabric_controller" or "token_issuer"."""
    node: int
    """For a process that all nodes of a machine share, the first of them."""


@dataclass(frozen=True, slots=True)
class Files:
    """What this machine's data directory shows."""

    directory: Path = Path()
    damaged: Sequence[Damage] = ()
    firmware: Firmware = field(default_factory=Firmware)
    ca_expiry: date | None = None
    """Like ``server_expiry``, it is set only if that date is near or past."""
    server_expiry: date | None = None
    recovers_disk: bool = False

    def node_of(self, file: Damage) -> int | None:
        """Return None for a file that the nodes share, or that belongs to a nested pool."""
        return table.node_of(file.name) if file.directory == self.directory else None


@dataclass(frozen=True, slots=True)
class Observations:
    rows: Sequence[PartitionStatus]
    hosts: Sequence[str] = ("127.0.0.1",) * 3
    """The name or address of each node's machine."""
    health: Redundancy = field(default_factory=Redundancy)
    paused: Sequence[PausedProcess] = ()
    """Only those on this machine."""
    cloud_failures: Mapping[str, str] = field(default_factory=dict)
    last_errors: Mapping[tuple[int, str], str] = field(default_factory=dict)
    """What the processes on this machine that keep exiting have logged, by node and key of ``failures``."""
    controller_runs: bool = False
    """Whether it runs on this machine, and is not paused."""
    controller_works: bool = False
    """Whether it has recently written its status file. That only selects the remedy for its silence."""
    startup_message: str = ""
    ceremonies: Mapping[int, Ceremony] = field(default_factory=dict)
    officers: Mapping[int, tuple[bytes, ...]] = field(default_factory=dict)
    """The certificates of the officers in force, by the partition that reported them."""
    sees_ceremonies: bool = True
    """False in a machine's directory, whose client may only query the status."""
    restore: Restore | None = None
    maintained_nodes: Collection[int] = ()
    """The nodes of the controller's running restart, patch or replacement, if it is on this machine."""
    attended: bool = False
    regions: region_pair.Status = field(default_factory=region_pair.Status)
    files: Files = field(default_factory=Files)
    holds: Sequence[Hold] = ()
    """Only those on this machine."""

    @property
    def is_one_machine(self) -> bool:
        return len(set(self.hosts)) == 1

    @property
    def serving(self) -> list[int]:
        return serving_indexes(self.rows)

    @property
    def states(self) -> set[str]:
        return {row.state for row in self.rows}

    @property
    def node_effect(self) -> Effect:
        """The effect of a failed node, which depends on the others."""
        return Effect.LESS_REDUNDANCY if self.serving else Effect.ALL_CALLS_FAIL

    @property
    def local_machine(self) -> int | None:
        """The ``machine`` of a step that concerns this data directory."""
        return next((self.machine_of(row.index) for row in self.rows if row.is_here), None)

    def machine_of(self, node: int) -> int | None:
        """Return the ``machine`` of a step that must run beside a node."""
        return None if self.is_one_machine else node
