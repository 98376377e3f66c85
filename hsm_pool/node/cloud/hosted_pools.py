"""Runs and observes a pool that is a child of the first pool: an additional Managed HSM or an extension."""

from __future__ import annotations

import shutil
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from hsm_pool.client import region_files
from hsm_pool.cloud.routing import routes
from hsm_pool.data_directory import nested_pools, node_settings
from hsm_pool.data_directory.pool_files import DirectoryRefused
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.process_control import partition_states
from hsm_pool.node.process_control.processes import Child
from hsm_pool.node.provisioning import ports

BACKOFF_SECONDS: Final = (0.1, 5.0)
_STOP_SECONDS: Final = 40.0
_FAILURES_MAX: Final = 3
_SERVING_MIN: Final = 2
_PROVISIONING_SECONDS_MAX: Final = 300.0


class Observer:
    """Tracks the provisioning status of a Managed HSM while its pool is starting.

    The status is derived from the partition states that the pool's fabric controller writes to a file.

    ``while_starting`` is reported until the controller has observed the pool.
    """

    def __init__(self, directory: Path, while_starting: routes.Status = "starting") -> None:
        self._directory = directory
        self._while_starting = while_starting
        self._since = time.time()
        self._status: routes.Status = "starting"

    def status(self) -> routes.Status:
        if (self._directory / region_files.LOST_FILE).exists():
            # The Managed HSM is active in its other region. If both are lost, it comes back inactive.
            self._status = "starting"
            self._while_starting = "active"
            self._since = time.time()
        elif self._status != "active" and (self._directory / region_files.STOPPED_FILE).exists():
            self._status = "active"
        if self._status == "active":
            return self._status
        states = partition_states.last_observed(self._directory / "fabric", self._since)
        if sum(status in {"SERVING", "LOCKED"} for status in states) >= _SERVING_MIN:
            self._status = "active"
        elif states == ["PROVISIONED"] * PARTITIONS:
            self._status = "inactive"
        elif self._status == "starting" and time.time() - self._since > _PROVISIONING_SECONDS_MAX:
            self._status = "failed"
        return self._while_starting if self._status == "starting" else self._status


def partition_ports(directory: Path) -> tuple[routes.PartitionPorts, ...]:
    found = []
    for index in range(PARTITIONS):
        settings = node_settings.partition(directory, index)
        if settings.rest and settings.tokens:
            endpoints = settings.rest.endpoint, settings.tokens.endpoint
            found.append(routes.PartitionPorts(*(int(endpoint.rpartition(":")[2]) for endpoint in endpoints)))
    return tuple(found)


class HostedPool:
    """Manages the child process that provisions and then supervises the pool in ``directory``."""

    def __init__(self, directory: Path, command: Sequence[str]) -> None:
        self._directory = directory
        self._directory.parent.mkdir(mode=0o711, exist_ok=True)
        self.child = Child(directory.name, command, directory.parent, BACKOFF_SECONDS)
        self._error = ""
        self.kill_at: float | None = None
        """The monotonic time at which the process is killed; None until the pool is told to stop."""
        self._observer = Observer(self._directory)
        self._port = 0
        self._partitions: tuple[routes.PartitionPorts, ...] = ()
        self.ports: set[int] = set()
        """All of the pool's ports; empty until it has been created."""

    def route(self) -> routes.HsmRoute:
        status = "failed" if self.child.failures >= _FAILURES_MAX else self._observer.status()
        if not self._port or status == "starting":
            try:
                self._port = ports.rest_port(self._directory) or 0
                if self._port and self._port not in self.ports:
                    self._partitions = partition_ports(self._directory)
                    self.ports = {self._port, *ports.own_ports(self._directory)}
            except (OSError, ValueError, DirectoryRefused):
                status = "failed"
        return routes.HsmRoute(status, self._port, partitions=self._partitions)

    def start_error(self) -> str:
        """Return the last line of the log if the process keeps exiting by itself, and otherwise ""."""
        child = self.child
        if child.failures < _FAILURES_MAX or (child.exit_code or 0) <= 0:
            return ""
        if child.process is None:  # the next start replaces the log
            with suppress(OSError, IndexError):
                self._error = self._directory.with_suffix(".log").read_text(errors="replace").splitlines()[-1]
        return self._error or f"exit code {child.exit_code}"

    def stop(self) -> bool:
        """Ask the pool's process to stop, and return whether it has exited.

        This method does not block, so call it repeatedly. The first call sends SIGTERM. Calls after the grace
        period send SIGKILL.
        """
        process = self.child.process
        if process is None or process.poll() is not None:
            return True
        if self.kill_at is None:
            self.kill_at = time.monotonic() + _STOP_SECONDS
            process.terminate()
        elif time.monotonic() > self.kill_at:
            process.kill()
        return False


def delete_pool(directory: Path) -> None:
    """Delete a stopped pool's directory, its logs, and what an interrupted provisioning left."""
    nested_pools.forget(directory)
    for path in (directory, *directory.parent.glob(f".{directory.name}.new-*")):
        if path.exists():
            shutil.rmtree(path)
    for log in directory.parent.glob(f"{directory.name}.*log"):
        log.unlink()
