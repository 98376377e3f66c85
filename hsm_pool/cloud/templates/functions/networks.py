"""Functions on address ranges in CIDR notation."""

from __future__ import annotations

import ipaddress
from typing import Any

from hsm_pool.cloud.templates.budget import Budget
from hsm_pool.cloud.templates.signatures import ArgumentError, Function

_STEPS = 20


def _network(budget: Budget, cidr: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    budget.spend(_STEPS)
    try:
        if "/" in cidr:
            return ipaddress.ip_network(cidr, strict=False)
    except ValueError:
        pass
    raise ArgumentError("argument 1 must be an address range in CIDR notation")


def _parse(budget: Budget, cidr: str) -> dict[str, Any]:
    network = _network(budget, cidr)
    reserved = int(network.version == 4 and network.num_addresses > 2)
    return {
        "network": str(network[0]),
        "netmask": str(network.netmask),
        **({"broadcast": str(network[-1])} if network.version == 4 else {}),
        "firstUsable": str(network[reserved]),
        "lastUsable": str(network[-2 if network.version == 4 and network.num_addresses > 1 else -1]),
        "cidr": network.prefixlen,
    }


def _subnet(budget: Budget, cidr: str, prefix: int, index: int) -> str:
    network = _network(budget, cidr)
    if not network.prefixlen <= prefix <= network.max_prefixlen:
        raise ArgumentError("the new prefix length must be between the range's and that of one address")
    if not 0 <= index < 2 ** (prefix - network.prefixlen):
        raise ArgumentError("the subnet index is out of range")
    return f"{network[index << (network.max_prefixlen - prefix)]}/{prefix}"


def _host(budget: Budget, cidr: str, index: int) -> str:
    network = _network(budget, cidr)
    if not 0 <= index < network.num_addresses - 2:
        raise ArgumentError("the host index is out of range")
    return str(network[index + 1])


FUNCTIONS = {
    "cidrHost": Function(_host, "string int", budgeted=True),
    "cidrSubnet": Function(_subnet, "string int int", budgeted=True),
    "parseCidr": Function(_parse, "string", budgeted=True),
}
