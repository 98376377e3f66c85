"""Three nodes, their store and their fabric controller."""

from __future__ import annotations

import shutil
from collections import Counter, defaultdict
from dataclasses import replace
from pathlib import Path
from typing import Any

from fabric_controller import settings as fabric_settings
from fabric_controller.enclave_client import EnclaveClient
from fabric_controller.journal import Journal
from fabric_controller.observe import PoolSnapshot, initial_snapshot, observe
from hsm_pool.common import settings
from hsm_pool.common.azure import region
from hsm_pool.common.files import spare_files
from hsm_pool.data_directory.pool_files import OWNER_ROOT, PLATFORM_ROOT
from hsm_pool.node.provisioning.layout import NewPool, provision
from tests.simulation import stand_ins
from tests.simulation.operators.node import Node
from tests.simulation.operators.recorded_store import RecordedStore
from tests.simulation.receipts import ReceiptNetwork
from tests.simulation.scheduler import Scheduler


class Layout:
    """A new pool's certificates and settings."""

    def __init__(self, directory: Path, new: NewPool) -> None:
        self.directory = directory
        provision(directory, new)
        self.partitions = [self._partition(directory / f"nodes/{index}") for index in range(3)]
        self.fabric = fabric_settings.load(directory / "fabric/fabric.json")

    @staticmethod
    def _partition(node: Path) -> settings.PartitionSettings:
        loaded = settings.load(settings.PartitionSettings, node / "partition.json")
        return replace(loaded, store=replace(loaded.store, member_peer_urls=()))

    def erase(self) -> None:
        """Remove what an earlier pool has left."""


class SharedLayout(Layout):
    """A layout with a firmware repository, which all histories use."""

    def __init__(self, directory: Path, pool_id: str, primary: Path | None = None) -> None:
        super().__init__(directory, NewPool(False, 90, "etcd", tokens=None, pool_id=pool_id, primary=primary))

    @staticmethod
    def _partition(node: Path) -> settings.PartitionSettings:
        root = node / "root.json"
        root.touch()
        return replace(
            Layout._partition(node),
            testing=True,  # confirms an image sooner
            firmware=settings.FirmwareSettings(str(node), str(root), str(node / "firmware")),
        )

    def erase(self) -> None:
        for partition in self.partitions:
            shutil.rmtree(partition.data_directory, ignore_errors=True)
            shutil.rmtree(partition.firmware.directory, ignore_errors=True)
            Path(partition.firmware.directory).mkdir()


class Pool:
    """A new pool. It erases what an earlier one has left in the layout."""

    def __init__(self, layout: Layout, scheduler: Scheduler, options: dict[str, Any]) -> None:
        self.directory = layout.directory
        self.name = layout.directory.name
        self.scheduler = scheduler
        self.store = RecordedStore(scheduler)
        self.receipts = ReceiptNetwork(
            scheduler, lambda: [n for n in self.nodes if not n.is_isolated], Counter()
        )
        self.certificates = {file.stem: file.read_bytes() for file in self.directory.glob("clients/*.crt")}
        self._region_file = self.directory / "policy" / region.FILE
        spare_files.remove(self._region_file)
        layout.erase()
        self.nodes = [Node(self, replace(each, **options)) for each in layout.partitions]
        for node in self.nodes:
            node.start()
        journal = self.directory / "journal"
        shutil.rmtree(journal, ignore_errors=True)
        journal.mkdir()
        self.journal = Journal(journal, range(3))
        self.journal_lock = stand_ins.Lock()
        """The journal's file lock does not exclude the tasks of one process."""
        self.enclave = EnclaveClient(layout.fabric)
        self.failed_images: defaultdict[int, set[int]] = defaultdict(set)
        """By version, the partitions that have reported a fault to the controller."""
        self._snapshot = initial_snapshot(range(3))

    def __str__(self) -> str:
        states = (f"{node.state} with version {node.firmware_version}" for node in self.nodes)
        return f"{self.name} ({', '.join(states)})"

    def serves(self) -> bool:
        return all(node.serves for node in self.nodes)

    def poll(self) -> PoolSnapshot:
        self._snapshot, _ = observe(self._snapshot, self.enclave.get_status_of_all())
        return self._snapshot

    def pin(self, other: Pool) -> None:
        """Trust the other region's attestation roots."""
        roots = ((other.directory / name).read_text() for name in (PLATFORM_ROOT, OWNER_ROOT))
        pinned = region.Region(self.name, self.name == "primary", other.name, *roots)
        spare_files.write(self._region_file, pinned.encode())
