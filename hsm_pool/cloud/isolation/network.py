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

from hsm_pool import limits
from hsm_pool.client.connection import NoConnection, load_connection
from hsm_pool.cloud.isolation import namespaces, pool_ports
from hsm_pool.cloud.isolation.destinations import Destinations
from hsm_pool.cloud.isolation.relay import Relay
from hsm_pool.cloud.routing import private_network, routes
from hsm_pool.data_directory.cloud_settings import authority_files

_DNS_PORT: Final = 53
_POLL_SECONDS: Final = 0.2


@contextmanager
def isolated(
    directory: Path,
    proxy_url: str,
    also_allowed: tuple[str, ...],
    report: Callable[[str], None],
    origin: private_network.Origin | None = None,
    region: str = "",
    source: str = "",
) -> Iterator[None]:
    """Move the calling thread into an isolated network for good, and relay its traffic during the block.

    Call :func:`namespaces.acquire_privileges` first. ``directory`` is the first pool's data directory.
    ``report`` is called from another thread, once for each host that cannot be reached. ``origin`` and
    ``region`` come from ``--network`` and ``--region``, and ``source`` from ``run_addresses``.

    Raises:
        namespaces.IsolationFailed: The machine forbids the namespaces.
    """
    read_routes = partial(routes.read, directory / routes.FILE)
    destinations = Destinations(read_routes, (*read_routes().allowed_hosts, *also_allowed), region)
    preamble = origin.preamble() if origin else b""
    with ExitStack() as stack:
        serve = stack.enter_context(_running(Relay(destinations, report, preamble, source)))
        namespaces.enter_network(destinations.literal_addresses(), _ca_files(directory))
        for address in namespaces.NAME_SERVERS:
            server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            server.bind((address, _DNS_PORT))
            serve(server)
        listening: set[int] = set()
        stopping = threading.Event()

        def open_ports() -> None:
            destinations.pool_ports = frozenset(pool_ports.read(directory, proxy_url))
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
