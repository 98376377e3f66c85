"""Chooses free TCP ports for a new pool, and finds the process that occupies an existing pool's port."""

from __future__ import annotations

import errno
import random
import socket
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from hsm_pool.common import settings as settings_module
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.common.files.regular_files import read_own_file
from hsm_pool.common.settings import PartitionSettings, TokenIssuerSettings, listened_on
from hsm_pool.data_directory import cloud_settings, node_settings, pool_files
from hsm_pool.node.provisioning import port_reservations

REST_PORT_FILE = "rest-port"
PORT_MAX = 65_535
_REST_PORT_BYTES_MAX = 64
_LOWEST = 10_000
_RANGE_TRIES_MAX = 50
_TRIES_MAX = 2_000
_LISTEN_STATE = "0A"
"""The LISTEN state in /proc/net/tcp (proc_pid_net(5))."""
_COMMAND_LENGTH_MAX = 80


@dataclass(frozen=True, slots=True)
class TakenPort:
    """A port of the pool that another process is using."""

    endpoint: str
    process_id: int | None
    """The listening process, if this user is allowed to see it."""
    command: str = ""
    data_directory: str = ""
    """The data directory of the pool that uses the port; "" if the process is not part of a pool."""

    @property
    def port(self) -> int:
        return int(self.endpoint.rpartition(":")[2])


def free_ports(count: int, excluded: Collection[int] = ()) -> list[int]:
    """Return distinct free ports on 127.0.0.1, below the ephemeral port range.

    The kernel never assigns such a port to an outgoing connection, so it stays free while the pool's
    processes restart.

    The ports are consecutive if possible. Pools of different users cannot see each other's port reservations,
    and two blocks of ports are less likely to overlap than two scattered sets.

    Raises:
        OSError: No free ports were found.
    """
    highest = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0]) - 1
    if highest <= _LOWEST + count:
        highest = 60_000
    generator = random.SystemRandom()
    for _ in range(_RANGE_TRIES_MAX):
        first = generator.randrange(_LOWEST, highest - count, count)
        block = range(first, first + count)
        if all(port not in excluded and _is_free(port) for port in block):
            return list(block)
    chosen: list[int] = []
    for _ in range(_TRIES_MAX):
        if len(chosen) == count:
            return chosen
        port = generator.randrange(_LOWEST, highest)
        if port not in chosen and port not in excluded and _is_free(port):
            chosen.append(port)
    raise OSError(f"could not find {count} free ports on 127.0.0.1")


def reserve_new(directory: Path, building: Path, count: int, rest_port: int | None) -> list[int]:
    """Choose and reserve the ports of a new pool. Return ``count`` ports, followed by the REST port.

    The pool is being created in the temporary directory ``building``. ``rest_port`` is the user's choice.

    Raises:
        OSError: No free ports were found.
    """
    with port_reservations.locked() as reservations:
        *chosen, drawn = free_ports(count + 1, reservations.ports | {rest_port or 0})
        chosen.append(rest_port or drawn)
        reservations.reserve(directory, chosen, building)
    return chosen


def reserve_stored(directory: Path) -> None:
    """Reserve the ports of an existing pool, so that new pools do not choose them.

    The pool may have no reservation yet, if its directory was moved or an older version created it.

    A pool from an older version may have no usable REST port or gateway port. In that case, choose and store
    the missing ports now.
    """
    own = own_ports(directory)
    with port_reservations.locked() as reservations:
        if has_shared_port(directory):
            port = rest_port(directory)
            if port is None:
                (port,) = free_ports(1, reservations.ports | own)
                set_rest_port(directory, port)
            own.add(port)
        if cloud_settings.is_supported(directory) and not cloud_settings.load(directory).proxy_port:
            (port,) = free_ports(1, reservations.ports | own)
            cloud_settings.store(directory, replace(cloud_settings.load(directory), proxy_port=port))
            own.add(port)
        reservations.reserve(directory, own)


def has_shared_port(directory: Path) -> bool:
    """Return whether the partitions share one REST port, as they do on one machine with the REST API."""
    if pool_files.pool_settings(directory)["format"] != pool_files.POOL_FORMAT:
        return False
    return bool(node_settings.partition(directory, 0).rest)


def rest_port(directory: Path) -> int | None:
    """Return the stored REST port that all of the pool's partitions share.

    Return None if no port is stored, or if the pool already uses that port for something else.

    Raises:
        DirectoryRefused: The file that stores the port does not contain a valid port number.
    """
    port = stored_rest_port(directory)
    return None if not port or port in own_ports(directory) else port


def stored_rest_port(directory: Path) -> int:
    """Like :func:`rest_port`, but do not look for a conflict, and return 0 if no port is stored."""
    file = directory / REST_PORT_FILE
    if not file.is_file():
        return 0
    try:
        port = int(read_own_file(file, _REST_PORT_BYTES_MAX))
    except (ValueError, OSError) as error:
        if isinstance(error, PermissionError):
            raise
        port = -1
    if not 0 <= port <= PORT_MAX:
        raise pool_files.DirectoryRefused(f"{file} must contain a port number")
    return port


def set_rest_port(directory: Path, port: int) -> None:
    """Save the REST port that the pool's partitions share. It takes effect when the pool next starts."""
    write_atomically(directory / REST_PORT_FILE, str(port).encode())


def own_ports(directory: Path) -> set[int]:
    """Return the ports that the pool in ``directory`` uses on this machine, except the shared REST port."""
    return {int(endpoint.rpartition(":")[2]) for endpoint in endpoints_in(directory)}


def client_endpoints(directory: Path) -> list[str]:
    """Return where the partitions of a single-machine pool accept clients with a certificate."""
    return [partition.client_endpoint for partition in node_settings.partitions(directory)]


def endpoints_of(partitions: Iterable[PartitionSettings]) -> Iterator[str]:
    """Yield every host:port that the partitions and their etcd members listen on."""
    for partition in partitions:
        yield from (partition.client_endpoint, partition.peer_endpoint, partition.enclave_endpoint)
        yield from (partition.node_endpoint, partition.metrics_endpoint)
        if partition.tokens:
            yield partition.tokens.endpoint
        if partition.rest:
            yield partition.rest.endpoint
        if partition.payment:
            yield from partition.payment.endpoints
        if partition.store.member_peer_urls:  # the pool's own member, not an external cluster
            yield partition.store.endpoints[0]
            yield partition.store.member_peer_urls[partition.index].partition("://")[2]


def endpoints_in(directory: Path) -> list[str]:
    """Return each host:port on this machine that the pool in ``directory`` is configured to listen on."""
    cloud = cloud_settings.load(directory)
    gateway = [f"127.0.0.1:{port}" for port in (cloud.proxy_port, cloud.grpc_port) if port]
    return endpoints_without_gateway(directory) + gateway


def endpoints_without_gateway(directory: Path) -> list[str]:
    found = list(endpoints_of(node_settings.partitions(directory)))
    issuer = directory / "token-issuer" / "token-issuer.json"
    if issuer.is_file():
        found.append(settings_module.load(TokenIssuerSettings, issuer).endpoint)
    return found


def first_taken(endpoints: Iterable[str]) -> TakenPort | None:
    """Return the first endpoint that is already in use, or None if all are free."""
    for endpoint in endpoints:
        host, _, port = listened_on(endpoint).rpartition(":")
        if not _is_free(int(port), host, reuse=True):
            return _describe_port(endpoint, int(port))
    return None


def first_foreign(endpoints: Iterable[str]) -> str | None:
    """Return the first host in ``endpoints`` that is not an address of this machine; None if all are."""
    for host in dict.fromkeys(listened_on(endpoint).rpartition(":")[0] for endpoint in endpoints):
        with socket.socket() as candidate:
            try:
                candidate.bind((host, 0))
            except OSError as error:
                if error.errno == errno.EADDRNOTAVAIL:
                    return host
    return None


def is_left_of(directory: Path, port: TakenPort) -> bool:
    """Return whether the process that uses a port was started for the pool in this data directory."""
    return any(f"{directory}/" in word for word in _command(port.process_id))


def _is_free(port: int, host: str = "127.0.0.1", *, reuse: bool = False) -> bool:
    """Return whether a port can be bound. ``reuse`` ignores connections in TIME_WAIT, as servers do."""
    with socket.socket() as candidate:
        if reuse:
            candidate.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            candidate.bind((host, port))
        except OSError:
            return False
        return True


def _describe_port(endpoint: str, port: int) -> TakenPort:
    process_id = _find_listener(port)
    words = _command(process_id)
    command = " ".join(words)
    if len(command) > _COMMAND_LENGTH_MAX:
        command = command[: _COMMAND_LENGTH_MAX - 3] + "..."
    return TakenPort(endpoint, process_id, command, _pool_of(process_id))


def _find_listener(port: int) -> int | None:
    sockets = set()
    for table in ("tcp", "tcp6"):
        try:
            lines = Path("/proc/net", table).read_text().splitlines()[1:]
        except OSError:
            continue
        for fields in map(str.split, lines):
            if fields[3] == _LISTEN_STATE and int(fields[1].rpartition(":")[2], 16) == port:
                sockets.add(f"socket:[{fields[9]}]")
    for process in Path("/proc").iterdir():
        if process.name.isdigit() and sockets and _has_open(process, sockets):
            return int(process.name)
    return None


def _has_open(process: Path, sockets: set[str]) -> bool:
    with suppress(OSError):  # the process has exited or belongs to another user
        for file in (process / "fd").iterdir():
            with suppress(FileNotFoundError):  # the process has closed this descriptor meanwhile
                if str(file.readlink()) in sockets:
                    return True
    return False


def _command(process_id: int | None) -> list[str]:
    try:
        content = Path(f"/proc/{process_id}/cmdline").read_bytes()
    except OSError:
        return []
    return [word for word in content.decode(errors="replace").split("\0") if word.isprintable() and word]


def _pool_of(process_id: int | None) -> str:
    """Return the --data-dir of the supervisor among a process and its ancestors, or "" if there is none."""
    while process_id and process_id > 1:
        words = _command(process_id)
        if "hsm_pool.node.supervisor" in words and "--data-dir" in words[:-1]:
            return words[words.index("--data-dir") + 1]
        try:
            status = Path(f"/proc/{process_id}/stat").read_text()
        except OSError:
            return ""
        process_id = int(status.rpartition(")")[2].split()[1])
    return ""
