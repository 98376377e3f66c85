"""The network rules of a vault or Managed HSM.

A vault's rules are part of its record. A Managed HSM's must also apply before it is activated, so they are in
a file: the supervisor writes :data:`FILE` for each pool, and the partitions check it for every request.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from functools import lru_cache
from ipaddress import IPv4Network, ip_address, ip_network
from typing import Any, Final

from hsm_pool.common.json_fields import JsonFields

FILE: Final = "firewall.json"
"""A pool's file in ``policy/``. Without it and its spare, the Managed HSM admits every caller."""
SUPPORT_HEADER: Final = "x-mhsm-firewall"
"""In the response to a readiness probe, it shows that the partition enforces the file."""
PRIVATE_NETWORKS: Final = tuple(map(IPv4Network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")))
"""The ranges of RFC 1918, which Azure rejects in IP rules."""

_network = lru_cache(maxsize=1_024)(ip_network)


@dataclass(frozen=True, slots=True)
class Firewall:
    networks: tuple[str, ...] | None = None
    """The public networks that are admitted, or None for all."""
    private_network: bool = False
    """Whether a private endpoint is approved."""
    trusted_services: bool = True

    @classmethod
    def from_fields(cls, fields: Mapping[str, Any]) -> Firewall:
        """Raise KeyError, TypeError or ValueError unless ``fields`` is the JSON object of ``encode``."""
        networks = fields["networks"]
        if networks is not None:
            networks = tuple(str(_network(network)) for network in networks)
        return cls(networks, fields["private_network"] is True, fields["trusted_services"] is True)

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    def admits(self, address: str, *, private_network: bool, trusted_service: bool) -> bool:
        if self.networks is None:
            return True
        if private_network and self.private_network:
            return True
        if trusted_service and self.trusted_services:
            return True
        client = ip_address(address)
        return any(client in _network(allowed) for allowed in self.networks)


def allowed_networks(properties: JsonFields) -> tuple[str, ...] | None:
    """Return the IP rules that apply according to a resource's ``properties``, or None if it is open."""
    rules = properties.nested("networkAcls")
    if properties.string("publicNetworkAccess").lower() == "disabled":
        return ()
    if rules.string("defaultAction").lower() != "deny":
        return None
    return tuple(rule.string("value") for rule in rules.objects("ipRules"))


def admits_trusted_services(properties: Mapping[str, Any]) -> bool:
    """Return whether ``networkAcls.bypass`` lets Azure's own services pass. That is Azure's default."""
    bypass = properties.get("networkAcls", {}).get("bypass") or "AzureServices"
    return str(bypass).lower() == "azureservices"
