"""Runs the processes of the simulated Azure cloud: the gateway, and one pool for each Managed HSM.

This module runs in the supervisor. It starts and stops pools to match the Managed HSM resources that Resource
Manager has stored, and publishes their status and ports in the gateway's routing table.
"""

from __future__ import annotations

import errno
import os
import shutil
import socket
import sys
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.client.data_directory import DirectoryRefused
from hsm_pool.cloud import routes
from hsm_pool.cloud import settings as cloud_settings
from hsm_pool.cloud.resource_manager import state
from hsm_pool.common import azure_hosts, compat_rules, logs
from hsm_pool.common import settings as settings_module
from hsm_pool.common.cloud_identity import PURGE_PROTECTION_FILE
from hsm_pool.common.firewall import Firewall
from hsm_pool.common.guids import GUID
from hsm_pool.common.settings import PartitionSettings, TokenIssuerSettings
from hsm_pool.identity.issuer_files import tenant_id_of
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.provisioning import cloud_certificates, ports
from hsm_pool.node.supervision import partition_states
from hsm_pool.node.supervision.firewall_files import FirewallFiles
from hsm_pool.node.supervision.policy_copies import PolicyCopies
from hsm_pool.node.supervision.processes import Child, RunAs

_BACKOFF_SECONDS: Final = (0.1, 5.0)
_STOP_SECONDS: Final = 40.0
_FAILURES_MAX: Final = 3
_SERVING_MIN: Final = 2
_PROVISIONING_SECONDS_MAX: Final = 300.0

_log = logs.ProblemLogger()


class _Observer:
    """Tracks the provisioning status of a Managed HSM while its pool is starting.

    The status is derived from the partition states that the pool's fabric controller writes to a file.

    Args:
        directory: The pool's data directory.
        while_starting: The status to report until the controller has observed the pool.
    """

    def __init__(self, directory: Path, while_starting: routes.Status = "starting") -> None:
        self._directory = directory
        self._while_starting = while_starting
        self._since = time.time()
        self._status: routes.Status = "starting"

    def status(self) -> routes.Status:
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


def _status_before_restart(directory: Path) -> routes.Status:
    """Return the first pool's status in the previous routing table, or "starting" if it was not provisioned.

    ``mhsm up`` returns before the controller has observed the pool. Without this status, Resource Manager
    would report an existing Managed HSM as still being created.
    """
    try:
        previous = routes.read(directory / routes.FILE)
        status = previous.hsms[previous.first_pool.name.lower()].status
    except (OSError, ValueError, LookupError, TypeError, AttributeError):
        return "starting"
    return status if status in {"active", "inactive"} else "starting"


def _partition_ports(directory: Path) -> tuple[routes.PartitionPorts, ...]:
    found = []
    for index in range(PARTITIONS):
        settings = settings_module.load(PartitionSettings, directory / f"nodes/{index}/partition.json")
        if settings.rest and settings.tokens:
            endpoints = settings.rest.endpoint, settings.tokens.endpoint
            found.append(routes.PartitionPorts(*(int(endpoint.rpartition(":")[2]) for endpoint in endpoints)))
    return tuple(found)


class _HostedPool:
    """Manages the child process that runs the pool of one Managed HSM created through Resource Manager."""

    def __init__(self, first_pool: Path, name: str) -> None:
        self._directory = cloud_settings.hosted_directory(first_pool, name)
        self._directory.parent.mkdir(mode=0o711, exist_ok=True)
        command = [sys.executable, "-m", "hsm_pool.node.hosted_pool", f"--first-pool={first_pool}"]
        self.child = Child(name, [*command, f"--name={name}"], self._directory.parent, _BACKOFF_SECONDS)
        self.kill_at: float | None = None
        """The monotonic time at which the process is killed if it has not exited. It is None until the pool
        is told to stop.
        """
        self._observer = _Observer(self._directory)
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
                    self._partitions = _partition_ports(self._directory)
                    self.ports = {self._port, *ports.own_ports(self._directory)}
            except (OSError, ValueError, DirectoryRefused):
                status = "failed"
        return routes.HsmRoute(status, self._port, partitions=self._partitions)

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


class LocalCloud:
    """Runs the gateway, and a pool for each Managed HSM created through Resource Manager.

    The gateway is the proxy that routes requests for Azure's host names to the pools. Use this class only on
    the main thread.

    The constructor writes files to the data directory, so call it before the supervisor assigns that
    directory's files to the pool's users.

    Args:
        directory: The data directory of the pool that ``mhsm up`` started. Its ports must be reserved.
        partition: The settings of one of its partitions.

    Raises:
        OSError: The gateway's port is taken.
    """

    def __init__(self, directory: Path, partition: PartitionSettings) -> None:
        self._directory = directory
        self._settings = settings = cloud_settings.load(directory)
        self._tenant_id = tenant_id_of(directory)
        issuer = settings_module.load(TokenIssuerSettings, directory / "token-issuer/token-issuer.json")
        self._api_endpoint = issuer.endpoint
        cloud_certificates.issue_for_first_pool(directory, settings.hsm_name)
        first_pool = routes.FirstPool(
            settings.hsm_name,
            ports.rest_port(directory) or 0,
            has_any_name=not settings.name,
            created_at=int((directory / "pool.json").stat().st_mtime),
            administrators=tuple(filter(GUID.fullmatch, partition.initial_administrators)),
            retention_days=partition.recoverable_days,
            purge_protection=partition.purge_protection,
        )
        api_port = int(issuer.endpoint.rpartition(":")[2])
        self._routes = routes.Routes(
            api_port,
            first_pool,
            settings.managed_hsms_max,
            settings.allowed_hosts,
            webhook_hosts=settings.webhook_hosts,
            strict_rules=compat_rules.enforced(strict=partition.strict, exceptions=partition.strict_except),
            loopback_webhooks=not (settings.webhook_hosts or settings.is_exposed),
        )
        self._ports = {first_pool.port, *ports.own_ports(directory)}
        self._partitions = _partition_ports(directory)
        self._observer = _Observer(directory, _status_before_restart(directory))
        self._hosted: dict[str, _HostedPool] = {}
        self._wanted = state.Resources()
        self._wanted_version: object = None
        self._is_unreadable = False
        self._policy_copies = PolicyCopies(directory)
        self._firewalls = FirewallFiles()
        self._purged: set[str] = set()
        self._listeners = [_listen(settings.bound_address, settings.proxy_port)]
        (directory / routes.DIRECTORY).mkdir(mode=0o755, exist_ok=True)
        command = routes.gateway_command(self._listeners[0], directory / routes.FILE)
        if address := settings.second_address:
            # A partition has one socket for the REST port, which must stay on loopback.
            proxy, rest = _listen(address, settings.proxy_port), _listen(address, first_pool.port)
            command += [f"--socket={proxy.fileno()}", f"--rest-socket={rest.fileno()}"]
            self._listeners += [proxy, rest]
        if settings.grpc_port:
            for address in filter(None, (settings.bound_address, settings.second_address)):
                self._listeners.append(_listen(address, settings.grpc_port, "--grpc-port"))
                command.append(f"--grpc-socket={self._listeners[-1].fileno()}")
        descriptors = tuple(listener.fileno() for listener in self._listeners)
        log_directory = directory / routes.DIRECTORY
        self._gateway = Child("gateway", command, log_directory, _BACKOFF_SECONDS, descriptors=descriptors)
        self._routes = self._reconciled()
        routes.write(directory / routes.FILE, self._routes)

    def run_gateway_as(self, user_id: int) -> None:
        self._gateway.run_as = RunAs(user_id)

    def children(self) -> list[Child]:
        """Return the child processes to keep running: the gateway and each pool that is not being stopped."""
        return [self._gateway, *(pool.child for pool in self._hosted.values() if pool.kill_at is None)]

    def stopping_children(self) -> list[Child]:
        """Return the processes that were told to stop and must not be restarted."""
        return [pool.child for pool in self._hosted.values() if pool.kill_at is not None]

    def reconcile(self) -> None:
        """Start, stop and remove pools so that they match the Managed HSM resources in Resource Manager.

        Then update the gateway's routing table.
        """
        try:
            current = self._reconciled()
            if current != self._routes:
                routes.write(self._directory / routes.FILE, current)
                self._routes = current
        except OSError as error:  # such as a full disk; the next round tries again
            _log.warning("the routing table was not updated", reason=error.strerror)

    def connection(self) -> dict[str, Any]:
        """Return the ``gateway`` section of connection.json, which tells clients how to use the proxy."""
        return {
            "proxy_url": f"http://127.0.0.1:{self._settings.proxy_port}",
            "ca_file": str(self._directory / cloud_settings.CA_CERTIFICATE),
            "tenant_id": self._tenant_id,
            "subscription_id": self._tenant_id,
            "hsm_name": self._settings.hsm_name,
            "hsm_url": f"https://{self._settings.hsm_name.lower()}.{azure_hosts.HSM_DOMAIN}",
            "identity_endpoint": f"http://{self._api_endpoint}{routes.MANAGED_IDENTITY_PATH}",
            "process_id": self._gateway.process_id,
        }

    def _reconciled(self) -> routes.Routes:
        self._read_wanted()
        hsms = {name: self._reconcile_one(name, hsm) for name, hsm in self._wanted.hsms.items()}
        first = self._routes.first_pool
        protected = first.purge_protection or (
            self._wanted.first_pool_purge_protection and request_purge_protection(self._directory)
        )
        hsms[first.name.lower()] = routes.HsmRoute(
            self._observer.status(),
            first.port,
            purge_protection=protected,
            partitions=self._partitions,
            firewall=self._first_pool_firewall(),
            policy_revision=self._policy_copies.update(self._directory, state.FIRST_POOL_GROUP, first.name),
        )
        pool_ports = self._ports.union(*(pool.ports for pool in self._hosted.values()))
        return replace(self._routes, hsms=hsms, pool_ports=tuple(sorted(pool_ports)))

    def _first_pool_firewall(self) -> Firewall:
        if self._is_unreadable:
            return Firewall()  # the pool keeps its file, and Resource Manager accepts no change
        return self._firewalls.update(self._directory, self._wanted.first_pool_network)

    def _reconcile_one(self, name: str, hsm: state.ManagedHsm) -> routes.HsmRoute:
        wanted, pool = hsm.wanted(time.time()), self._hosted.get(name)
        if pool and (wanted != "running" or pool.kill_at is not None):
            if not pool.stop():
                return routes.HsmRoute("stopping", instance_id=hsm.instance_id)
            del self._hosted[name]
            pool = None
        if wanted == "purged":
            self._purge(hsm)
        if wanted != "running":
            return routes.HsmRoute(wanted, instance_id=hsm.instance_id)
        directory = cloud_settings.hosted_directory(self._directory, name)
        revision = self._policy_copies.update(directory, hsm.group, name, hsm.instance_id)
        firewall = self._firewalls.update(directory, hsm.written, hsm.instance_id)
        if pool is None:
            if len(self._hosted) >= limits.MANAGED_HSMS_MAX:
                return routes.HsmRoute(
                    "starting", instance_id=hsm.instance_id, firewall=firewall, policy_revision=revision
                )
            pool = self._hosted[name] = _HostedPool(self._directory, name)
        protected = bool(hsm.purge_protection) and request_purge_protection(directory)
        return replace(
            pool.route(),
            purge_protection=protected,
            instance_id=hsm.instance_id,
            firewall=firewall,
            policy_revision=revision,
        )

    def _purge(self, hsm: state.ManagedHsm) -> None:
        if hsm.instance_id in self._purged:
            return
        directory = cloud_settings.hosted_directory(self._directory, hsm.name)
        if directory.exists():
            (self._directory / cloud_settings.LAST_PURGE_FILE).touch()
        for path in (directory, *directory.parent.glob(f".{directory.name}.new-*")):
            if path.exists():
                shutil.rmtree(path)
        for log in directory.parent.glob(f"{directory.name}.*log"):
            log.unlink()
        self._purged.add(hsm.instance_id)

    def _read_wanted(self) -> None:
        """Reload the list of Managed HSMs that should exist, if Resource Manager has changed its file.

        If the file is unreadable, the previous list is kept, so no pool is stopped.
        """
        file = self._directory / "token-issuer" / state.FILE
        try:
            status = file.lstat()
        except FileNotFoundError:
            return
        version = status.st_ino, status.st_mtime_ns, status.st_size
        if version != self._wanted_version:
            self._wanted_version = version
            try:
                self._wanted = state.read(file)
                self._is_unreadable = False
            except state.StateUnreadable as error:
                self._is_unreadable = True
                _log.error("resources are unreadable", reason=str(error))


def request_purge_protection(directory: Path) -> bool:
    """Tell each partition of a pool to enforce purge protection. Return False if it has no nodes yet."""
    nodes = [node for index in range(PARTITIONS) if (node := directory / "nodes" / str(index)).is_dir()]
    for node in nodes:
        with suppress(FileExistsError):  # O_EXCL follows no link, which the node's user could have created
            os.close(os.open(node / PURGE_PROTECTION_FILE, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o644))
    return bool(nodes)


def _listen(address: str, port: int, option: str = "--proxy-port") -> socket.socket:
    """Return a listening socket for the gateway.

    The supervisor keeps the socket open, so new connections are queued while the gateway restarts.
    """
    try:
        return socket.create_server((address, port), backlog=limits.GATEWAY_TUNNELS_MAX)
    except OSError as error:
        if error.errno == errno.EADDRNOTAVAIL:
            advice = "this machine does not have that address; choose another with mhsm up --listen ADDRESS"
            raise OSError(error.errno, advice, address) from None
        advice = f"the gateway's port is taken; free it, or choose another with mhsm up {option} PORT"
        raise OSError(errno.EADDRINUSE, advice, f"{address}:{port}") from None
