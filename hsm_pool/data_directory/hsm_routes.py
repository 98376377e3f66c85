"""The Managed HSMs and regions in the gateway's routing table. ``cloud.routing.routes`` has the rest."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

from hsm_pool.common.azure.firewall import Firewall
from hsm_pool.common.files import json_files

DIRECTORY: Final = "gateway"
FILE: Final = f"{DIRECTORY}/routes.json"
"""The routing table's path in the data directory. It holds no secret."""

Status = Literal["starting", "inactive", "active", "failed", "stopping", "stopped", "purged"]


class PartitionPorts(NamedTuple):
    rest: int
    grpc: int


@dataclass(frozen=True, slots=True)
class RegionRoute:
    """One region of an extended Managed HSM."""

    name: str
    provisioning_state: Literal["Provisioning", "Succeeded", "Failed", "Deleting"]
    port: int = 0
    """The port of its pool's REST URL; 0 while it is not known."""
    partitions: tuple[PartitionPorts, ...] = ()
    accepts_requests: bool = False
    """False while it is being added, refilled or removed, or is stopped. True does not prove it is up."""
    is_starting: bool = False
    """Whether the extension has been added, but has not come up since the supervisor started."""
    reason: str = ""
    """Why the addition failed, or what the removal waits for."""
    extension_id: str = ""
    """The id of the addition; "" for the primary."""


@dataclass(frozen=True, slots=True)
class HsmRoute:
    """The status and port of one Managed HSM, as last observed by the supervisor."""

    status: Status
    port: int = 0
    """The port of its pool's REST URL; 0 while it is not known."""
    instance_id: str = ""
    """A unique id that distinguishes this Managed HSM from a purged one that had the same name."""
    firewall: Firewall = field(default_factory=Firewall)
    """The network rules that the supervisor has given to its pool."""
    purge_protection: bool = False
    """Whether its partitions have been told to enforce purge protection."""
    partitions: tuple[PartitionPorts, ...] = ()
    policy_revision: int = 0
    """The revision of the Azure Policy assignments that the supervisor has given to its pool."""
    regions: tuple[RegionRoute, ...] = ()
    """The primary and then the extension, until that has been removed; empty without an extension."""
    lost_changes: int = 0
    """How many changes were lost with the last extension that was removed, until another is added."""


def read(first_pool: Path) -> dict[str, HsmRoute]:
    """Return the Managed HSMs by lowercase name, or raise OSError."""
    return decode(json_files.read(first_pool / FILE))


def decode(stored: dict[str, Any]) -> dict[str, HsmRoute]:
    for route in stored["hsms"].values():
        route.pop("public", None)  # written by release 1.1
        if "firewall" in route:
            route["firewall"] = Firewall.from_fields(route["firewall"])
        for pool in (route, *route.get("regions", ())):
            pool["partitions"] = tuple(PartitionPorts(*ports) for ports in pool.get("partitions", ()))
        route["regions"] = tuple(RegionRoute(**region) for region in route.get("regions", ()))
    return {name: HsmRoute(**route) for name, route in stored["hsms"].items()}
