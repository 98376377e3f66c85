"""Runs a pool's processes on one machine: node agents, fabric controller, cloud process and gateway.

``python -m hsm_pool.node.supervisor --data-dir D`` restarts processes that exit and keeps connection.json up
to date. If it is killed, all its descendants are killed too. In a three-machine pool, each machine has its
own supervisor and one node.
"""

from __future__ import annotations

from hsm_pool.common import fast_imports

# isort: split

import argparse
import fcntl
import json
import os
import re
import selectors
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from hsm_pool import limits
from hsm_pool.client import development_client, node_settings, region_files
from hsm_pool.client.connection import CONNECTION_FORMAT, SUPERVISOR_LOCK
from hsm_pool.client.data_directory import (
    POOL_FORMAT,
    DirectoryRefused,
    local_nodes,
    node_directory,
    pool_settings,
    record_version,
)
from hsm_pool.cloud import settings as cloud_settings
from hsm_pool.common import logs, process_environment
from hsm_pool.common.atomic_write import remove_durably, write_atomically
from hsm_pool.common.settings import (
    ISSUER_TENANT,
    PAYMENT_HOST,
    PartitionSettings,
    RestSettings,
    TokenSettings,
)
from hsm_pool.identity.issuer_key_cache import KeyCache, stored_source
from hsm_pool.node.etcd import etcd_binary, store_member
from hsm_pool.node.files import damage, inventory, repair, table
from hsm_pool.node.provisioning import ports
from hsm_pool.node.provisioning.grpc_settings import grpc_settings, single_port_settings
from hsm_pool.node.provisioning.machines import ISSUER_URLS, REST_URL, Machines, remote_entry
from hsm_pool.node.supervision import firmware_renewal, installation, ownership, region_state
from hsm_pool.node.supervision import users as users_module
from hsm_pool.node.supervision.admission_policy_spare import AdmissionPolicySpare
from hsm_pool.node.supervision.bind_mounts import PathNotReachable, refresh_mounts
from hsm_pool.node.supervision.local_cloud import LocalCloud
from hsm_pool.node.supervision.processes import (
    Child,
    RunAs,
    SignalPipe,
    is_running,
    next_wait_seconds,
    rotate_log_if_full,
)
from hsm_pool.node.supervision.sandbox import NoSandbox, await_sandbox, wrap_in_sandbox
from hsm_pool.node.supervision.shared_port import CHECK_SECONDS, SharedPort
from hsm_pool.node.supervision.start_order import StartOrder
from hsm_pool.node.supervision.users import NotSeparated, Users
from hsm_pool.partition.crypto import secret_memory
from hsm_pool.partition.sandbox.confinement import HeldFiles
from hsm_pool.partition.sandbox.landlock import RESOLVER_FILES
from hsm_pool.pkcs11 import pins

fast_imports.finish_imports()

_BACKOFF_SECONDS = (0.1, 5.0)
_STOP_SECONDS = 15.0
_KILL_SECONDS = 5.0
_LOOP_SECONDS = 5.0
_INVENTORY_SECONDS = 5.0
_RENEWAL_CHECK_SECONDS = 5.0
_RENEWAL_RETRY_SECONDS = 600.0
_CONTROLLER_DELAY_SECONDS_MAX = 5.0
_LOCK_SECONDS = 1.0
_LOCK_POLL_SECONDS = 0.02
_LINE_BYTES_MAX = 64 * 1024
_MEASURES_MAX = 32
_TEXT_LENGTH_MAX = 64
_RECREATED_DIRECTORIES = ("partition", "store", "audit", "logs")
"""Node subdirectories that are recreated if missing, so restoring a node's identity files is enough."""

_log = logs.ProblemLogger()


class AgentReport(NamedTuple):
    """The status of a node's partition and etcd member, as the node agent reports it to the supervisor."""

    process_ids: dict[str, int | None]
    hardening: list[str]
    failures: dict[str, int]
    store_disk_lost: bool


_EMPTY_REPORT: Final = AgentReport({}, [], {}, store_disk_lost=False)


def parse_agent_report(line: bytes) -> AgentReport:
    """Raise ValueError if the line is not a valid "processes" event."""
    try:
        event = json.loads(line)
    except RecursionError:
        raise ValueError("the JSON in the node agent's status line is nested too deeply") from None
    if not isinstance(event, dict) or event.get("event") != "processes":
        raise ValueError("the node agent's status line must be a JSON object with 'event' set to 'processes'")
    ids, hardening = event.get("process_ids"), event.get("hardening")
    if not isinstance(ids, dict) or not isinstance(hardening, list) or len(hardening) > _MEASURES_MAX:
        raise ValueError(
            "in the node agent's status line, 'process_ids' must be an object, "
            f"and 'hardening' must be an array of at most {_MEASURES_MAX} entries"
        )
    report = event.get("failures")
    if not isinstance(report, dict):
        raise ValueError("'failures' in the node agent's status line must be a JSON object")
    found: dict[str, int | None] = {}
    failures: dict[str, int] = {}
    for name in ("partition", "store_member"):
        process_id = ids.get(name)
        if process_id is not None and (type(process_id) is not int or not 1 < process_id < 2**31):
            raise ValueError(f"process_ids.{name} must be a valid process id or null")
        count = report.get(name)
        if type(count) is not int or not 0 <= count < 2**31:
            raise ValueError(f"failures.{name} must be a non-negative 32-bit integer")
        found[name], failures[name] = process_id, count
    measures = [str(measure)[:_TEXT_LENGTH_MAX] for measure in hardening]
    return AgentReport(found, measures, failures, event.get("store_disk_lost") is True)


class Supervisor:
    """Starts and supervises a pool's processes on this machine. Use it on the main thread only."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._directory_status = directory.stat()
        self._damage_at_start = repair.before_start(directory)
        self._next_inventory_at = 0.0
        self._next_renewal_at = 0.0
        self._is_extension = table.is_extension(directory)
        self._policy_spare = AdmissionPolicySpare(directory)
        self._pool = pool_settings(directory)
        self._indexes = local_nodes(self._pool)
        if not self._indexes:
            raise DirectoryRefused(
                f"cannot start a pool from {directory}: it is an operator's directory, "
                "which is for managing a pool that runs on other machines"
            )
        # Read once: the disk of a node may be lost while the other two serve.
        self._partitions = node_settings.partitions(directory)
        for path in (self._node(index) / name for index in self._indexes for name in _RECREATED_DIRECTORIES):
            ownership.create_if_missing(path, 0o700, None)
        cloud_file = directory / "token-issuer" / "token-issuer.json"
        self._client_secret = ""
        if cloud_file.is_file():  # create it before owners are assigned
            self._client_secret = development_client.client_secret(cloud_file.parent)
        has_pin = cloud_file.is_file() and self._pool["format"] == POOL_FORMAT
        self._pin = pins.development_pin(directory) if has_pin else None
        cloud = cloud_settings.load(directory)
        ports.reserve_stored(directory)  # before _separate, whose mounts can hide other pools' directories
        has_cloud = cloud_settings.is_supported(directory)
        self._cloud = LocalCloud(directory, self._partitions[0]) if has_cloud else None
        self._single_port = {"single_port": single_port_settings(cloud.grpc_port)} if cloud.grpc_port else {}
        key_source = stored_source(directory)
        # Before _separate, whose mounts can also hide the issuer's CA file.
        fetcher_command = KeyCache(directory).prepare(key_source) if key_source else None
        trusting = _pass_on_trusted_cas(directory / "trusted-cas.crt") if cloud_file.is_file() else []
        self._users, self._not_separated = self._separate()
        users = self._users
        secret_memory.check_limit(drops_privileges=users is not None)
        if self._cloud and users:
            self._cloud.run_gateway_as(users.gateway)
        # On three machines each partition has its own address, so no port is shared.
        rest_port = ports.rest_port(directory) if ports.has_shared_port(directory) else None
        self._shared_port = SharedPort(rest_port, cloud.bound_address) if rest_port else None
        self._reports = [_EMPTY_REPORT] * len(self._indexes)
        self._agents = [
            Child(
                f"node-agent-{index}",
                self._agent_command(index),
                self._node(index) / "logs",
                _BACKOFF_SECONDS,
                pipe_output=True,
                run_as=users.agent_runs_as if users else None,
                rest_socket=self._shared_port.descriptor(index) if self._shared_port else None,
            )
            for index in self._indexes
        ]
        self._start_order = StartOrder()
        self._region_stopped = self._must_stop_region()
        self._controller: Child | None = None
        self._not_sandboxed = ""
        self._controller_process_id: int | None = None
        self._controller_files = HeldFiles(())
        self._cloud_process: list[Child] = []
        if cloud_file.is_file():
            command = [sys.executable, "-m", "hsm_pool.identity.issuer", "--settings", str(cloud_file)]
            for partition in self._entries():
                if partition["token_endpoint"]:
                    command += ["--partition", partition["token_endpoint"]]
            for partition in sorted(self._entries(), key=lambda entry: entry["index"] not in self._indexes):
                if partition["rest_endpoint"]:  # this machine's partition first
                    command += ["--rest", partition["rest_endpoint"]]
            if self._partitions[0].rest:
                command += ["--pool-url", self._pool_url(self._partitions[0].rest)]
            if self._cloud:
                command += ["--cloud", "--testing"] if self._partitions[0].testing else ["--cloud"]
            if self._cloud or cloud.hosted:
                first_pool = directory.parent.parent if cloud.hosted else directory
                command += [f"--first-pool={first_pool}", f"--hsm-name={cloud.hsm_name}"]
            runs_as = RunAs(users.token_issuer) if users else None
            logs = directory / "token-issuer"
            self._cloud_process = [
                Child("token-issuer", trusting + command, logs, _BACKOFF_SECONDS, run_as=runs_as)
            ]
        self._key_fetcher = [self._create_key_fetcher(fetcher_command)] if fetcher_command else []
        self._buffers: dict[int, bytes] = {}
        self._signals = SignalPipe()
        self._selector = selectors.DefaultSelector()

    def _agent_command(self, index: int) -> list[str]:
        file = node_settings.agent_file(self._directory, index)
        command = [sys.executable, "-m", "hsm_pool.node", "--settings", str(file)]
        if users := self._users:
            command += ["--partition-user", str(users.partition), "--store-user", str(users.store_member)]
        return command

    def _separate(self) -> tuple[Users | None, str]:
        """Set up separate Unix users. Return (users, ""), or (None, reason) if that is not possible."""
        member = node_settings.agent(self._directory, self._indexes[0]).store_member
        first = self._pool.get("first_user_id", limits.FIRST_USER_ID)
        binary = etcd_binary.configured_or_fallback(member.binary) if member else ""
        installation.export_paths(binary)  # before the mounts, which must include these paths
        try:
            return users_module.separate(self._directory, first, binary, self._partitions), ""
        except NotSeparated as why:
            _log.warning("users are not separated", reason=str(why))
            return None, str(why)

    def _create_controller(self) -> tuple[Child | None, str]:
        """Create the fabric controller's child process, and return (controller, reason).

        ``reason`` explains why the controller cannot run in a sandbox, or is "" if it can. In a three-machine
        pool, only the first machine runs the controller, so ``controller`` is None on the others.
        """
        directory = self._directory / "fabric"
        if 0 not in self._indexes:
            return None, ""
        settings_file = str(directory / "fabric.json")
        command = [sys.executable, "-m", "fabric_controller", "serve", "--settings", settings_file]
        run_as = RunAs(self._users.fabric_controller) if self._users else None
        why = ""
        try:
            command = wrap_in_sandbox(command, directory, run_as)
        except NoSandbox as reason:
            why = str(reason)
            _log.warning("the controller has no sandbox", reason=why)
        name = "fabric-controller"
        return Child(name, command, directory, _BACKOFF_SECONDS, pipe_output=not why, run_as=run_as), why

    def _create_key_fetcher(self, command: list[str]) -> Child:
        """Create the child process that fetches an external token issuer's public keys for the partitions."""
        cache, run_as = KeyCache(self._directory), None
        if self._users:
            cache.give_to(self._users.token_issuer)
            run_as = RunAs(self._users.token_issuer)
        return Child("key-fetcher", command, cache.directory, _BACKOFF_SECONDS, run_as=run_as)

    def _node(self, index: int) -> Path:
        return node_directory(self._directory, index)

    def start(self) -> None:
        """Start all child processes, except the fabric controller and node agents that must wait.

        While they are starting, test whether the controller's sandbox works on this machine.
        """
        record_version(self._directory)
        self._maintain_policy_directory()
        self._order_agents()
        for child in self._children():
            if child.due():
                self._start(child)
        self._controller, self._not_sandboxed = self._create_controller()
        inventory.record(self._directory)

    def _order_agents(self) -> None:
        if self._partitions[0].store.member_peer_urls:
            stores = (self._node(index) / "store" for index in self._indexes)
            self._start_order = StartOrder(zip(stores, self._agents, strict=True))

    def _must_stop_region(self) -> bool:
        files = (region_files.STOPPED_FILE, region_files.ERASE_FILE)
        return any((self._directory / name).exists() for name in files)

    def _apply_region_controls(self) -> bool:
        """Stop, erase or start this pool's region as requested. Return whether it was stopped or started."""
        was_stopped = self._region_stopped
        self._region_stopped = self._must_stop_region()
        if self._region_stopped and not was_stopped:
            self._kill_region()
        elif was_stopped and not self._region_stopped:
            self._order_agents()
        if self._region_stopped and (self._directory / region_files.ERASE_FILE).exists():
            try:
                region_state.erase(self._directory)
                remove_durably(self._directory / region_files.ERASE_FILE)
            except OSError as error:  # the region stays down, and the next round tries again
                _log.warning("the lost region's state was not deleted", reason=error.strerror)
        return self._region_stopped != was_stopped

    def _kill_region(self) -> None:
        descendants = [self._controller_process_id]
        for report in self._reports:
            descendants += report.process_ids.values()
        for child in self._region_children():
            child.kill()
            self._forget(child)
            child.process = None
            child.failures = 0
            child.start_at = time.monotonic()
        deadline = time.monotonic() + _KILL_SECONDS
        while any(map(is_running, filter(None, descendants))) and time.monotonic() < deadline:
            time.sleep(_LOCK_POLL_SECONDS)
        if self._shared_port:
            for index in self._indexes:
                self._shared_port.stop_listening(index)

    def delay_controller(self) -> None:
        """Postpone the controller's start until SIGUSR1 or a timeout. Call this before :meth:`run`."""
        controller = self._controller
        if controller is None:
            return

        def make_due(*_: object) -> None:
            if not controller.started_at:
                controller.start_at = time.monotonic()

        controller.start_at = time.monotonic() + _CONTROLLER_DELAY_SECONDS_MAX
        signal.signal(signal.SIGUSR1, make_due)  # the signal also wakes the loop

    def run(self) -> int:
        """Supervise all children until SIGTERM or the loss of the data directory. Return the exit code."""
        self._selector.register(self._signals.reader, selectors.EVENT_READ)
        changed = True
        while not self._signals.stopping:
            if self._directory_is_gone():
                _log.error("stopping: the data directory was moved or removed", path=str(self._directory))
                self._stop()
                return 1
            rotate_log_if_full(self._directory, "supervisor")
            self._maintain_policy_directory()
            self._renew_controller_sandbox()
            changed = self._apply_region_controls() or changed
            if self._cloud:
                self._cloud.reconcile()
                self._update_inventory()
            children = self._children()
            for child in children:
                # Poll only once: a child that exits just after this is cleaned up in the next iteration.
                ended = child.process is not None and child.process.poll() is not None
                if ended:
                    self._forget(child)
                changed = child.settle() or changed
                child.rotate_log_if_full()
                if ended and child.reap():
                    changed = True
                    _log.warning("exited", name=child.name)
                if child.due():
                    self._start(child)
                    changed = True
            self._start_order.poll()
            longest = self._start_order.wait_seconds(CHECK_SECONDS if self._shared_port else _LOOP_SECONDS)
            for key, _ in self._selector.select(next_wait_seconds(children, longest)):
                if key.fd == self._signals.reader:
                    self._signals.drain()
                else:
                    changed = self._read(key.fd, key.data) or changed
            if self._shared_port:
                self._shared_port.poll([report.process_ids.get("partition") for report in self._reports])
            changed = changed and not self._write_connection()
        self._stop()
        inventory.record(self._directory)
        (self._directory / "connection.json").unlink(missing_ok=True)
        return 0

    def _maintain_policy_directory(self) -> None:
        if self._is_extension:
            return  # it gets its admission policy and firmware repository from the primary
        self._policy_spare.update()
        if time.monotonic() >= self._next_renewal_at:
            self._next_renewal_at = time.monotonic() + _RENEWAL_CHECK_SECONDS
            if failure := firmware_renewal.renew_if_due(self._directory):
                _log.warning("the development firmware repository was not renewed", reason=failure)
                self._next_renewal_at += _RENEWAL_RETRY_SECONDS

    def _renew_controller_sandbox(self) -> None:
        """Restart the controller if its sandbox has an outdated hosts file. It resumes its work."""
        if self._controller and self._controller.process and self._controller_files.replaced():
            self._controller.process.terminate()

    def _update_inventory(self) -> None:
        if time.monotonic() >= self._next_inventory_at:
            self._next_inventory_at = time.monotonic() + _INVENTORY_SECONDS
            inventory.record_cloud_state(self._directory)

    def _directory_is_gone(self) -> bool:
        try:
            return not os.path.samestat(self._directory.stat(), self._directory_status)
        except OSError as error:  # other errors, such as a failing disk's, may be temporary
            return isinstance(error, FileNotFoundError | NotADirectoryError)

    def _region_children(self) -> list[Child]:
        return [*self._agents, *filter(None, [self._controller])]

    def _children(self) -> list[Child]:
        region = [] if self._region_stopped else self._region_children()
        cloud = self._cloud.children() if self._cloud else ()
        return [*region, *self._cloud_process, *self._key_fetcher, *cloud]

    def _start(self, child: Child) -> None:
        if needed := self._damaged_files_of(child):
            _log.warning("cannot start process", name=child.name, reason=damage.describe(needed))
            child.skip_start()
            return
        self._prepare(child)
        if child is self._controller and len(self._indexes) == 1:  # it may look up the other machines' names
            self._controller_files = HeldFiles(RESOLVER_FILES)
        child.start()
        self._follow(child)

    def _damaged_files_of(self, child: Child) -> list[damage.Damage]:
        """Return the files without which a child must not start, because it might use defaults instead."""
        if child in self._agents:
            prefix = f"nodes/{self._indexes[self._agents.index(child)]}/"
        elif child in self._cloud_process:
            prefix = "token-issuer/"
        else:
            return []
        found = self._damage_at_start
        if child.started_at:
            found = damage.find(self._directory, self._pool, prefix)
        return [each for each in found if each.stops and each.name.startswith(prefix)]

    def _stop(self) -> None:
        children = [*self._children(), *(self._cloud.stopping_children() if self._cloud else ())]
        for child in children:
            if child.process:
                child.process.terminate()
        for child in children:
            child.stop(_STOP_SECONDS)

    def _prepare(self, child: Child) -> None:
        """Prepare to restart a child, in case a directory was lost or replaced while the pool was running."""
        if not child.started_at:
            return
        if child in self._agents:
            with suppress(OSError):  # the start then fails, logs the missing file and is retried
                node = self._node(self._indexes[self._agents.index(child)])
                users_module.recreate_log_directory(node, self._users)
        try:
            refresh_mounts()
        except (PathNotReachable, OSError) as error:  # being replaced; the next start retries
            _log.warning("a path is not accessible to other users", name=child.name, path=str(error))

    def _follow(self, child: Child) -> None:
        if child.process is None:
            return
        output = child.process.stdout
        if child is self._controller:
            self._controller_process_id = await_sandbox(output.fileno()) if output else child.process.pid
        elif output:
            os.set_blocking(output.fileno(), False)
            self._selector.register(output, selectors.EVENT_READ, data=child)

    def _forget(self, child: Child) -> None:
        if child.process and child.process.stdout:
            descriptor = child.process.stdout.fileno()
            if descriptor in self._selector.get_map():
                self._selector.unregister(descriptor)
            self._buffers.pop(descriptor, None)
            child.process.stdout.close()
        if child is self._controller:
            self._controller_process_id = None
        elif child in self._agents:
            index = self._agents.index(child)
            self._reports[index] = self._reports[index]._replace(process_ids={})

    def _read(self, descriptor: int, child: Child) -> bool:
        """Read the process ids that a node agent has printed.

        Return whether a new report arrived, which means that the process ids may have changed.
        """
        try:
            data = os.read(descriptor, _LINE_BYTES_MAX)
        except BlockingIOError:
            return False
        if not data:
            self._selector.unregister(descriptor)
            return False
        index = self._agents.index(child)
        *lines, rest = (self._buffers.get(descriptor, b"") + data).split(b"\n")
        self._buffers[descriptor] = rest[-_LINE_BYTES_MAX:]
        for line in lines:
            try:
                self._reports[index] = parse_agent_report(line)
            except ValueError as error:
                # The agent runs as another user; its output must not be able to crash the supervisor.
                _log.warning("invalid output from node agent", name=child.name, reason=str(error))
        if len(self._indexes) < limits.PARTITIONS:
            store_member.mark_identity_used(self._node(self._indexes[index]))
        return bool(lines)

    def _token_issuer(self, tokens: TokenSettings | None) -> dict[str, Any] | None:
        if tokens is None:
            return None
        issuer = {"issuer": tokens.issuer, "audience": tokens.audience}
        if urls := self._pool.get(ISSUER_URLS):
            issuer |= {"urls": urls, "local_url": urls[self._indexes[0]]}
        if self._cloud_process:
            return {**issuer, "process_id": self._cloud_process[0].process_id}
        # An extension uses the issuer of its primary, so it has no process of its own.
        if (self._directory / region_state.REGION_FILE).exists():
            return issuer
        return None

    def _rest(self, settings: PartitionSettings) -> dict[str, str] | None:
        """Return the connection file's ``rest`` object: the URL and credentials for Azure SDK clients."""
        if settings.rest is None or settings.tokens is None or not self._cloud_process:
            return None
        return {
            "url": self._pool_url(settings.rest),
            "ca_file": str(self._directory / "pki" / "client-ca.crt"),
            "authority": settings.tokens.issuer,
            "tenant_id": ISSUER_TENANT,
            "client_id": development_client.object_id(self._pool["pool_id"], development_client.NAME),
            "client_secret": self._client_secret,
        }

    def _payment(self) -> dict[str, Any]:
        """Return the connection file's ``payment`` field, which exists only if the Payment HSM is on."""
        found = [settings.payment for settings in self._partitions if settings.payment]
        if not found:
            return {}
        host = self._directory / "clients" / PAYMENT_HOST
        payment = {
            "endpoint": found[0].shared_endpoint,
            "ca_file": str(self._directory / "pki" / "client-ca.crt"),
            "certificate_file": f"{host}.crt",
            "key_file": f"{host}.key",
            "endpoints": [entry.endpoint for entry in found],
            "plain_endpoint": found[0].plain_endpoint,
            "header_bytes": found[0].header_bytes,
        }
        return {"payment": payment}

    def _pool_url(self, rest: RestSettings) -> str:
        """Return the URL of the name or port that all partitions share, or else of the port in ``rest``."""
        return self._pool.get(REST_URL) or f"https://{(self._shared_port or rest).endpoint}"

    def _write_connection(self) -> bool:
        """Write connection.json and return whether that succeeded.

        A write error is not raised, because a full disk must not stop the pool.
        """
        try:
            content = json.dumps(self._connection(), indent=2) + "\n"
            write_atomically(self._directory / "connection.json", content.encode())
        except OSError:
            return False
        return True

    def _entries(self) -> list[dict[str, Any]]:
        """Return the partitions for connection.json. One on another machine has only its endpoints."""
        here = {
            settings.index: remote_entry(settings) | self._local_fields(position, settings)
            for position, settings in enumerate(self._partitions)
        }
        return [here.get(entry["index"], entry) for entry in self._pool.get("partitions", here.values())]

    def _local_fields(self, position: int, settings: PartitionSettings) -> dict[str, Any]:
        report, agent, node = self._reports[position], self._agents[position], self._node(settings.index)
        return {
            "metrics_endpoint": settings.metrics_endpoint,
            "data_directory": str(node),
            "log_directory": str(node / "logs"),
            "process_ids": {
                "node_agent": agent.process_id,
                "partition": report.process_ids.get("partition"),
                "store_member": report.process_ids.get("store_member"),
            },
            "node_agent_hardening": report.hardening,
            "failures": {"node_agent": agent.failures, **report.failures},
            "store_disk_lost": report.store_disk_lost,
        }

    def _fabric_controller(self) -> dict[str, Any]:
        if self._controller is None:
            return {"process_id": None}
        directory = self._directory / "fabric"
        return {
            "process_id": self._controller_process_id,
            "sandbox": {"bubblewrap": not self._not_sandboxed, "reason": self._not_sandboxed},
            "data_directory": str(directory),
            "certificate_file": str(directory / "controller.crt"),
            "key_file": str(directory / "controller.key"),
            "ca_file": str(directory / "controller-trusted.crt"),
        }

    def _failures(self) -> dict[str, int]:
        failures = {}
        if self._cloud_process:
            failures["cloud_process"] = self._cloud_process[0].failures
        if self._cloud:
            failures["gateway"] = self._cloud.gateway_failures
        return failures

    def _clients(self) -> list[str]:
        """Return the names of the clients whose certificates are stored on this machine."""
        if self._pool["format"] == POOL_FORMAT:
            return ["administrator", "application"]
        return [Machines.client(self._indexes[0])]

    def _connection(self) -> dict[str, Any]:
        directory = self._directory
        partitions = self._partitions
        store, entries = partitions[0].store, self._entries()
        return {
            "format": CONNECTION_FORMAT,
            "pool_id": self._pool["pool_id"],
            "data_directory": str(directory),
            "attended": self._pool["attended"],
            "client_ca_file": str(directory / "pki" / "client-ca.crt"),
            "clients": {
                name: {
                    "certificate_file": str(directory / "clients" / f"{name}.crt"),
                    "key_file": str(directory / "clients" / f"{name}.key"),
                }
                for name in self._clients()
            },
            "partitions": entries,
            "grpc": grpc_settings(entries) | self._single_port,
            "token_issuer": self._token_issuer(partitions[0].tokens),
            "rest": self._rest(partitions[0]),
            "gateway": self._cloud.connection() if self._cloud else None,
            **self._payment(),
            "pkcs11": {"pin": self._pin.reveal().decode()} if self._pin else None,
            "store": {
                "ca_file": store.identity.ca_file,
                "certificate_file": store.identity.certificate_file,
                "key_file": store.identity.key_file,
                "prefix": store.prefix,
            },
            "fabric_controller": self._fabric_controller(),
            **({"region_stopped": True} if self._region_stopped else {}),
            "supervisor": {"process_id": os.getpid(), "host": os.uname().nodename},
            "failures": self._failures(),
            "users": {"separated": self._users is not None, "reason": self._not_separated},
            "disabled_hardening": process_environment.disabled_measures(),
        }


def _pass_on_trusted_cas(copy: Path) -> list[str]:
    """Return a command prefix that sets SSL_CERT_FILE to a copy of its file, which any user can read."""
    source = Path(os.environ.get("SSL_CERT_FILE", ""))
    if not (os.access(source, os.R_OK) and source.is_file()):
        return []
    # A PEM file can also contain a private key.
    certificates = re.findall(
        rb"-----BEGIN CERTIFICATE-----[^-]*+-----END CERTIFICATE-----", source.read_bytes()
    )
    write_atomically(copy, b"\n".join([*certificates, b""]), 0o644)
    return ["env", f"SSL_CERT_FILE={copy}"]


def _lock(directory: Path) -> None:
    """Lock the data directory until this process exits, and write the process id to the lock file.

    If the lock is taken, retry for a short time. Another process may hold it only briefly, to check whether a
    supervisor is running.
    """
    lock = os.open(directory / SUPERVISOR_LOCK, os.O_RDWR | os.O_CREAT, 0o600)
    deadline = time.monotonic() + _LOCK_SECONDS
    while True:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            break
        except BlockingIOError:
            if time.monotonic() > deadline:
                sys.exit("supervisor: this pool is running already")
            time.sleep(_LOCK_POLL_SECONDS)
    os.ftruncate(lock, 0)
    os.write(lock, str(os.getpid()).encode())


def main() -> int:
    """Run the supervisor, or exit if the pool already has one."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data-dir", type=Path, required=True)
    parser.add_argument("--delay-controller", action="store_true", help="Start the controller on SIGUSR1.")
    arguments = parser.parse_args()
    directory = arguments.data_dir.absolute()
    # The sandboxes allow reading PYTHONPATH, and the processes run in "/", so "." would expose every file.
    if import_path := list(filter(os.path.isabs, os.environ.pop("PYTHONPATH", "").split(os.pathsep))):
        os.environ["PYTHONPATH"] = os.pathsep.join(import_path)
    try:
        _lock(directory)
        os.umask(0o022)  # private files are created with explicit modes
        supervisor = Supervisor(directory)
        supervisor.start()
    except OSError as error:  # mhsm up shows the last line
        sys.exit(f"supervisor: {error.filename or directory}: {error.strerror}")
    except (ValueError, DirectoryRefused) as error:
        sys.exit(f"supervisor: {error}")
    if arguments.delay_controller:
        supervisor.delay_controller()
    return supervisor.run()


if __name__ == "__main__":
    sys.exit(main())
