"""Sets up the isolated network of one ``mhsm run``, and keeps the pools' client ports open in it."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from hsm_pool import limits
from hsm_pool.client import region_files
from hsm_pool.client.connection import Connection, NoConnection, load_connection
from hsm_pool.cloud.isolation import namespaces
from hsm_pool.cloud.isolation.destinations import Destinations
from hsm_pool.cloud.isolation.relay import Relay
from hsm_pool.cloud.routing import isolated_runs, private_network, routes
from hsm_pool.data_directory.cloud_settings import authority_files, hosted_directory

_DNS_PORT: Final = 53
_POLL_SECONDS: Final = 0.2
_LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "0.0.0.0")  # noqa: S104 - compared, not bound


@contextmanager
def isolated(
    directory: Path,
    proxy_url: str,
    also_allowed: tuple[str, ...],
    report: Callable[[str], None],
    origin: private_network.Origin | None = None,
    region: str = "",
) -> Iterator[None]:
    """Move the calling thread into an isolated network for good, and relay its traffic during the block.

    Call :func:`namespaces.acquire_privileges` first. ``directory`` is the first pool's data directory.
    ``report`` is called from another thread, once for each host that cannot be reached. ``origin`` and
    ``region`` come from ``--network`` and ``--region``.

    Raises:
        namespaces.IsolationFailed: The machine forbids the namespaces.
    """
    read_routes = partial(routes.read, directory / routes.FILE)
    destinations = Destinations(read_routes, (*read_routes().allowed_hosts, *also_allowed), region)
    preamble = origin.preamble() if origin else b""
    with ExitStack() as stack:
        source = stack.enter_context(isolated_runs.register(directory, also_allowed))
        serve = stack.enter_context(_running(Relay(destinations, report, preamble, source)))
        namespaces.enter_network(destinations.literal_addresses(), _ca_files(directory))
        for address in namespaces.NAME_SERVERS:
            server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            server.bind((address, _DNS_PORT))
            serve(server)
        listening: set[int] = set()
        stopping = threading.Event()

        def open_ports() -> None:
            destinations.pool_ports = frozenset(_local_ports(proxy_url) | _pool_ports(directory))
            for port in (destinations.ports() | destinations.pool_ports) - listening:
                with suppress(OSError):  # the program is using the port; the next poll tries again
                    serve(_listen(port))
                    listening.add(port)

        def follow_pools() -> None:
            while not stopping.wait(_POLL_SECONDS):
                open_ports()

        open_ports()
        follower = threading.Thread(target=follow_pools, daemon=True)
        follower.start()
        stack.callback(follower.join)
        stack.callback(stopping.set)
        yield


@contextmanager
def _running(relay: Relay) -> Iterator[Callable[[socket.socket], object]]:
    """Run a relay in a thread in the current network, and yield a function that hands it a socket."""
    loop = asyncio.new_event_loop()
    # A daemon, and the loop is not closed: connections of the program's background processes may remain.
    threading.Thread(target=loop.run_forever, daemon=True).start()
    try:
        yield lambda inside: loop.call_soon_threadsafe(relay.serve, inside)
    finally:
        asyncio.run_coroutine_threadsafe(relay.close(), loop).result()


def _listen(port: int) -> socket.socket:
    """Listen on all addresses of the namespace, including ::1 if it has IPv6."""
    both = socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if both else socket.AF_INET
    return socket.create_server(
        ("", port), family=family, backlog=limits.GATEWAY_TUNNELS_MAX, dualstack_ipv6=both
    )


def _ca_files(directory: Path) -> list[Path]:
    """Return the CAs of the pool's own ports and of Azure's host names."""
    with suppress(NoConnection):
        connection = load_connection(directory)
        if connection.gateway:
            return [Path(connection.client_ca_file), *authority_files(connection.gateway.ca_file)]
    return []


def _pool_ports(directory: Path) -> set[int]:
    """Return the client ports of the first pool, and of the pools that Resource Manager created."""
    ports: set[int] = set()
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
