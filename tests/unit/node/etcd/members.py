"""Three real etcd members without a pool."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

from hsm_pool.common import settings
from hsm_pool.common.settings import NodeSettings, PartitionSettings
from hsm_pool.node.etcd import store_member
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.partition.store.etcd_client import EtcdClient, EtcdError
from tests.support.running_pool import until

SECONDS_MAX = 90.0
SNAPSHOT_COUNT = 10
"""A member without a snapshot does not know its peers; a pool has one after a few minutes."""
COMPARES = "starting initial corruption check"
SERVES = "serving client traffic"
DIFFERS = "found data inconsistency with peers"


class Members:
    """The members of a pool whose partitions never start."""

    def __init__(self, directory: Path) -> None:
        binary = shutil.which("etcd")
        assert binary
        provision(directory / "data", NewPool(attended=True, recoverable_days=7, etcd_binary=binary))
        nodes = [directory / "data" / "nodes" / str(index) for index in range(3)]
        found = [settings.load(NodeSettings, node / "node.json").store_member for node in nodes]
        self._members = [member for member in found if member]
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._logs = [directory / f"{index}.log" for index in range(3)]
        self.client = EtcdClient(settings.load(PartitionSettings, nodes[0] / "partition.json").store)

    def start(self, *indexes: int, binary: str = "", joining: bool = False) -> None:
        """Start members at once, as their agents would, each with a new log."""
        if binary:
            self._members = [replace(member, binary=binary) for member in self._members]
        commands = {
            index: [
                *store_member.command(self._members[index], joining=joining),
                f"--snapshot-count={SNAPSHOT_COUNT}",
            ]
            for index in indexes
        }
        for index, command in commands.items():
            with self._logs[index].open("wb") as log:
                self._processes[index] = subprocess.Popen(command, stderr=log)

    def kill(self, *indexes: int) -> None:
        """Kill members."""
        ended = [self._processes.pop(index) for index in indexes]
        for process in ended:
            process.kill()
        for process in ended:
            process.wait()

    def close(self) -> None:
        """Stop all members."""
        self.client.close()
        self.kill(*self._processes)

    def log(self, index: int) -> str:
        """Return what a member has logged since its start."""
        return self._logs[index].read_text()

    def exit_code(self, index: int) -> int | None:
        """Wait until a starting member exits or serves clients; return None if it serves."""
        process = self._processes[index]
        until(
            lambda: process.poll() is not None or SERVES in self.log(index),
            SECONDS_MAX,
            "the member exits or serves",
        )
        if process.returncode is not None:
            del self._processes[index]
        return process.returncode

    def data_of(self, index: int) -> Path:
        """Return the file of a member's data."""
        return Path(self._members[index].data_directory) / "member" / "snap" / "db"

    def write(self, value: bytes) -> None:
        """Commit a value, and wait until all running members respond."""

        def written() -> bool:
            with contextlib.suppress(EtcdError):
                self.client.transact(None, None, {"header": value})
                return True
            return False

        def everywhere() -> bool:
            with contextlib.suppress(EtcdError):
                return all(self.client.member_status(index).size_bytes for index in self._processes)
            return False

        until(written, SECONDS_MAX, lambda: "\n".join(map(self.log, self._processes)))
        until(everywhere, SECONDS_MAX, "a response from every member")
