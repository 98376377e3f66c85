"""Waits for the parts of a pool that the remaining faults do not keep down."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlsplit

from hsm_pool.client.waiting import attempts
from hsm_pool.common import held_faults
from hsm_pool.common.held_faults import Action, Hold
from hsm_pool.common.network import probes
from hsm_pool.common.settings import listened_on
from hsm_pool.data_directory import node_settings
from hsm_pool.node.process_control.processes import is_running
from hsm_pool.tools.chaos.faults import effects
from hsm_pool.tools.chaos.faults.hold_actions import affected_processes
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.local_pool import PARTITIONS, serves
from mhsm.enclave.v1 import enclave_pb2

_POLL_SECONDS: Final = 0.1
_CONNECT_SECONDS: Final = 1.0
_QUORUM: Final = 2
_RESTARTED_BY: Final = {
    "partition": "node_agent",
    "store_member": "node_agent",
    "node_agent": "supervisor",
    "fabric_controller": "supervisor",
    "token_issuer": "supervisor",
}
_WITH_KEYS: Final = frozenset({enclave_pb2.PARTITION_STATE_SERVING, enclave_pb2.PARTITION_STATE_DRAINED})
_NEED_AN_OPERATOR: Final = frozenset(
    {
        enclave_pb2.PARTITION_STATE_PROVISIONED,
        enclave_pb2.PARTITION_STATE_DRAINED,
        enclave_pb2.PARTITION_STATE_QUARANTINED,
    }
)


@dataclass(frozen=True, slots=True)
class _Processes:
    holds: Sequence[Hold]
    process_id: Callable[[int, str], int | None]

    def runs(self, node: int, part: str) -> bool:
        process_id = self.process_id(node, part)
        return bool(process_id and is_running(process_id))

    def is_restarting(self, node: int, part: str) -> bool:
        return not self.runs(node, part) and not self.stays_down(node, part)

    def stays_down(self, node: int, part: str) -> bool:
        """Return whether a process is paused, is held dead, or has nothing that would restart it."""
        if effects.is_paused(self.process_id(node, part)):
            return True
        if any(
            hold.action is Action.KILL and (node, part) in affected_processes(hold) for hold in self.holds
        ):
            return True
        return (
            part in _RESTARTED_BY and not self.runs(node, part) and self.stays_down(node, _RESTARTED_BY[part])
        )


def await_partial_recovery(pool: PoolUnderTest, seconds: float) -> list[str]:
    """Return what has still not recovered after ``seconds``. Only this machine's nodes are awaited."""
    for _ in attempts(seconds, _POLL_SECONDS):
        pending = list(_pending(pool))
        if not pending:
            break
    return pending


def _pending(pool: PoolUnderTest) -> Iterator[str]:
    processes = _Processes(held_faults.read(pool.directory), pool.process_id)
    if pool.supervisor() is None or any(hold.action is Action.STOP_REGION for hold in processes.holds):
        return
    local = [entry.index for entry in pool.connection.partitions if entry.is_here]
    yield from _pending_services(pool, processes, local)
    yield from (f"node agent {node}" for node in local if processes.is_restarting(node, "node_agent"))
    has_quorum = True
    if node_settings.agent(pool.directory, local[0]).store_member:
        expected = [node for node in local if not processes.stays_down(node, "store_member")]
        members = [node for node in PARTITIONS if node in expected or node not in local]
        leaders = pool.known_leaders(members)
        has_quorum = len({*expected, *leaders}) >= _QUORUM
        if has_quorum:
            yield from (f"store member {node}" for node in expected if not leaders.get(node))
    yield from _pending_partitions(pool, processes, local, has_quorum=has_quorum)


def _pending_services(pool: PoolUnderTest, processes: _Processes, local: Sequence[int]) -> Iterator[str]:
    connection = pool.connection
    if 0 in local and processes.is_restarting(0, "fabric_controller"):
        yield "the fabric controller"
    if "process_id" in (connection.token_issuer or {}) and not processes.stays_down(0, "token_issuer"):
        endpoints = []
        if not connection.is_machine_directory:
            endpoints = [listened_on(urlsplit(url).netloc) for url in connection.issuer_urls]
        if not processes.runs(0, "token_issuer") or probes.find_faults(endpoints, _CONNECT_SECONDS):
            yield "the cloud process"


def _pending_partitions(
    pool: PoolUnderTest, processes: _Processes, local: Sequence[int], *, has_quorum: bool
) -> Iterator[str]:
    expected = [node for node in local if not processes.stays_down(node, "partition")]
    statuses = {node: pool.status(node) for node in PARTITIONS if node in expected or node not in local}
    # A restarted partition of an attended pool gets the keys from a peer.
    can_unlock = not pool.connection.attended or any(
        status and status.state in _WITH_KEYS and not status.isolated for status in statuses.values()
    )
    for node in expected:
        status = statuses[node]
        if status is None:
            yield f"partition {node}"
        elif not has_quorum or status.isolated or status.state in _NEED_AN_OPERATOR:
            continue
        elif not serves(status) and (can_unlock or status.state != enclave_pb2.PARTITION_STATE_LOCKED):
            yield f"partition {node}"
