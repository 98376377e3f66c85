"""Two in-process pools as the regions of one Managed HSM, with a link that the test steps by hand."""

from __future__ import annotations

from pathlib import Path

import grpc

from hsm_pool.cloud.region_link import LinkFailed, RegionLink
from hsm_pool.common.azure import region
from hsm_pool.common.files import spare_files
from hsm_pool.common.network import inner_channels
from hsm_pool.common.settings import Identity
from hsm_pool.data_directory.pool_files import OWNER_ROOT, PLATFORM_ROOT
from mhsm.region.v1.region_pb2 import REGION_PHASE_SERVING
from tests.support.in_process.pool import InProcessPool
from tests.support.running_pool import until


class InProcessRegions:
    """Extends an active pool. Nothing crosses the link until :meth:`synchronize`."""

    def __init__(self, primary: InProcessPool, directory: Path) -> None:
        self.primary = primary
        self.extension = InProcessPool(
            directory,
            primary=primary.directory,
            pool_id=primary.connection.pool_id,
            testing=primary.servers[0].partition.settings.testing,
        )
        self.pin(primary, self.extension.directory)
        self.pin(self.extension, primary.directory)
        self._failure = ""
        self.link = RegionLink(_endpoints(primary), _endpoints(self.extension), self.link_credentials())

    def pin(self, pool: InProcessPool, other: Path) -> None:
        """Make ``pool`` trust the attestation roots in the directory ``other``."""
        names = ["eastus", "uksouth"]
        if pool is not self.primary:
            names.reverse()
        roots = ((other / name).read_text() for name in (PLATFORM_ROOT, OWNER_ROOT))
        pinned = region.Region(names[0], pool is self.primary, names[1], *roots)
        spare_files.write(pool.directory / "policy" / region.FILE, pinned.encode())

    def link_credentials(self) -> grpc.ChannelCredentials:
        files = (
            self.extension.directory / "link" / name for name in ("link.crt", "link.key", "link-trusted.crt")
        )
        return inner_channels.credentials(Identity(*map(str, files)))

    def synchronize(self) -> None:
        """Run the link until both regions serve, and have everything that the lag allows."""
        until(self._step, 60, lambda: f"the regions to agree: {self._failure} {self.link.statuses}")

    def _step(self) -> bool:
        try:
            while self.link.step():
                pass
            # One quiet round at every partition, because a step reaches only one of each region.
            if any(self.link.step() for _ in range(3)):
                return False
        except LinkFailed as failure:
            self._failure = str(failure)
            return False
        first, second = self.link.statuses
        serving = first.phase == second.phase == REGION_PHASE_SERVING
        return (
            serving
            and first.era == second.era
            and (first.due, second.due) == (second.received, first.received)
        )

    def close(self) -> None:
        self.link.close()
        spare_files.remove(self.primary.directory / "policy" / region.FILE)
        self.extension.down()


def _endpoints(pool: InProcessPool) -> list[str]:
    return [server.partition.settings.client_endpoint for server in pool.servers]
