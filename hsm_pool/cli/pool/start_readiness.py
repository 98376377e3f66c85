"""Asks the partitions of a starting pool whether they are ready.

This module loads gRPC, so ``mhsm up`` imports it only after it has started the supervisor.
"""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING, NamedTuple

from hsm_pool.client.pool import Pool
from hsm_pool.common.settings import listened_on
from hsm_pool.errors import MHSMError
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


class Readiness:
    """Polls the states of a starting pool's partitions. Not thread-safe; close it after use.

    To keep polling cheap, it does not connect to a partition until that partition's port is open. It then
    reuses the connection until a request fails.
    """

    def __init__(self) -> None:
        self._clients: dict[int, Pool] = {}
        self._statuses: dict[int, pool_pb2.GetPartitionStatusResponse] = {}
        """The responses to the current check."""

    def close(self) -> None:
        while self._clients:
            self._clients.popitem()[1].close()

    def check(self, connection: Connection, *, first_only: bool, skipped: int | None = None) -> Progress:
        """Return the states of this machine's partitions (or the first), or the reason for waiting.

        The partition ``skipped`` is not awaited, and is reported as starting.
        """
        states: list[PartitionState.ValueType] = []
        self._statuses.clear()
        for entry in filter(lambda entry: entry.is_here, connection.partitions):
            if entry.index == skipped:
                continue
            if not entry.process_ids.get("partition"):
                return Progress(None, f"partition {entry.index}: its process is being started")
            state, what = self._state(connection, entry.index)
            if state and entry.store_disk_lost and connection.is_machine_directory:
                return Progress([state], has_lost_disk=True)
            if state not in _READY:
                if state and (awaited := self._unreachable_machines(connection)):
                    return Progress([state], awaited_machines=awaited)
                return Progress(None, f"partition {entry.index}: {what}")
            states.append(state)
            if first_only:
                return Progress(states)
        locked = enclave_pb2.PARTITION_STATE_LOCKED
        without_keys = {None, locked, enclave_pb2.PARTITION_STATE_QUARANTINED}
        if locked in states and {*states, *self._states_elsewhere(connection)} - without_keys:
            # One partition may unseal or heal a moment later than the first: then it is not locked.
            index = states.index(locked)
            return Progress(None, f"partition {index} is getting the pool's keys from its peers")
        serves = any(status.fresh for status in self._statuses.values())
        if not serves and any(map(_expects_lease, self._statuses.values())):
            return Progress(None, "no partition has a lease yet")
        if skipped is not None:
            states.insert(skipped, enclave_pb2.PARTITION_STATE_STARTING)
        return Progress(states, serves=serves)

    def is_ready(self, connection: Connection, index: int) -> bool:
        return self._state(connection, index)[0] in _READY

    def _states_elsewhere(self, connection: Connection) -> list[PartitionState.ValueType | None]:
        others = (entry for entry in connection.partitions if not entry.is_here)
        return [self._state(connection, entry.index)[0] for entry in others]

    def _unreachable_machines(self, connection: Connection) -> tuple[str, ...]:
        """Return the host addresses of the pool's other machines if all of them are unreachable.

        Return an empty tuple if at least one responds, because one other machine is enough for this machine's
        etcd member to form a quorum. A machine that has lost its disk does not count.
        """
        lost = {index for status in self._statuses.values() for index in status.lost_disks}
        others = [entry for entry in connection.partitions if not entry.is_here and entry.index not in lost]
        if any(self._state(connection, entry.index)[0] for entry in others):
            return ()
        return tuple(entry.endpoint.rpartition(":")[0] for entry in others)

    def _state(self, connection: Connection, index: int) -> tuple[PartitionState.ValueType | None, str]:
        """Return a partition's state (None if it does not respond) and a description of it."""
        if index not in self._clients:
            entry = connection.partitions[index]
            if entry.is_here and not _listens(entry.endpoint):
                return None, _SILENT
            self._clients[index] = Pool(
                connection, connection.observer, partition=index, timeout_seconds=_CALL_SECONDS
            )
        try:
            status = self._clients[index].partition_status(index)
        except MHSMError:
            self._clients.pop(index).close()  # it would wait before it reconnects
            return None, _SILENT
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
    host, _, port = endpoint.rpartition(":")
    try:
        socket.create_connection((host, int(port)), _CALL_SECONDS).close()
    except OSError:
        return False
    return True
