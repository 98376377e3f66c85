"""Checks the rest of the pool from this partition. Checks run only on demand, so an idle pool runs none."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Generic, TypeVar

from hsm_pool.common.health.member_health import MemberHealth
from hsm_pool.common.health.node_condition import NodeCondition, Obstacle
from hsm_pool.common.network import probes
from hsm_pool.common.network.topology import Link, by_node, links_to_other_machines
from hsm_pool.common.process.threads import WorkerPool
from hsm_pool.common.settings import PartitionSettings
from hsm_pool.partition.deadline import boot_time
from hsm_pool.partition.runtime.node_conditions import NodeConditions
from hsm_pool.partition.store.etcd_client import EtcdClient

T = TypeVar("T")
_MEMBERS_CACHE_SECONDS: Final = 0.5
_LINKS_CACHE_SECONDS: Final = 2.0
"""Longer, because etcd logs a warning for each probe."""
_CONNECT_SECONDS: Final = 1.2
"""Long enough for TCP to resend one lost packet."""


@dataclass(frozen=True, slots=True)
class HealthReport:
    """See mhsm.pool.v1.HealthReport."""

    store_members: dict[str, MemberHealth]
    """By endpoint, in the order of the nodes."""
    failed_links: dict[Link, probes.ConnectionFault]
    controller_silent_seconds: int
    node_agent_paused: bool
    supervisor_paused: bool
    healing: int
    node_conditions: list[NodeCondition]
    repair_obstacles: dict[int, Obstacle]
    stranded_members: list[int]
    goal_halted: bool
    audit_log_lost: bool


class _Cached(Generic[T]):
    """Limits how often a check runs, because its callers need no role. Concurrent callers share one run."""

    def __init__(self, check: Callable[[], T], seconds: float) -> None:
        self._check = check
        self._seconds = seconds
        self._lock = threading.Lock()
        self._result: T | None = None
        self._expires_at = 0.0

    def get(self) -> T:
        with self._lock:
            if self._result is None or boot_time() >= self._expires_at:
                self._result = self._check()
                self._expires_at = boot_time() + self._seconds
            return self._result


class HealthChecks:
    """Thread-safe. The checks need no keys, and do not wake a sleeping pool."""

    def __init__(self, settings: PartitionSettings, store: EtcdClient, conditions: NodeConditions) -> None:
        self._conditions = conditions
        self._settings = settings
        self._store = store
        self._members = _Cached(self._check_members, _MEMBERS_CACHE_SECONDS)
        self._failed_links = _Cached(self._check_links, _LINKS_CACHE_SECONDS)

    def report(self, *, audit_log_lost: bool) -> HealthReport:
        # Both checks wait for a machine that is off.
        with WorkerPool(1, "peer-call", reserved=0) as executor:
            failed_links = executor.submit(self._failed_links.get)
            members = zip(
                by_node(self._settings, self._settings.store.endpoints), self.store_members(), strict=True
            )
        agent_paused, supervisor = _inspect_process(os.getppid())
        supervisor_paused, _ = _inspect_process(supervisor)
        return HealthReport(
            store_members=dict(members),
            failed_links=failed_links.result(),
            controller_silent_seconds=self._conditions.controller_silent_seconds(),
            node_agent_paused=agent_paused,
            supervisor_paused=supervisor_paused,
            healing=self._conditions.auto_heal_state(),
            node_conditions=[self._conditions.of(index) for index in range(self._settings.partition_count)],
            repair_obstacles=self._conditions.obstacles(),
            stranded_members=self._conditions.stranded_members(),
            goal_halted=self._conditions.is_goal_halted(),
            audit_log_lost=audit_log_lost,
        )

    def store_members(self) -> tuple[MemberHealth, ...]:
        """Return the health of each node's etcd member, or of each endpoint of an external cluster.

        This takes about a second if a member is unhealthy.
        """
        return self._members.get()

    def _check_members(self) -> tuple[MemberHealth, ...]:
        return by_node(self._settings, self._store.member_health())

    def _check_links(self) -> dict[Link, probes.ConnectionFault]:
        links = links_to_other_machines(self._settings)
        faults = probes.find_faults([link.endpoint for link in links], _CONNECT_SECONDS)
        return {link: faults[link.endpoint] for link in links if link.endpoint in faults}


def _inspect_process(process_id: int) -> tuple[bool, int]:
    """Return whether a process is paused, and its parent's ID; (False, 0) if /proc does not show it."""
    try:
        state, parent, *_ = Path(f"/proc/{process_id}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return False, 0
    return state == b"T", int(parent)
