"""The two regions of a real pool's Managed HSM."""

from __future__ import annotations

import os
import uuid
from dataclasses import replace

from hsm_pool.client.region_files import RegionFiles
from hsm_pool.cloud.resource_manager import state
from hsm_pool.cloud.routing import routes
from tests.support.running_pool import PoolAccess, RunningPool, until

REGION = "uksouth"


def store_extension(files: RegionFiles, extension: state.Extension | None) -> None:
    """Store the wanted extension, as Resource Manager does."""
    file = files.first_pool / "token-issuer" / state.FILE
    with state.Store(file).transaction() as resources:
        name = files.hsm_name.lower()
        if name in resources.hsms:
            resources.hsms[name] = replace(resources.hsms[name], extension=extension)
        else:
            resources.first_pool_extension = extension
    owner = file.parent.stat()
    os.chown(file, owner.st_uid, owner.st_gid)


class ExtendedPool:
    """Adds and removes the extension of ``pool``, or of the additional Managed HSM ``hsm_name``."""

    def __init__(self, pool: RunningPool, hsm_name: str = "") -> None:
        self.pool = pool
        self.files = RegionFiles(pool.directory, hsm_name or pool.connection.gateway.hsm_name)
        self.primary = PoolAccess(self.files.primary)
        self.extension = PoolAccess(self.files.extension)

    def route(self) -> routes.HsmRoute:
        return routes.read(self.pool.directory / routes.FILE).hsms[self.files.hsm_name.lower()]

    def begin_adding(self) -> None:
        store_extension(self.files, state.Extension(REGION, str(uuid.uuid4())))

    def begin_removing(self) -> None:
        store_extension(self.files, None)

    def await_added(self) -> None:
        def has_ended() -> bool:
            regions = self.route().regions
            return bool(regions) and regions[1].provisioning_state in {"Succeeded", "Failed"}

        until(has_ended, 150, lambda: f"the addition: {self.route().regions} {self.files.report()}")
        assert self.route().regions[1].provisioning_state == "Succeeded", self.route().regions[1].reason
        self.extension.await_states(["SERVING"] * 3)

    def await_removed(self) -> None:
        until(lambda: not self.route().regions, 60, lambda: f"the removal: {self.route().regions}")

    def add(self) -> None:
        self.begin_adding()
        self.await_added()

    def remove(self) -> None:
        self.begin_removing()
        self.await_removed()
