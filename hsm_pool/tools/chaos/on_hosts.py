"""Runs a pool on three simulated hosts, whose links and power can be cut."""

from __future__ import annotations

import ctypes
import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Final

from hsm_pool.client.connection import Connection, NoConnection, load_connection
from hsm_pool.common.process import interpreter
from hsm_pool.node.process_control.process_facts import signal_descendant, supervisor_process_id
from hsm_pool.tools.chaos.hosts import BRIDGE, Hosts
from hsm_pool.tools.chaos.moved_clock import CLOCK_DIRECTORY, moved_clock
from hsm_pool.tools.chaos.under_test import PARTITIONS, PoolUnderTest
from hsm_pool.tools.development import development_officers
from hsm_pool.tools.harness.operator_command import mhsm

_OWN_NETWORK: Final = Path("/proc/thread-self/ns/net")
_CLONE_NEWNET: Final = 0x40000000
"""See setns(2)."""
_ORIGINAL: Final = "original directory"
_IDENTITY: Final = "identity files"
SOURCES: Final = (_ORIGINAL, _IDENTITY)
"""What a lost machine can be restored from."""
_IDENTITY_FILES: Final = (
    *("pool.json", "pki", "clients", "fabric", "token-issuer"),
    *(f"nodes/?/{name}" for name in ("pki", "platform", "owner", "node.json", "partition.json")),
)
"""The files that the manual tells operators to copy."""
_COPY_ATTEMPTS: Final = 3


class PoolOnHosts(PoolUnderTest):
    """A pool with one partition on each of three simulated hosts.

    The calling process must run in the network namespace of the bridge that connects the hosts.

    ``root`` is the directory that ``mhsm machines create`` created.
    """

    def __init__(self, hosts: Hosts, root: Path) -> None:
        super().__init__(root / "operator")
        self.hosts, self._root = hosts, root
        self._connections: dict[int, Connection] = {}

    @property
    def connection(self) -> Connection:
        """The pool's connection details, including the process IDs and directories on each simulated host."""
        machines = [self._machine_connection(index) for index in PARTITIONS]
        return replace(
            load_connection(self.directory),
            partitions=tuple(machine.partitions[index] for index, machine in enumerate(machines)),
            store=machines[0].store,
            fabric_controller=machines[0].fabric_controller,
            token_issuer=machines[0].token_issuer,
        )

    def _machine_connection(self, index: int) -> Connection:
        """Return a machine's connection details, or the last known ones while it starts or has a new disk."""
        try:
            self._connections[index] = load_connection(self._machine(index))
        except NoConnection:
            if index not in self._connections:
                raise
        return self._connections[index]

    @property
    def files(self) -> Path:
        return self._root

    def _machine(self, index: int) -> Path:
        return self._root / f"machine-{index}"

    def start(self, index: int, *options: str) -> None:
        arguments = ["up", "--ignore-env", "--data-dir", str(self._machine(index)), *options]
        self._run(index, interpreter.module_command("hsm_pool.cli", *arguments))

    def boot(self, index: int) -> None:
        """Power a host on and start its node, unless it is on already."""
        if self.hosts.is_on(index):
            return
        self.hosts.power_on(index)
        if self.faults_overlap:  # the other fault may keep the node from becoming ready
            self.start(index, "--start-timeout=1")
        else:
            self.start(index)

    def save(self, source: str, patterns: Sequence[str]) -> None:
        """Copy files of each machine for :meth:`replace_disk`."""
        for index in PARTITIONS:
            _copy(self._machine(index), patterns, self._root / source / str(index))

    def replace_disk(self, index: int, source: str) -> None:
        """Delete all files of a host that is off, and restore it from one of ``SOURCES``."""
        log = self._root / f"lost-log-{len(self.lost_logs)}"
        Path(self.connection.partitions[index].data_directory, "audit").rename(log)
        self.lost_logs.append((index, log))
        shutil.rmtree(self._machine(index))
        _copy(self._root / source / str(index), ["*"], self._machine(index))

    def _run(self, index: int, command: Sequence[str]) -> subprocess.CompletedProcess[str]:
        try:
            on_host = self.hosts.command(index, command)
        except KeyError:  # another thread can power the host off at any time
            return subprocess.CompletedProcess(command, 1, "", f"host {index} is off")
        return subprocess.run(on_host, capture_output=True, text=True, check=False)

    def process_id(self, index: int, part: str) -> int | None:
        return self.hosts.processes(index).get(super().process_id(index, part) or 0)

    def signal_on_node(self, index: int, process_id: int | None, number: signal.Signals, /) -> int | None:
        """Translate the host's PIDs, because each simulated host has its own PID namespace."""
        target = self.hosts.processes(index).get(process_id or 0)
        if target and self.signal_process(target, number):
            return target
        return None

    def signal_process(self, process_id: int, number: signal.Signals) -> bool:
        for index in PARTITIONS:
            recorded = supervisor_process_id(self._machine(index))
            if signal_descendant(process_id, number, self.hosts.processes(index).get(recorded or 0)):
                return True
        return False

    def fabric(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run the fabric controller's command-line tool with ``arguments`` on the first simulated host."""
        at = ("--data-dir", str(self._machine(0)))
        return self._run(0, interpreter.module_command("fabric_controller", *arguments, *at))

    def all_processes_run(self) -> bool:
        """Return whether a partition process is running on every simulated host, according to its agent."""
        return all(entry.process_ids.get("partition") for entry in self.connection.partitions)

    def is_asleep(self) -> None:
        """Return None, because a partition serves its metrics only on its host's loopback address."""

    def processes(self) -> list[int]:
        """Return an empty list, because the pool's PIDs are valid only inside the simulated hosts."""
        return []


def _copy(source: Path, patterns: Sequence[str], target: Path) -> None:
    """Copy the matching files and directories with their owners and modes."""
    target.mkdir(parents=True)
    shutil.copymode(source, target)
    names = [path.relative_to(source) for pattern in patterns for path in source.glob(pattern)]
    command = ["cp", "--archive", "--parents", *map(str, names), str(target)]
    for _ in range(_COPY_ATTEMPTS):  # the temporary files of a running controller can vanish
        done = subprocess.run(command, cwd=source, capture_output=True, text=True, check=False)
        if done.returncode == 0:
            return
    raise RuntimeError(f"cannot copy {source}: {done.stderr.strip()}")


@contextmanager
def pool_on_hosts(
    root: Path, say: Callable[[str], None], *, adjustable_clock: bool = False
) -> Iterator[PoolOnHosts]:
    """Create three simulated hosts and yield a pool that runs on them.

    During the ``with`` block, the calling thread is in the network namespace of the bridge that connects the
    hosts. New threads and child processes inherit that namespace, but existing threads do not. Call this
    before the process uses gRPC, so that gRPC's threads can reach the pool.

    Raises:
        NoHosts: This machine cannot simulate hosts.
    """
    with Hosts() as hosts, _in_bridge_network(hosts):
        addresses = [part for address in hosts.addresses for part in ("--address", address)]
        mhsm("machines", "create", *addresses, "--output-dir", str(root))
        pool = PoolOnHosts(hosts, root)
        pool.save(_ORIGINAL, ["*"])
        with moved_clock(root / CLOCK_DIRECTORY) if adjustable_clock else nullcontext():
            for index in PARTITIONS:
                pool.start(index)
            development_officers.activate(pool.directory)
            pool.save(_IDENTITY, _IDENTITY_FILES)
            say(f"a new pool serves on {', '.join(hosts.addresses)}")
            yield pool


@contextmanager
def _in_bridge_network(hosts: Hosts) -> Iterator[None]:
    before = os.open(_OWN_NETWORK, os.O_RDONLY)
    bridge = os.open(f"/proc/{hosts.process_id(BRIDGE)}/ns/net", os.O_RDONLY)
    try:
        _enter(bridge)
        try:
            yield
        finally:
            _enter(before)
    finally:
        os.close(bridge)
        os.close(before)


def _enter(descriptor: int) -> None:
    library = ctypes.CDLL(None, use_errno=True)
    if library.setns(descriptor, _CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "setns")
