"""The class with which commands, fixtures and chaos tests rehearse the loss of a region."""

from __future__ import annotations

from typing import Any, Final
from urllib.parse import quote

from hsm_pool.client import real_clock
from hsm_pool.client.connection import load_running
from hsm_pool.client.pool import Pool
from hsm_pool.client.region_files import ControlFailed
from hsm_pool.client.region_pair import LostChanges, RegionPair
from hsm_pool.cloud.client import CloudClient
from hsm_pool.cloud.resource_manager.fields import location_name
from hsm_pool.cloud.routing import routes
from hsm_pool.data_directory import development_client

__all__ = ["Regions"]

_QUERY: Final = "?api-version=2026-02-01"
_RECENT_SECONDS: Final = 30.0
"""A region that is being removed rejects writes, so its count is exact unless it had stopped responding."""


class Regions(RegionPair):
    """Adds, stops, loses and observes the regions of a Managed HSM. Each call waits for its effect.

    Methods raise ``MHSMError`` (``CallIndefinite`` after a timeout), ``CloudError`` or ``NoConnection``.

    Args:
        directory: The data directory of the first pool, of an additional Managed HSM, or of an extension.
        timeout_seconds: The time limit of each wait for a region to be added, started, refilled or removed.
        on_progress: Called every few seconds with what a call is waiting for.
    """

    def add(self, name: str) -> None:
        """Extend the Managed HSM to a region, such as uksouth, through Resource Manager."""
        name = location_name(name)
        current = self._route()
        if current and current.name != name:
            raise ControlFailed(f"the Managed HSM is already extended to {current.name}; remove that first")
        if current is None or current.provisioning_state != "Succeeded":
            self._patch([{"name": name}])

        def obstacle() -> str:
            route = self._route()
            if route and route.provisioning_state == "Failed":
                raise ControlFailed(f"{name} could not be added, and must be removed: {route.reason}")
            if route and route.provisioning_state == "Succeeded":
                return ""
            return f"{name} is being provisioned"

        self._wait(obstacle)
        if not self._stopped():
            self.start(name)  # waits for all of its partitions
        self.settle()

    def remove(self) -> LostChanges | None:
        """Deliver the extension's changes if possible, and remove it through Resource Manager."""
        current = self._route()
        if current is None:
            return None
        began = real_clock.time()
        self._patch([])

        def obstacle() -> str:
            if route := self._route():
                return route.reason or f"{route.name} is being removed"
            return ""

        self._wait(obstacle)
        loss = self._files.last_loss()
        if loss and loss.at >= began:
            return self._lost_changes(loss, is_exact=loss.at - loss.observed_at < _RECENT_SECONDS)
        return LostChanges(region=current.name, changes=0, counted_at=None)

    def client(self, name: str, client: str = "application", **options: Any) -> Pool:
        """Return a new gRPC client of the region ``name``. It does not fail over to the other region."""
        return Pool.connect(self.directory(name), client, **options)

    def proxy_url(self, name: str) -> str:
        """Return the gateway's URL for a caller in the region ``name``, for use as ``HTTPS_PROXY``."""
        self.directory(name)  # the gateway accepts any name
        return self._cloud().gateway.proxy_url.replace("://", f"://{name}:region@")

    def _route(self) -> routes.RegionRoute | None:
        hsm = routes.read(self._files.first_pool / routes.FILE).hsms.get(self._files.hsm_name.lower())
        if hsm and hsm.regions:
            return hsm.regions[1]
        return None

    def _cloud(self) -> CloudClient:
        return CloudClient.of_principal(load_running(self._files.first_pool), development_client.NAME)

    def _patch(self, regions: list[dict[str, str]]) -> None:
        cloud = self._cloud()
        for hsm in cloud.items(f"{cloud.subscription}/providers/Microsoft.KeyVault/managedHSMs{_QUERY}"):
            if hsm["name"].lower() == self._files.hsm_name.lower():
                if {"name": hsm["location"]} in regions:
                    raise ControlFailed(f"{hsm['location']} is the primary region: choose another one")
                cloud.call("PATCH", quote(hsm["id"]) + _QUERY, {"properties": {"regions": regions}})
                return
        raise ControlFailed(f"the Managed HSM {self._files.hsm_name} was deleted")
