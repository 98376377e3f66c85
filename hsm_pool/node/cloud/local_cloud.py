"""Runs the processes of the simulated Azure cloud: the gateway, and one pool for each Managed HSM.

This module runs in the supervisor. It starts and stops pools to match the Managed HSM resources that Resource
Manager has stored, and publishes their status and ports in the gateway's routing table.
"""

from __future__ import annotations

import errno
import os
import socket
import time
from dataclasses import replace
from pathlib import Path
from typing import Any, Literal

from hsm_pool import limits
from hsm_pool.client.azure.proxy_settings import ProxySettings
from hsm_pool.client.region_files import RegionFiles
from hsm_pool.cloud.resource_manager import state
from hsm_pool.cloud.resource_manager.fields import DEFAULT_LOCATION
from hsm_pool.cloud.routing import routes
from hsm_pool.common import logs
from hsm_pool.common import settings as settings_module
from hsm_pool.common.azure import azure_hosts, strictness
from hsm_pool.common.azure.firewall import Firewall
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.common.guids import GUID
from hsm_pool.common.process import interpreter
from hsm_pool.common.settings import PartitionSettings, TokenIssuerSettings
from hsm_pool.data_directory import cloud_settings
from hsm_pool.data_directory.issuer_files import tenant_id_of
from hsm_pool.data_directory.purge_protection import is_purge_protection_requested, request_purge_protection
from hsm_pool.node.cloud import cloud_certificates
from hsm_pool.node.cloud.extension import Extension
from hsm_pool.node.cloud.firewall_files import FirewallFiles
from hsm_pool.node.cloud.hosted_pools import (
    BACKOFF_SECONDS,
    HostedPool,
    Observer,
    delete_pool,
    partition_ports,
)
from hsm_pool.node.cloud.policy_copies import PolicyCopies
from hsm_pool.node.process_control.processes import Child, RunAs
from hsm_pool.node.provisioning import ports

_log = logs.ProblemLogger()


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


class LocalCloud:
    """Runs the gateway, and a pool for each Managed HSM created through Resource Manager.

    Use this class only on the main thread. The ports of the first pool, in ``directory``, must be reserved.

    The constructor writes files to the data directory, so call it before the supervisor assigns that
    directory's files to the pool's users.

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
            has_external_store=not partition.store.member_peer_urls,
        )
        api_port = int(issuer.endpoint.rpartition(":")[2])
        self._routes = routes.Routes(
            api_port,
            first_pool,
            settings.managed_hsms_max,
            settings.allowed_hosts,
            webhook_hosts=settings.webhook_hosts,
            strict_rules=strictness.enforced_rules(partition),
            loopback_webhooks=not (settings.webhook_hosts or settings.is_exposed),
        )
        self._ports = {first_pool.port, *ports.own_ports(directory)}
        self._partitions = partition_ports(directory)
        self._observer = Observer(directory, _status_before_restart(directory))
        self._hosted: dict[str, HostedPool] = {}
        self._extensions: dict[str, Extension] = {}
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
        if settings.allowed_hosts:
            self._proxies = ProxySettings.inherit(os.environ).to_socket()
            command.append(f"--proxies={self._proxies.fileno()}")
            descriptors += (self._proxies.fileno(),)
        log_directory = directory / routes.DIRECTORY
        self._gateway = Child("gateway", command, log_directory, BACKOFF_SECONDS, descriptors=descriptors)
        self._routes = self._reconciled()
        routes.write(directory / routes.FILE, self._routes)

    def run_gateway_as(self, user_id: int) -> None:
        """Set the user of the gateway and of the links between regions. Both relay only ciphertext."""
        self._gateway.run_as = RunAs(user_id)

    @property
    def gateway_failures(self) -> int:
        return self._gateway.failures

    def children(self) -> list[Child]:
        """Return the child processes to keep running: all but the pools that are being stopped."""
        links = [extension.link for extension in self._extensions.values() if extension.link]
        return [self._gateway, *(pool.child for pool in self._pools() if pool.kill_at is None), *links]

    def stopping_children(self) -> list[Child]:
        """Return the processes that were told to stop and must not be restarted."""
        return [pool.child for pool in self._pools() if pool.kill_at is not None]

    def _pools(self) -> list[HostedPool]:
        extensions = [extension.pool for extension in self._extensions.values() if extension.pool]
        return [*self._hosted.values(), *extensions]

    def _extension(self, hsm_name: str) -> Extension:
        if hsm_name not in self._extensions:
            self._extensions[hsm_name] = Extension(RegionFiles(self._directory, hsm_name))
        return self._extensions[hsm_name]

    def reconcile(self) -> None:
        """Start, stop and remove pools to match Resource Manager, and update the routing table."""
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
        if self._wanted.first_pool_purge_protection:
            request_purge_protection(self._directory)
        protected = first.purge_protection or is_purge_protection_requested(self._directory)
        route = routes.HsmRoute(
            self._observer.status(),
            first.port,
            purge_protection=protected,
            partitions=self._partitions,
            firewall=self._first_pool_firewall(),
            policy_revision=self._policy_copies.update(self._directory, state.FIRST_POOL_GROUP, first.name),
        )
        extension = self._extension(first.name)
        wanted = self._wanted.first_pool_extension
        if self._is_unreadable:
            wanted = extension.current
        hsms[first.name.lower()] = extension.reconcile(wanted, route, DEFAULT_LOCATION, self._gateway.run_as)
        pool_ports = self._ports.union(*(pool.ports for pool in self._pools()))
        return replace(self._routes, hsms=hsms, pool_ports=tuple(sorted(pool_ports)))

    def _first_pool_firewall(self) -> Firewall:
        if self._is_unreadable:
            return Firewall()  # the pool keeps its file, and Resource Manager accepts no change
        return self._firewalls.update(self._directory, self._wanted.first_pool_network)

    def _reconcile_one(self, name: str, hsm: state.ManagedHsm) -> routes.HsmRoute:
        extension = self._extension(hsm.name)
        wanted = hsm.wanted(time.time())
        if wanted == "running":
            route = self._reconcile_pool(name, hsm, wanted)
            return extension.reconcile(hsm.extension, route, hsm.location, self._gateway.run_as)
        if extension.current is None:
            return self._reconcile_pool(name, hsm, wanted)
        # A deleted Managed HSM can be recovered, so its primary runs until it has the extension's changes.
        if wanted == "purged":
            extension.discard()
        route = extension.reconcile(
            None, self._reconcile_pool(name, hsm, "running"), hsm.location, self._gateway.run_as
        )
        return replace(route, status="stopping")

    def _reconcile_pool(
        self, name: str, hsm: state.ManagedHsm, wanted: Literal["running", "stopped", "purged"]
    ) -> routes.HsmRoute:
        pool = self._hosted.get(name)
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
            command = interpreter.module_command(
                "hsm_pool.node.cloud.hosted_pool", f"--first-pool={self._directory}"
            )
            pool = self._hosted[name] = HostedPool(directory, [*command, f"--name={name}"])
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
            write_atomically(self._directory / cloud_settings.LAST_PURGE_FILE, b"")
        delete_pool(directory)
        RegionFiles(self._directory, hsm.name).loss_file.unlink(missing_ok=True)
        self._extensions.pop(hsm.name, None)
        self._purged.add(hsm.instance_id)

    def _read_wanted(self) -> None:
        """Reload the list of Managed HSMs that should exist, if Resource Manager has changed its file.

        If the file is unreadable, the previous list is kept, so no pool is stopped.
        """
        file = self._directory / "token-issuer" / state.FILE
        try:
            status = file.lstat()
        except FileNotFoundError:
            # Only a file that was read can order the removal of a region or of network rules.
            if self._wanted_version is None:
                self._is_unreadable = True
            return
        version = status.st_ino, status.st_mtime_ns, status.st_size
        if version != self._wanted_version:
            self._wanted_version = version
            try:
                self._wanted = state.read(file, must_exist=True)
                self._is_unreadable = False
            except state.StateUnreadable as error:
                self._is_unreadable = True
                _log.error("resources are unreadable", reason=str(error))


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
