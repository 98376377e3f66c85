"""Asks the partitions of a starting pool whether they are ready.

This module loads gRPC, so ``mhsm up`` imports it only after it has started the supervisor.
"""

from __future__ import annotations

import socket
import time
from typing import TYPE_CHECKING, NamedTuple

from hsm_pool.client.pool import Pool
from hsm_pool.common.network.probes import ConnectionFault
from hsm_pool.common.settings import listened_on
from hsm_pool.errors import MHSMError
from hsm_pool.status import reachability
from mhsm.enclave.v1 import enclave_pb2
from mhsm.pool.v1 import pool_pb2

if TYPE_CHECKING:
    from hsm_pool.client.connection import Connection
    from mhsm.enclave.v1.enclave_pb2 import PartitionState

_READY = {
    enclave_pb2.PARTITION_STATE_PROVISIONED,
    enclave_pb2.PARTITION_STATE_LOCKED,
    enclave_pb2.PARTITION_STATE_SERVING,
    enclave_pb2.PARTITION_STATE_DRAINED,
    enclave_pb2.PARTITION_STATE_QUARANTINED,
}
_CALL_SECONDS = 1.0
_SILENT = "it does not respond yet"
_DISK_REPORT_SECONDS = 2.0
"""How long a partition must run before a machine that has lost its disk is expected to have told it."""
_REST_PORT_SECONDS = 2.0
"""A port that stays closed for longer has another cause, which must not fail the start."""


class Progress(NamedTuple):
    states: list[PartitionState.ValueType] | None
    """The states of this machine's partitions, or None if they are not all ready."""
    waits_for: str = ""
    awaited_machines: tuple[str, ...] = ()
    """The hosts of a three-machine pool's other machines, if one of them must start first."""
    serves: bool = False
    """Whether a partition was seen with a lease."""
    has_lost_disk: bool = False
    """Whether this is one machine of three, whose etcd member stays down."""
    fault: ConnectionFault | None = None
    """Why a partition that listens on this machine cannot be reached at its address."""
    warnings: tuple[str, ...] = ()
    """Why the awaited machines cannot be reached, unless they merely refuse the connection."""


class Readiness:
    """Polls the states of a starting pool's partitions. Not thread-safe; close it after use.

    To keep polling cheap, it does not connect to a partition until that partition's port is open. It then
    reuses the connection until a request fails.

    Once one partition has a lease, the others get ``loading_seconds`` to obtain theirs. After that, they are
    reported as starting, because the pool serves without them.
    """

    def __init__(self, loading_seconds: float) -> None:
        self._loading_seconds = loading_seconds
        self._leased: set[int] = set()
        """The partitions that were seen with a lease. A later lapse does not prolong the start."""
        self._clients: dict[int, Pool] = {}
        self._statuses: dict[int, pool_pb2.GetPartitionStatusResponse] = {}
        """The responses to the current check."""
        self._faults: dict[int, ConnectionFault] = {}
        """The failures of the current check, other than slowness."""
        self._lost_disks: set[int] = set()
        self._responds_since: float | None = None
        self._serves_since: float | None = None

    def close(self) -> None:
        while self._clients:
            self._clients.popitem()[1].close()

    def check(self, connection: Connection, *, first_only: bool, skipped: int | None = None) -> Progress:
        """Return the states of this machine's partitions (or the first), or the reason for waiting.

        The partition ``skipped`` is not awaited, and is reported as starting.
        """
        states: dict[int, PartitionState.ValueType] = {}
        self._statuses.clear()
        self._faults.clear()
        for entry in filter(lambda entry: entry.is_here, connection.partitions):
            if entry.index == skipped:
                continue
            if not entry.process_ids.get("partition"):
                return Progress(None, f"partition {entry.index}: its process is being started")
            state, what = self._state(connection, entry.index)
            if state and entry.store_disk_lost and connection.is_machine_directory:
                return Progress([state], has_lost_disk=True)
            if state not in _READY:
                if state and (waiting := self._await_machines(connection, state)):
                    return waiting
                return Progress(None, f"partition {entry.index}: {what}", fault=self._faults.get(entry.index))
            states[entry.index] = state
            if first_only:
                return Progress([state])
        locked = enclave_pb2.PARTITION_STATE_LOCKED
        without_keys = {None, locked, enclave_pb2.PARTITION_STATE_QUARANTINED}
        if (
            locked in states.values()
            and {*states.values(), *self._states_elsewhere(connection)} - without_keys
        ):
            # One partition may unseal or heal a moment later than the first: then it is not locked.
            index = next(index for index, status in self._statuses.items() if status.state == locked)
            return Progress(None, f"partition {index} is getting the pool's keys from its peers")
        return self._await_leases(connection, states, skipped)

    def _await_leases(
        self, connection: Connection, states: dict[int, PartitionState.ValueType], skipped: int | None
    ) -> Progress:
        leased = {index for index, status in self._statuses.items() if status.fresh}
        self._leased |= leased
        if not leased and any(map(_expects_lease, self._statuses.values())):
            return Progress(None, "no partition has a lease yet")
        for index in sorted(states.keys() - self._leased):
            status = self._statuses[index]
            if _expects_lease(status):
                if not status.isolated and self._serving_seconds() < self._loading_seconds:
                    return Progress(None, f"partition {index}: it has no lease yet")
                states[index] = enclave_pb2.PARTITION_STATE_STARTING
        if leased and self._awaits_rest_port(connection):
            return Progress(None, "the REST port does not accept connections yet")
        if skipped is not None:
            states[skipped] = enclave_pb2.PARTITION_STATE_STARTING
        return Progress([states[index] for index in sorted(states)], serves=bool(leased))

    def _serving_seconds(self) -> float:
        if self._serves_since is None:
            self._serves_since = time.monotonic()
        return time.monotonic() - self._serves_since

    def is_ready(self, connection: Connection, index: int) -> bool:
        return self._state(connection, index)[0] in _READY

    def _awaits_rest_port(self, connection: Connection) -> bool:
        """A partition listens on the shared port only once it has noticed that it serves."""
        if connection.rest is None or connection.is_machine_directory:
            return False
        is_early = self._serving_seconds() < _REST_PORT_SECONDS
        return is_early and not _listens(connection.rest.url.removeprefix("https://"))

    def _states_elsewhere(self, connection: Connection) -> list[PartitionState.ValueType | None]:
        others = (entry for entry in connection.partitions if not entry.is_here)
        return [self._state(connection, entry.index)[0] for entry in others]

    def _await_machines(self, connection: Connection, state: PartitionState.ValueType) -> Progress | None:
        """Return the result of the start if all other machines are unreachable, and otherwise None.

        One other machine is enough for this machine's etcd member to form a quorum, even if it is slow. A
        machine that has lost its disk does not count.
        """
        if self._responds_since is None:
            self._responds_since = time.monotonic()
        if time.monotonic() - self._responds_since < _DISK_REPORT_SECONDS:
            return None
        hosts = []
        warnings = []
        for entry in connection.partitions:
            if entry.is_here or entry.index in self._lost_disks:
                continue
            other_state, what = self._state(connection, entry.index)
            fault = self._faults.get(entry.index)
            if other_state or not (fault or reachability.is_proxied(entry.endpoint)):
                return None
            hosts.append(entry.endpoint.rpartition(":")[0])
            if fault is not ConnectionFault.REFUSED:
                warnings.append(f"machine {entry.index}: {what}")
        return Progress([state], awaited_machines=tuple(hosts), warnings=tuple(warnings)) if hosts else None

    def _state(self, connection: Connection, index: int) -> tuple[PartitionState.ValueType | None, str]:
        """Return a partition's state (None if it does not respond) and a description of it."""
        entry = connection.partitions[index]
        if index not in self._clients:
            if entry.is_here and not _listens(entry.endpoint):
                return None, _SILENT
            self._clients[index] = Pool(
                connection, connection.observer, partition=index, timeout_seconds=_CALL_SECONDS
            )
        try:
            status = self._clients[index].partition_status(index)
        except MHSMError:
            self._clients.pop(index).close()  # it would wait before it reconnects
            if reachability.is_proxied(entry.endpoint):
                return None, reachability.PROXIED
            fault = reachability.find_fault(connection, entry)
            if fault is None or fault is ConnectionFault.SLOW:
                return None, _SILENT
            self._faults[index] = fault
            return None, f"it cannot be reached at {reachability.describe(entry, fault)}"
        self._lost_disks.update(status.lost_disks)
        self._statuses[index] = status
        name = enclave_pb2.PartitionState.Name(status.state).removeprefix("PARTITION_STATE_").lower()
        return status.state, f"{name}, {status.state_reason}" if status.state_reason else name


def _expects_lease(status: pool_pb2.GetPartitionStatusResponse) -> bool:
    """A partition reports SERVING before it has verified the store, which may still quarantine it."""
    is_corrupt = status.state_cause == pool_pb2.STATE_CAUSE_STORE_CORRUPT
    return status.state == enclave_pb2.PARTITION_STATE_SERVING and not is_corrupt


def accepts_connections(url: str) -> bool:
    """Return whether a process serves a port. The gateway's port is open even while the gateway is down."""
    host, _, port = listened_on(url.partition("://")[2]).rpartition(":")
    try:
        with socket.create_connection((host, int(port)), _CALL_SECONDS) as probe:
            probe.shutdown(socket.SHUT_WR)
            probe.recv(1)  # returns when the server has seen the end of the input
    except OSError:
        return False
    return True


def _listens(endpoint: str) -> bool:
    host, _, port = listened_on(endpoint).rpartition(":")
    try:
        socket.create_connection((host, int(port)), _CALL_SECONDS).close()
    except OSError:
        return False
    return True
