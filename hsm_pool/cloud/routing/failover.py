"""Decides which regions may serve a connection, like Azure's Traffic Manager. The balancer probes them."""

from __future__ import annotations

from typing import NamedTuple

from hsm_pool.cloud.routing.routes import PartitionPorts, Rejected, Routes
from hsm_pool.common.azure import azure_hosts


class Unavailable(Rejected):
    """The host's regions are down. Unlike other rejections, this must not look like a denial."""


class Candidates(NamedTuple):
    port: int
    """The port to use if no partition is ready. The pool then tells the client why."""
    partitions: tuple[PartitionPorts, ...] = ()
    other_region: tuple[PartitionPorts, ...] = ()


def candidates(table: Routes, host: str, port: int, caller_region: str = "") -> Candidates:
    """Return what serves ``host``, given its local port. A caller in neither region prefers the primary.

    Raises:
        Unavailable: No region that has the host accepts requests.
    """
    hsm = next((hsm for hsm in table.hsms.values() if hsm.port == port), None)
    if hsm is None:
        return Candidates(port)
    if not hsm.regions:
        return Candidates(port, hsm.partitions)
    primary, extension = hsm.regions
    if azure_hosts.data_plane_domain(host) == azure_hosts.VAULT_DOMAIN:
        if not primary.accepts_requests:
            raise Unavailable(f"vaults are not replicated, and their region, {primary.name}, is stopped")
        return Candidates(port, hsm.partitions)
    if not primary.accepts_requests:
        if not extension.accepts_requests:
            raise Unavailable(f"neither region, {primary.name} or {extension.name}, accepts requests")
        port = extension.port
    if caller_region == extension.name and extension.partitions:
        return Candidates(port, extension.partitions, hsm.partitions)
    return Candidates(port, hsm.partitions, extension.partitions)


def is_withdrawn(table: Routes, partition: PartitionPorts) -> bool:
    """Return whether a partition's region is stopped, or is being added, refilled or removed."""
    regions = (region for hsm in table.hsms.values() for region in hsm.regions)
    return any(partition in region.partitions and not region.accepts_requests for region in regions)
