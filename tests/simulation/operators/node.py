"""One partition of the product with all its services, and the part of a node agent that restarts it."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from hsm_pool.client.calls import ATTEMPT_SECONDS, Call
from hsm_pool.common.settings import PartitionSettings
from hsm_pool.partition import start_checks
from hsm_pool.partition.api.grpc.backup_service import BackupService
from hsm_pool.partition.api.grpc.crypto_service import CryptoService
from hsm_pool.partition.api.grpc.enclave_service import EnclaveService
from hsm_pool.partition.api.grpc.key_service import KeyService
from hsm_pool.partition.api.grpc.plane_services import PeerService
from hsm_pool.partition.api.grpc.region_service import RegionService
from hsm_pool.partition.api.grpc.security_domain_service import SecurityDomainService
from hsm_pool.partition.api.grpc.testing_service import TestingService
from hsm_pool.partition.ceremony.ceremonies import Ceremonies
from hsm_pool.partition.firmware import locations
from hsm_pool.partition.firmware.slots import INSTALLED, Slots
from hsm_pool.partition.runtime.command_counter import CommandCounter
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.runtime.peer_client import PeerKeyTransfer
from hsm_pool.partition.services.admin.controller import Commands
from hsm_pool.partition.services.registry import Services
from hsm_pool.partition.store import chain
from hsm_pool.partition.store.etcd_client import CALL_SECONDS, Committed, EtcdError
from hsm_pool.partition.store.sealing import PoolKeys
from tests.simulation.operators import network
from tests.simulation.operators.environment import DISKS
from tests.simulation.scheduler import Machine
from tests.simulation.store import Link, NetworkFaults

if TYPE_CHECKING:
    from tests.simulation.operators.pool import Pool

_RESTART_SECONDS = 0.05


class Node:
    def __init__(self, pool: Pool, settings: PartitionSettings) -> None:
        self.pool = pool
        self.settings = settings
        self.index = settings.index
        self.scheduler = pool.scheduler
        self.machine: Any = None
        self.partition: Any = None
        """None while no process listens."""
        self.is_isolated = False
        self.firmware_version = INSTALLED
        self.after_commits: list[Callable[[], None]] = []
        """What happens after each of the partition's next commits, before it gets the store's response."""
        self.admission_number = 0
        for endpoint in (settings.client_endpoint, settings.peer_endpoint, settings.enclave_endpoint):
            network.LISTENERS[endpoint] = self

    def __str__(self) -> str:
        return f"{self.pool.name}/{self.index}"

    @property
    def state(self) -> str:
        return self.partition.state.name if self.partition else "DOWN"

    @property
    def serves(self) -> bool:
        return self.partition is not None and self.services.pool_status.is_healthy()

    @property
    def is_busy(self) -> bool:
        """Whether it is handling a request. The name of such a task is the method's path."""
        return self.machine is not None and any(task.name[0] == "/" for task in self.machine.tasks)

    @property
    def replica(self) -> Any:
        runtime = self.partition and self.partition.status.runtime
        return runtime.replica if runtime else None

    def keyring(self) -> PoolKeys | None:
        runtime = self.partition and self.partition.status.runtime
        return runtime.keyring() if runtime else None

    def call(self, call: Call[Any], client: str = "administrator") -> Any:
        """Send one RPC, without retries."""
        stub = call.stub(network.Channel(self.settings.client_endpoint, self.pool.certificates[client]))
        try:
            return call.parse(getattr(stub, call.method)(call.request, ATTEMPT_SECONDS[call.kind]))
        except network.CallFailed as error:
            raise call.failed(error) from None

    def start(self) -> None:
        if self.machine:
            return
        image = Slots(Path(locations.settings_of(self.settings).directory)).starting()
        self.firmware_version = int(image.name) if image else INSTALLED
        self.machine = Machine(str(self))
        self.machine.node = self
        self.machine.firmware_version = self.firmware_version
        self.scheduler.spawn(self.machine, self._boot, "boot")

    def kill(self) -> None:
        self.scheduler.after(0, self._kill)
        self.scheduler.sleep(0.001)

    def exit(self) -> None:
        """End the process once it has responded, and start another."""
        self.scheduler.after(_RESTART_SECONDS, self._kill)
        self.scheduler.after(2 * _RESTART_SECONDS, self.start)

    def _kill(self) -> None:
        if self.machine is None:
            return
        self.scheduler.kill(self.machine)
        DISKS.crash(self.machine)
        self.machine = None
        self.partition = None

    def start_empty(self, incarnation: int) -> None:
        self.kill()
        directory = Path(self.settings.data_directory)
        shutil.rmtree(directory)
        directory.mkdir()
        (directory / "incarnation").write_text(str(incarnation - 1))
        self.start()

    def _boot(self) -> None:
        try:
            fault = start_checks.find_fault(self.settings)
        except start_checks.MustRestart:
            self.exit()
            return
        transfer = PeerKeyTransfer(self.settings)
        partition = Partition(self.settings, transfer, None, _StoreLink(self))
        partition.receipt_feed.publish = partial(self.pool.receipts.send, self)
        transfer.on_refused = partition.on_refused_by_peer
        self.services = Services(partition, Ceremonies(partition))
        self.adapters = {type(each).__name__: each for each in _adapters(partition, self.services)}
        if fault:
            partition.faults.withdraw(fault)
        self.partition = partition
        partition.start()


def _adapters(partition: Partition, services: Services) -> tuple[object, ...]:
    settings = partition.settings
    commands = Commands(partition, CommandCounter(Path(settings.data_directory)))
    return (
        BackupService(settings.index, services.backups),
        CryptoService(services.crypto, services.secure_wraps, services.translate, None),
        EnclaveService(commands, services.pool_status.is_healthy),
        KeyService(
            services.objects, services.keys, services.key_creation, services.key_releases, services.backups
        ),
        PeerService(partition, services.compatibility),
        RegionService(services.regions),
        SecurityDomainService(settings.index, services.security_domain),
        TestingService(services),
    )


class _StoreLink(Link):
    def __init__(self, node: Node) -> None:
        super().__init__(node.pool.store, node.machine, NetworkFaults())
        self._node = node

    def transact(self, compare_key: Any, compare_value: Any, puts: Any, *rest: Any, **named: Any) -> Any:
        node = self._node
        node.pool.store.learn_keys(node.keyring())
        result = super().transact(compare_key, compare_value, puts, *rest, **named)
        if chain.HEAD_KEY in puts and isinstance(result, Committed) and node.after_commits:
            node.after_commits.pop(0)()
        return result

    def watch(self, start_revision: int, stop: Any) -> Iterator[Any]:
        for revision in super().watch(start_revision, stop):
            while self._node.is_isolated:
                self._scheduler.sleep(0.2)
            yield revision

    def _call(self, execute: Any, seconds: float) -> Any:
        if self._node.is_isolated:
            self._scheduler.sleep(CALL_SECONDS)
            raise EtcdError("no response in time")
        return super()._call(execute, seconds)
