"""Runs a pool on three simulated hosts, whose links and power can be cut."""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

from hsm_pool.client.connection import Connection, load_connection
from hsm_pool.node.supervision.process_facts import signal_descendant, supervisor_process_id
from hsm_pool.tools import development_officers
from hsm_pool.tools.chaos.hosts import BRIDGE, Hosts
from hsm_pool.tools.chaos.under_test import PARTITIONS, PoolUnderTest
from hsm_pool.tools.operator_command import mhsm

_OWN_NETWORK: Final = Path("/proc/thread-self/ns/net")
_CLONE_NEWNET: Final = 0x40000000
"""See setns(2)."""


class PoolOnHosts(PoolUnderTest):
    """A pool with one partition on each of three simulated hosts.

    The calling process must run in the network namespace of the bridge that connects the hosts.

    ``root`` is the directory that ``mhsm machines create`` created.
    """

    def __init__(self, hosts: Hosts, root: Path) -> None:
        super().__init__(root / "operator")
        self.hosts, self._root = hosts, root

    @property
    def connection(self) -> Connection:
        """The pool's connection details, including the process IDs and directories on each simulated host."""
        machines = [load_connection(self._machine(index)) for index in PARTITIONS]
        return replace(
            load_connection(self.directory),
            partitions=tuple(machine.partitions[index] for index, machine in enumerate(machines)),
            store=machines[0].store,
            fabric_controller=machines[0].fabric_controller,
            token_issuer=machines[0].token_issuer,
        )

    @property
    def files(self) -> Path:
        return self._root

    def _machine(self, index: int) -> Path:
        return self._root / f"machine-{index}"

    def start(self, index: int) -> None:
        arguments = ["up", "--ignore-env", "--data-dir", str(self._machine(index))]
        self._run(index, [sys.executable, "-P", "-m", "hsm_pool.cli", *arguments])

    def _run(self, index: int, command: Sequence[str]) -> subprocess.CompletedProcess[str]:
        return subprocess.run(self.hosts.command(index, command), capture_output=True, text=True, check=False)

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
        return self._run(0, [sys.executable, "-P", "-m", "fabric_controller", *arguments, *at])

    def all_processes_run(self) -> bool:
        """Return whether a partition process is running on every simulated host, according to its agent."""
        return all(entry.process_ids.get("partition") for entry in self.connection.partitions)

    def is_asleep(self) -> None:
        """Return None, because a partition serves its metrics only on its host's loopback address."""

    def processes(self) -> list[int]:
        """Return an empty list, because the pool's PIDs are valid only inside the simulated hosts."""
        return []


@contextmanager
def pool_on_hosts(root: Path, say: Callable[[str], None]) -> Iterator[PoolOnHosts]:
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
        for index in PARTITIONS:
            pool.start(index)
        development_officers.activate(pool.directory)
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
