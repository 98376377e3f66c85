"""Explains why this command cannot reach one of the pool's ports."""

from __future__ import annotations

import os
import socket
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Final

from hsm_pool.client.connection import Connection, PartitionConnection
from hsm_pool.client.transport import channels
from hsm_pool.common.network import probes
from hsm_pool.common.network.inner_channels import DIRECT
from hsm_pool.common.network.probes import ConnectionFault
from hsm_pool.data_directory import node_settings
from hsm_pool.node.provisioning.machines import Machines

PROXIED: Final = "it does not respond through the HTTP proxy; to bypass the proxy, set no_proxy"
_PROBE_SECONDS: Final = 1.5
_PROXY_VARIABLES: Final = ("grpc_proxy", "https_proxy", "http_proxy")


def find_faults(connection: Connection, endpoints: Sequence[str]) -> dict[str, ConnectionFault]:
    """Probe the endpoints, except those behind a proxy: a direct connection says nothing about them."""
    direct = [endpoint for endpoint in endpoints if not is_proxied(endpoint)]
    if not direct:
        return {}
    identity = connection.clients[connection.observer]
    tls = None
    with suppress(OSError):  # damaged files are reported separately
        tls = probes.tls_context(connection.client_ca_file, identity.certificate_file, identity.key_file)
    return probes.find_faults(direct, _PROBE_SECONDS, tls)


def find_fault(connection: Connection, entry: PartitionConnection) -> ConnectionFault | None:
    return find_faults(connection, [entry.endpoint]).get(entry.endpoint)


def describe(entry: PartitionConnection, fault: ConnectionFault) -> str:
    text = f"{entry.endpoint}: {fault.value}"
    if entry.is_here and fault is not ConnectionFault.LOOKUP_FAILED:
        from hsm_pool.node.provisioning import ports  # only on Linux, where pools run

        # This alone is no error, because the address may be translated to this machine's.
        with suppress(OSError):
            address = socket.gethostbyname(entry.endpoint.rpartition(":")[0])
            if ports.first_foreign([f"{address}:0"]):
                text += f"; {address} is not a local address, so this may be another machine's directory"
    return text


def find_running_copy(directory: Path) -> str | None:
    """Return the endpoint of this machine's stopped partition if a partition of the pool responds there."""
    for partition in node_settings.partitions(directory):
        client = directory / "clients" / Machines.client(partition.index)
        with suppress(OSError):
            tls = probes.tls_context(str(directory / "pki/client-ca.crt"), f"{client}.crt", f"{client}.key")
            if not probes.find_faults([partition.client_endpoint], _PROBE_SECONDS, tls):
                return partition.client_endpoint
    return None


def is_proxied(endpoint: str) -> bool:
    """Return whether gRPC connects to an endpoint through an HTTP proxy."""
    if DIRECT in channels.options_for(endpoint) or not any(map(os.environ.get, _PROXY_VARIABLES)):
        return False
    host = endpoint.rpartition(":")[0].lower()
    exceptions = os.environ.get("no_grpc_proxy") or os.environ.get("no_proxy", "")  # noqa: SIM112
    for exception in exceptions.lower().replace(",", " ").split():
        if host.endswith(exception):
            return False
        with suppress(ValueError):
            if ip_address(host) in ip_network(exception, strict=False):
                return False
    return True
