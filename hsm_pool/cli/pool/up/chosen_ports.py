"""Checks the ports that the options of ``mhsm up`` name: against each other, the pool and other processes.

``chosen`` maps each option that the user gave to its port, or to 0 to turn the port off.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

from hsm_pool.cli.common.exit_codes import UNREACHABLE, fail
from hsm_pool.cli.pool.up import pool_start, start_failures
from hsm_pool.client.waiting import wait_until
from hsm_pool.data_directory import node_settings, pool_files
from hsm_pool.data_directory.cloud_settings import CloudSettings
from hsm_pool.node.provisioning import ports


def check_new_pool(directory: Path, chosen: Mapping[str, int]) -> None:
    _check_distinct(chosen, ())
    for option, port in chosen.items():
        if option == "--port":  # like the stored ports at a start, it may be about to be released
            wait_until(lambda: not _taken(chosen["--port"]), pool_start.PORT_SECONDS)
        taken = _taken(port)
        if taken is None or pool_files.is_pool(directory):  # a concurrent command has started this pool
            continue
        if option == "--port":
            fail(*start_failures.explain_port_in_use(taken, is_rest_port=True), UNREACHABLE)
        _reject(option, taken)


def check(directory: Path, chosen: Mapping[str, int], cloud: CloudSettings) -> set[int]:
    """Exit unless an existing pool can use the chosen ports. Return all ports that it would then use."""
    stored = {"--proxy-port": cloud.proxy_port, "--grpc-port": cloud.grpc_port}
    if payment := node_settings.partitions(directory)[0].payment:
        stored["--payment-port"] = _port_of(payment.shared_endpoint)
        stored["--payment-plain-port"] = _port_of(payment.plain_endpoint)
    used = set(map(_port_of, ports.endpoints_without_gateway(directory))) - set(stored.values())
    with suppress(pool_files.DirectoryRefused):  # --port replaces a damaged file
        stored["--port"] = ports.stored_rest_port(directory)
    used |= {port for option, port in stored.items() if option not in chosen}
    _check_distinct(chosen, used)
    for option, port in chosen.items():
        if port != stored.get(option) and (taken := _taken(port)):
            _reject(option, taken)
    return used | set(chosen.values())


def _check_distinct(chosen: Mapping[str, int], used: Collection[int]) -> None:
    seen = set(used)
    for option, port in chosen.items():
        if port and port in seen:
            fail(f"{option}: the pool already uses port {port} for something else", "choose another port")
        seen.add(port)


def _taken(port: int) -> ports.TakenPort | None:
    return ports.first_taken([f"127.0.0.1:{port}"])


def _reject(option: str, taken: ports.TakenPort) -> None:
    fail(f"{option}: {start_failures.explain_port_in_use(taken)[0]}", "choose another port")


def _port_of(endpoint: str | None) -> int:
    return int(endpoint.rpartition(":")[2]) if endpoint else 0
