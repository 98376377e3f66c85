"""Checks a Managed HSM's network rules against Azure's limits, and checks that its pool can enforce them."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from ipaddress import IPv4Network, ip_network
from typing import Final

from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.routing import balancer
from hsm_pool.cloud.routing.routes import HsmRoute
from hsm_pool.common.azure import firewall
from hsm_pool.common.json_fields import JsonFields

_AZURE_IP_RULES_MAX: Final = 10
_PROBE_SECONDS: Final = 2.0


def rejected_by_azure(properties: JsonFields) -> Iterator[str]:
    """Describe each network setting of a valid request that Azure would reject."""
    rules = properties.nested("networkAcls")
    if rules.string("bypass").lower() not in {"", "none", "azureservices"}:
        yield "a bypass other than None or AzureServices"
    if rules.objects("virtualNetworkRules"):
        yield "virtualNetworkRules"
    networks = [ip_network(rule.string("value"), strict=False) for rule in rules.objects("ipRules")]
    if len(networks) > _AZURE_IP_RULES_MAX:
        yield f"more than {_AZURE_IP_RULES_MAX} IP rules"
    for network in networks:
        if not isinstance(network, IPv4Network) or any(map(network.subnet_of, firewall.PRIVATE_NETWORKS)):
            yield f"the IP rule {network}, which is not a public IPv4 range"


def require_support(name: str, route: HsmRoute) -> None:
    """Raise ApiError if a running partition has firmware that would ignore network rules."""
    for ports in route.partitions:
        head = asyncio.run(balancer.probe_once(ports.rest, _PROBE_SECONDS))
        if head and f"\r\n{firewall.SUPPORT_HEADER}:".encode() not in head.lower():
            message = f"A partition of '{name}' runs a version without network rules. Upgrade it first."
            raise ApiError(409, "Conflict", message)
