"""Controls and inspects the pool that a chaos run tests: its processes, its etcd leader and its health."""

from __future__ import annotations

import contextlib
import http.client
import itertools
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, TypeVar

import grpc

from hsm_pool.client import real_clock
from hsm_pool.client.connection import Connection, NoConnection, load_connection
from hsm_pool.client.errors import CallIndefinite, PoolUnreachable
from hsm_pool.client.pool import Pool
from hsm_pool.client.region_files import condition
from hsm_pool.client.region_pair import RegionPair, region_directories
from hsm_pool.client.transport import channels
from hsm_pool.common.network import metrics_address
from hsm_pool.common.network.inner_channels import DIRECT
from hsm_pool.common.process import interpreter
from hsm_pool.errors import AvailabilityError, MHSMError
from hsm_pool.node.process_control.process_facts import local_supervisor, signal_descendant, signal_own
from hsm_pool.node.process_control.processes import is_running
from mhsm.enclave.v1 import enclave_pb2
from mhsm.etcd.v3 import rpc_pb2, rpc_pb2_grpc
from mhsm.pool.v1 import pool_pb2

T = TypeVar("T")
PARTITIONS: Final = range(3)
PARTS: Final = ("partition", "store_member", "node_agent")
"""The names of a node's processes in connection.json."""

_STATUS_SECONDS: Final = 1.0
_FABRIC_SECONDS: Final = 180.0
_POLL_SECONDS: Final = 0.05
_RETRY_SECONDS: Final = 0.5
RECOVERY_SECONDS: Final = 120.0
"""How long the pool may take to recover fully. The limit allows for slow machines."""
_ATTEMPTS_MAX: Final = 5
_METRICS_BYTES_MAX: Final = 16 * 1024 * 1024
_STANDBY: Final = re.compile(r"^mhsm_standby 1(\.0)?$", re.MULTILINE)


class RecoveryTimeout(TimeoutError):
    """The pool did not recover in time. The message describes its state."""


class PoolUnderTest:
    """The running pool that a chaos run tests, identified by its data directory.

    Nothing is cached: each method reads the pool's current state.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.replacement_limit_resets: dict[int, float] = {}
        """When each partition's replacement rate limit will have fully reset (real_clock.monotonic)."""
        self.power_cuts: list[float] = []
        """The monotonic times of simulated power cuts, at which the pool's disk lost unsynced writes."""
        self.faults_overlap = False
        """Whether a fault may begin or end while the pool is unhealthy."""
        self.wrong_clock: int | None = None
        """If set, the only partition whose clock may jump."""
        self.lost_logs: list[tuple[int, Path]] = []
        """The partition of each audit log that was lost with its disk, and the checker's copy of the log."""

    @property
    def connection(self) -> Connection:
        return load_connection(self.directory)

    def client(self, name: str = "application", **options: Any) -> Pool:
        return Pool(self.connection, name, **options)

    def has_all_nodes(self) -> bool:
        """Return whether the processes and files of all nodes are on this machine."""
        return all(entry.is_here for entry in self.connection.partitions)

    def regions(self) -> list[PoolUnderTest]:
        """Return this pool, followed by its Managed HSM's other region if that is running."""
        regions = [self]
        for directory in region_directories(self.directory).values():
            if directory != self.directory.resolve() and condition(directory) == "running":
                other = PoolUnderTest(directory)
                other.power_cuts = self.power_cuts  # the regions share a disk
                regions.append(other)
        return regions

    def send_signal(self, index: int, part: str, number: signal.Signals) -> int | None:
        """Send a signal to one of a node's processes. Return its PID, or None if it is not running.

        ``index`` selects the node, and ``part`` names the process, such as "partition" or "store_member".
        """
        if index not in range(-len(PARTITIONS), len(PARTITIONS)):  # released programs may count from the end
            raise ValueError(f"partition must be 0, 1 or 2, got {index!r}")
        return self.signal_on_node(index, self.connection.partitions[index].process_ids.get(part), number)

    def signal_on_node(self, _index: int, process_id: int | None, number: signal.Signals, /) -> int | None:
        """Signal the process that has ``process_id`` on a node's machine.

        Return its PID as the calling process sees it, or None if it is not running.
        """
        if process_id and is_running(process_id) and self.signal_process(process_id, number):
            return process_id
        return None

    def signal_process(self, process_id: int, number: signal.Signals) -> bool:
        """Signal a process only if it belongs to this pool, and return whether the signal was sent."""
        return signal_own(process_id, number, self.directory)

    def resume(self, stopped: Sequence[tuple[int, int]]) -> None:
        """Resume paused processes, given as (node index, PID) pairs."""
        for _, process_id in stopped:
            self.signal_process(process_id, signal.SIGCONT)

    def fabric(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = interpreter.module_command("fabric_controller", *arguments)
        return subprocess.run(
            [*command, "--data-dir", str(self.directory)],
            capture_output=True,
            text=True,
            timeout=_FABRIC_SECONDS,
            check=False,
        )

    def repair(self, *commands: Sequence[str]) -> None:
        """Run ``mhsm-fabric`` commands repeatedly until the last one succeeds, or raise RuntimeError."""
        deadline = real_clock.monotonic() + RECOVERY_SECONDS
        while True:
            *_, done = [self.fabric(*command) for command in commands]
            if done.returncode == 0:
                return
            if real_clock.monotonic() > deadline:
                raise RuntimeError(f"mhsm-fabric {' '.join(commands[-1])} failed: {done.stderr.strip()}")
            time.sleep(_RETRY_SECONDS)

    def process_id(self, index: int, part: str) -> int | None:
        """Return the PID of one of a node's processes as the calling process sees it."""
        return self.connection.partitions[index].process_ids.get(part)

    def all_processes_run(self) -> bool:
        try:
            ids = list(_process_ids(self.connection))
        except NoConnection:
            return False
        return all(process_id is not None and is_running(process_id) for process_id in ids)

    def processes(self) -> list[int]:
        return [process_id for process_id in _process_ids(self.connection) if process_id]

    @property
    def files(self) -> Path:
        return self.directory

    def supervisor(self) -> int | None:
        """Return the supervisor's PID, or None if the data directory has none. Raises PoolElsewhere."""
        return local_supervisor(self.directory)

    def kill_supervisor(self, process_id: int | None = None) -> None:
        """Kill the supervisor, and so all of the pool's processes on this machine.

        ``process_id`` is an earlier result of :meth:`supervisor`, for when the disk is no longer readable.
        """
        if supervisor := process_id or self.supervisor():
            signal_descendant(supervisor, signal.SIGKILL, supervisor)

    def store_leader(self) -> int | None:
        """Return the index of etcd's leader, or None unless all three members respond and agree on it."""
        statuses = list(itertools.takewhile(bool, self._store_statuses()))
        members = [status.header.member_id for status in statuses if status]
        leaders = {status.leader for status in statuses if status}
        if len(members) < len(PARTITIONS) or len(leaders) > 1 or leaders.isdisjoint(members):
            return None
        return members.index(leaders.pop())

    def acting_leader(self) -> int:
        """Return the index of an etcd member that considers itself the leader, or 0 if none does."""
        for index, status in enumerate(self._store_statuses()):
            if status and status.leader == status.header.member_id:
                return index
        return 0

    def _store_statuses(self) -> Iterator[rpc_pb2.StatusResponse | None]:
        connection = self.connection
        credentials = store_credentials(connection)
        # With default options, gRPC's reconnect backoff for a failed member grows to minutes.
        options = (*channels.OPTIONS, DIRECT)
        for entry in connection.partitions:
            status = None
            channel = grpc.secure_channel(entry.store_endpoint, credentials, options)
            with channel, contextlib.suppress(grpc.RpcError):
                status = rpc_pb2_grpc.MaintenanceStub(channel).Status(
                    rpc_pb2.StatusRequest(), timeout=real_clock.RpcTimeout(_STATUS_SECONDS)
                )
            yield status

    def wait_for_leader(self) -> int:
        """Wait until the etcd cluster has a leader, and return the index of that member's partition."""
        deadline = real_clock.monotonic() + RECOVERY_SECONDS
        while (leader := self.store_leader()) is None:
            if real_clock.monotonic() > deadline:
                raise _timeout(RECOVERY_SECONDS, "the store has no leader")
            time.sleep(_POLL_SECONDS)
        return leader

    def statuses(
        self, indexes: Sequence[int] = PARTITIONS
    ) -> list[pool_pb2.GetPartitionStatusResponse | None]:
        """Return each partition's status, with None for one that does not respond."""
        with contextlib.ExitStack() as stack:
            try:
                clients = [
                    stack.enter_context(
                        self.client("administrator", partition=index, timeout_seconds=_STATUS_SECONDS)
                    )
                    for index in indexes
                ]
            except NoConnection:
                return [None] * len(indexes)
            return [status_of(client, index) for index, client in zip(indexes, clients, strict=True)]

    def is_asleep(self) -> bool | None:
        """Return whether all partitions are in their idle mode (asleep).

        This reads the partitions' metrics, because that does not wake them. Return None if the pool runs on
        other machines.
        """
        try:
            entries = self.connection.partitions
            endpoints = [e.metrics_endpoint for e in entries if e.is_here and e.metrics_endpoint]
            if len(endpoints) < len(PARTITIONS):
                return None
            return all(_STANDBY.search(_metrics(endpoint)) for endpoint in endpoints)
        except (NoConnection, OSError, http.client.HTTPException):
            return False

    def is_healthy(self) -> bool:
        return (
            self.all_processes_run() and self.store_leader() is not None and all(map(serves, self.statuses()))
        )

    def wait_until_healthy(self, seconds: float = RECOVERY_SECONDS) -> None:
        """Wait for all processes, an etcd leader and three serving partitions, or raise RecoveryTimeout."""
        deadline = real_clock.monotonic() + seconds
        while not self.is_healthy():
            if real_clock.monotonic() > deadline:
                raise _timeout(seconds, self._describe_state())
            time.sleep(_POLL_SECONDS)

    def wait_for_all_regions(self) -> None:
        """Wait until each region is healthy, and has the changes that the other one has made so far.

        Raises:
            RecoveryTimeout: A region or the link did not recover in time.
        """
        self.wait_until_healthy()
        for other in self.regions()[1:]:
            other.wait_until_healthy()
            try:
                RegionPair(self.directory, timeout_seconds=RECOVERY_SECONDS).settle()
            except CallIndefinite as error:
                raise RecoveryTimeout(f"the replication did not recover: {error.message}") from None

    def retry_while_unavailable(self, call: Callable[[], T]) -> T:
        """Call a function on a pool with no active faults, retrying if a partition is unavailable.

        Retries are needed even without faults, because on a busy machine a partition can briefly stop serving
        when its lease expires, or time out during a handshake.

        ``call`` must be idempotent.

        Raises:
            MHSMError: The request was rejected, or all five attempts failed.
            RecoveryTimeout: The partitions did not all return to service.
        """
        for _ in range(_ATTEMPTS_MAX - 1):
            with contextlib.suppress(AvailabilityError, PoolUnreachable, CallIndefinite):
                return call()
            self.wait_until_healthy()
        return call()

    def _describe_state(self) -> str:
        states = [
            enclave_pb2.PartitionState.Name(status.state).removeprefix("PARTITION_STATE_") if status else "-"
            for status in self.statuses()
        ]
        return f"the partitions are {', '.join(states)}"


def _timeout(seconds: float, state: str) -> RecoveryTimeout:
    return RecoveryTimeout(f"the pool did not recover within {seconds:.0f} s: {state}")


def store_credentials(connection: Connection) -> grpc.ChannelCredentials:
    """Return the gRPC TLS credentials that a partition uses to connect to etcd."""
    files = (Path(connection.store[f"{name}_file"]).read_bytes() for name in ("ca", "key", "certificate"))
    return grpc.ssl_channel_credentials(*files)


def status_of(client: Pool, index: int) -> pool_pb2.GetPartitionStatusResponse | None:
    try:
        return client.partition_status(index)
    except MHSMError:
        return None


def serves(status: pool_pb2.GetPartitionStatusResponse | None) -> bool:
    """Return whether a partition is in the SERVING state and has a valid lease."""
    return bool(status and status.fresh and status.state == enclave_pb2.PARTITION_STATE_SERVING)


def _metrics(endpoint: str) -> str:
    with contextlib.closing(http.client.HTTPConnection(endpoint, timeout=_STATUS_SECONDS)) as connection:
        connection.request("GET", metrics_address.LOCAL_PATH)
        return connection.getresponse().read(_METRICS_BYTES_MAX).decode(errors="replace")


def _process_ids(connection: Connection) -> Iterator[int | None]:
    """Yield the PID of each of a pool's processes, or None for one that is down."""
    yield connection.supervisor_process_id
    yield connection.fabric_controller.get("process_id")
    if connection.token_issuer and "process_id" in connection.token_issuer:
        yield connection.token_issuer["process_id"]
    for entry in connection.partitions:
        yield from map(entry.process_ids.get, PARTS)
