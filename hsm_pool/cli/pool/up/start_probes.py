"""Queries the partitions and ports of a starting pool."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING, Final, NamedTuple

from hsm_pool.client.pool import Pool
from hsm_pool.common.network.probes import ConnectionFault
from hsm_pool.common.settings import listened_on
from hsm_pool.errors import MHSMError
from hsm_pool.status import reachability, waiting_member
from mhsm.enclave.v1.enclave_pb2 import PartitionState
from mhsm.pool.v1.pool_pb2 import GetPartitionStatusResponse

if TYPE_CHECKING:
    from hsm_pool.client.connection import Connection

_CALL_SECONDS: Final = 1.0


class Sighting(NamedTuple):
    """The result of one query."""

    state: str = ""
    """Empty if the partition does not respond."""
    description: str = "it does not respond yet"
    status: GetPartitionStatusResponse = GetPartitionStatusResponse()
    fault: ConnectionFault | None = None
    """Why it cannot be reached, unless it is only slow."""
    is_proxied: bool = False


class Probes:
    """Connects to a local partition once its port is open, and then reuses the connection. Close it."""

    describe_member = staticmethod(waiting_member.describe)

    def __init__(self) -> None:
        self._clients: dict[int, Pool] = {}

    def close(self) -> None:
        while self._clients:
            self._clients.popitem()[1].close()

    def ask(self, connection: Connection, index: int) -> Sighting:
        entry = connection.partitions[index]
        if index not in self._clients:
            if entry.is_here and not self.listens(entry.endpoint):
                return Sighting()
            self._clients[index] = Pool(
                connection, connection.observer, partition=index, timeout_seconds=_CALL_SECONDS
            )
        try:
            status = self._clients[index].partition_status(index)
        except MHSMError:
            self._clients.pop(index).close()  # it would wait before it reconnects
            if reachability.is_proxied(entry.endpoint):
                return Sighting(description=reachability.PROXIED, is_proxied=True)
            fault = reachability.find_fault(connection, entry)
            if fault is None or fault is ConnectionFault.SLOW:
                return Sighting()
            return Sighting("", f"it cannot be reached at {reachability.describe(entry, fault)}", fault=fault)
        state = state_name(status.state)
        return Sighting(state, ", ".join(filter(None, (state.lower(), status.state_reason))), status)

    @staticmethod
    def listens(address: str, *, must_accept: bool = False) -> bool:
        """Return whether the port of a URL or endpoint is open. The gateway's is, even while it is down."""
        host, _, port = listened_on(address.rpartition("://")[2]).rpartition(":")
        try:
            with socket.create_connection((host, int(port)), _CALL_SECONDS) as probe:
                if must_accept:
                    probe.shutdown(socket.SHUT_WR)
                    probe.recv(1)  # returns when the server has seen the end of the input
        except OSError:
            return False
        return True


def state_name(state: PartitionState.ValueType) -> str:
    return PartitionState.Name(state).removeprefix("PARTITION_STATE_")
