"""Defines the addresses, ports and connection.json entries of a pool that runs on three machines."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from hsm_pool.client.connection import CONNECTION_FORMAT
from hsm_pool.common.secret import SecretBytes
from hsm_pool.common.settings import ISSUER_TENANT, PartitionSettings, is_address
from hsm_pool.data_directory import development_client
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.provisioning.grpc_settings import grpc_settings

FIRST_PORT: Final = 7300
FIRST_PORT_MAX: Final = 65_500
ISSUER_URLS: Final = "issuer_urls"
"""The field of pool.json that lists each machine's token issuer. Pools that 1.4 created lack it."""
REST_URL: Final = "rest_url"
"""The field of pool.json with the URL that those issuers advertise."""
_LABEL: Final = r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?"
_HOST: Final = re.compile(rf"{_LABEL}(\.{_LABEL})*")
_HOST_LENGTH_MAX: Final = 253
_DIGITS_AND_DOTS: Final = re.compile(r"[0-9.]+")


class Ports(NamedTuple):
    client: int
    peer: int
    enclave: int
    node: int
    store_client: int
    store_peer: int
    tokens: int
    metrics: int
    rest: int


@dataclass(frozen=True, slots=True)
class Machines:
    """The machines of a pool. Each runs a node and a cloud process; the first also runs the controller."""

    addresses: tuple[str, ...]
    """The IPv4 address or DNS name at which the other machines reach each machine."""
    first_port: int = FIRST_PORT
    name: str = ""
    """A DNS name that resolves to all machines, or ""."""

    def __post_init__(self) -> None:
        if len(self.addresses) != PARTITIONS:
            raise ValueError(f"{PARTITIONS} addresses are needed, one per machine, got {len(self.addresses)}")
        if len({address.lower() for address in self.addresses}) < PARTITIONS:
            raise ValueError("two machines have the same address")
        for host in (*self.addresses, *([self.name] if self.name else [])):
            if not is_host(host):
                raise ValueError(f"{host!r} must be an IPv4 address or a DNS name")

    def ports(self, index: int) -> Ports:
        """Return a machine's ports.

        All except the metrics port are the same on every machine, so one firewall rule fits all machines.
        """
        client, peer, enclave, node, store_client, store_peer, tokens, rest = range(
            self.first_port, self.first_port + 8
        )
        # Metrics listen on loopback, which is shared when all three nodes are tested on one host.
        metrics = self.cloud_port + 1 + index
        return Ports(client, peer, enclave, node, store_client, store_peer, tokens, metrics, rest)

    @property
    def cloud_port(self) -> int:
        return self.first_port + 8

    @property
    def public_host(self) -> str:
        """The host for clients that take only one URL."""
        return self.name or self.addresses[0]

    @property
    def rest_url(self) -> str:
        return f"https://{self.public_host}:{self.ports(0).rest}"

    def names(self, index: int) -> tuple[str, ...]:
        """Return the host names and addresses that a machine's server certificates must cover."""
        return tuple(filter(None, (self.addresses[index], self.name)))

    @staticmethod
    def client(index: int) -> str:
        """Return the name of the client certificate that machine ``index`` uses to query partition status."""
        return f"machine-{index}"


def is_host(text: str) -> bool:
    """Return whether a string is a valid IPv4 host address or DNS name."""
    if _DIGITS_AND_DOTS.fullmatch(text):
        return is_address(text) and text != "0.0.0.0"  # noqa: S104 - refused
    return len(text) <= _HOST_LENGTH_MAX and _HOST.fullmatch(text) is not None


def remote_entry(partition: PartitionSettings) -> dict[str, Any]:
    """Describe a partition for the connection files on other machines, which reach it over the network.

    Details that only the partition's own machine knows, such as process ids, are left empty.
    """
    return {
        "index": partition.index,
        "endpoint": partition.client_endpoint,
        "peer_endpoint": partition.peer_endpoint,
        "enclave_endpoint": partition.enclave_endpoint,
        "node_endpoint": partition.node_endpoint,
        "store_endpoint": partition.store.endpoints[0],
        "token_endpoint": partition.tokens.endpoint if partition.tokens else None,
        "rest_endpoint": partition.rest.endpoint if partition.rest else None,
        # Only the partition's own machine knows these values.
        "metrics_endpoint": None,
        "data_directory": "",
        "log_directory": "",
        "process_ids": {"node_agent": None, "partition": None, "store_member": None},
    }


def operators_connection(
    machines: Machines,
    pool: dict[str, Any],
    first: PartitionSettings,
    client_secret: str,
    pin: SecretBytes | None,
) -> dict[str, Any]:
    """Build the connection file that the clients of a three-machine pool use.

    The file belongs in the "operator" directory. The paths in it are relative to that directory.

    ``pool`` is the content of pool.json, and ``first`` has the settings of the first partition.
    """
    development = first.tokens if client_secret else None
    return {
        "format": CONNECTION_FORMAT,
        "pool_id": pool["pool_id"],
        "data_directory": ".",
        "attended": pool["attended"],
        "client_ca_file": "pki/client-ca.crt",
        "clients": {
            name: {"certificate_file": f"clients/{name}.crt", "key_file": f"clients/{name}.key"}
            for name in ("administrator", "application")
        },
        "partitions": pool["partitions"],
        "grpc": grpc_settings(pool["partitions"], machines.name),
        "token_issuer": development
        and {
            "issuer": development.issuer,
            "audience": development.audience,
            "process_id": None,
            "urls": pool.get(ISSUER_URLS, [development.issuer]),
        },
        "rest": development
        and {
            "url": machines.rest_url,
            "ca_file": "pki/client-ca.crt",
            "authority": development.issuer,
            "tenant_id": ISSUER_TENANT,
            "client_id": development_client.object_id(pool["pool_id"], development_client.NAME),
            "client_secret": client_secret,
        },
        "pkcs11": {"pin": pin.reveal().decode()} if pin else None,
        "store": {},
        "fabric_controller": {"process_id": None},
        "supervisor": {"process_id": None},
        "users": {},
    }
