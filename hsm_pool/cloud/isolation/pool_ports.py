"""Lists the ports on loopback at which a program reaches the pools."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from hsm_pool.client import region_files
from hsm_pool.client.connection import Connection, NoConnection, load_connection
from hsm_pool.cloud.routing import routes
from hsm_pool.data_directory.cloud_settings import hosted_directory

_LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "0.0.0.0")  # noqa: S104 - compared, not bound


def read(directory: Path, proxy_url: str) -> set[int]:
    """Return the client ports of a gateway, the first pool, and the pools that Resource Manager created."""
    ports = _local_ports(proxy_url)
    extensions = list(directory.glob(f"{region_files.DIRECTORY}/*/"))
    for pool in (directory, *hosted_directory(directory, "").glob("*/"), *extensions):
        with suppress(NoConnection):
            ports |= _client_ports(load_connection(pool))
    if not extensions:
        return ports
    # An extension's connection file has no REST URL, and mhsm run reads the findings from each region's.
    with suppress(OSError):
        for hsm in routes.read(directory / routes.FILE).hsms.values():
            ports |= {region.port for region in hsm.regions if region.port}
    return ports


def _client_ports(connection: Connection) -> set[int]:
    """Return a pool's ports for clients, which exclude those of its store, peers and node agents."""
    addresses = [(connection.token_issuer or {}).get("issuer")]
    addresses.append((connection.grpc or {}).get("single_port", {}).get("token_target"))
    if connection.rest:
        addresses.append(connection.rest.url)
    if connection.gateway:
        addresses.append(connection.gateway.proxy_url)
    if payment := connection.payment:
        addresses += [payment.endpoint, payment.plain_endpoint, *payment.endpoints]
    for partition in connection.partitions:
        addresses += [
            partition.endpoint,
            partition.token_endpoint,
            partition.rest_endpoint,
            partition.metrics_endpoint,
        ]
    return _local_ports(*filter(None, addresses))


def _local_ports(*addresses: str) -> set[int]:
    """Return the ports of the URLs and HOST:PORT pairs that are on loopback."""
    parsed = (urlsplit(address if "://" in address else f"//{address}") for address in addresses)
    return {url.port for url in parsed if url.port and (url.hostname or "").endswith(_LOCAL_HOSTS)}
