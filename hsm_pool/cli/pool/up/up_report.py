"""Prints the output of ``mhsm up`` after the pool has started."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

from hsm_pool import __version__
from hsm_pool.cli.common import inactive_pool
from hsm_pool.cli.common.output import report
from hsm_pool.cli.common.suggestions import given_data_directory
from hsm_pool.cli.common.terminal import warn
from hsm_pool.cli.pool.up import pool_start
from hsm_pool.cli.security_domain.ceremony_progress import download_command
from hsm_pool.client.connection import load_connection
from hsm_pool.common.network import metrics_address
from hsm_pool.data_directory import cloud_settings
from hsm_pool.data_directory.pool_files import node_directory, recovers_disk
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.provisioning import ports
from mhsm.enclave.v1 import enclave_pb2

if TYPE_CHECKING:
    from mhsm.enclave.v1.enclave_pb2 import PartitionState

_OFFICERS = [Path("officers") / f"officer-{number}.crt" for number in (1, 2, 3)]
"""The certificate files that ``mhsm officers create`` writes if it is run as this module suggests."""
UNLOCK = "mhsm security-domain init-recovery --output attempt.json"


def report_started(
    directory: Path,
    states: list[PartitionState.ValueType],
    start: pool_start.PoolStart,
    more_fields: dict[str, Any] | None = None,
    *,
    created: bool,
    as_json: bool,
) -> None:
    names = [enclave_pb2.PartitionState.Name(state).removeprefix("PARTITION_STATE_") for state in states]
    names = names or ["STOPPED"] * PARTITIONS  # the region is stopped on purpose
    connection, file = load_connection(directory), directory / "connection.json"
    here = [entry for entry in connection.partitions if entry.is_here]
    rest = [
        f"https://{entry.rest_endpoint.replace('127.0.0.1:', 'localhost:')}"
        for entry in here
        if entry.rest_endpoint
    ]
    metrics = [_metrics_url(directory, entry.index, entry.metrics_endpoint or "") for entry in here]
    option = given_data_directory()
    next_steps = {
        "PROVISIONED": "mhsm officers create --output-dir officers\n"
        f"{download_command(_OFFICERS, 2)}\n{inactive_pool.RECOVER}",
        "LOCKED": UNLOCK,
        "STOPPED": f"the primary region is stopped\nmhsm region status{option}",
    }.get(names[0], f"mhsm status{option}")
    awaits_recovery = names[0] == "PROVISIONED" and recovers_disk(directory)
    if awaits_recovery:
        next_steps = inactive_pool.UPLOAD_FOR_DISK
    if names[0] == "PROVISIONED" and start.joined:
        next_steps = inactive_pool.next_steps(next_steps)
    if connection.rest and "SERVING" in names and created:
        next_steps += f"\nmhsm run{option} -- COMMAND\nmhsm env{option}"
        next_steps += " --proxy" if connection.gateway else ""
    one_of_three = len(here) < len(connection.partitions)
    if one_of_three:
        next_steps = _machine_hints("RECOVERY" if awaits_recovery else names[0], start.awaited)
        if start.member_waits_for and not start.awaited:
            next_steps = f"do not stop another machine until the failure tolerance is 1\n{next_steps}"
    what = f"partition {here[0].index}" if one_of_three else "the pool"
    gateway, cloud = connection.gateway, cloud_settings.load(directory)
    port = ports.rest_port(directory)  # None unless the partitions share one
    url = (
        f"https://{cloud.second_address or cloud_settings.LOOPBACK}:{port}" if port else next(iter(rest), "")
    )
    host = cloud.second_address or "THIS-HOST"
    proxy = f"http://{host}:{cloud.proxy_port}"
    # Clients prefer either spelling, and an inherited NO_PROXY could send Azure's hosts past the gateway.
    from_outside = f"HTTPS_PROXY={proxy} https_proxy={proxy} NO_PROXY={host} no_proxy={host}"
    grpc_endpoint = f"{cloud.second_address or cloud_settings.LOOPBACK}:{cloud.grpc_port}"
    if "QUARANTINED" in names:  # it needs a repair rather than an upgrade
        next_steps = f"{_quarantine_steps(directory)}\nmhsm status{option}"
    else:
        _warn_about_other_firmware(directory)
    for warning in start.warnings:
        warn(warning)
    report(
        {
            "made": created,
            "already_running": start.joined,
            "data_directory": str(directory),
            "connection_file": str(file),
            "states": names,
            "url": url or None,
            "rest_endpoints": rest,
            "metrics": metrics,
            **(more_fields or {}),
            **({"grpc_endpoint": grpc_endpoint} if cloud.grpc_port else {}),
            **({"hsm_url": gateway.hsm_url, "proxy_url": gateway.proxy_url} if gateway else {}),
            **({"payment_endpoint": connection.payment.endpoint} if connection.payment else {}),
            **({"awaited_machines": start.awaited} if one_of_three else {}),
            **({"store_member_waits_for": start.member_waits_for} if one_of_three else {}),
        },
        as_json=as_json,
        text=[
            f"{what} {'was running already' if start.joined else 'runs'}: {', '.join(names).lower()}",
            f"connection file: {file}",
            *([f"URL: {url}"] if url else []),
            f"gRPC with a client certificate: {' '.join(entry.endpoint for entry in here)}",
            *([f"gRPC with a bearer token: {grpc_endpoint}"] if cloud.grpc_port else []),
            *(
                [f"listening on {cloud.listen}; from other machines: {from_outside}"]
                if cloud.is_exposed
                else []
            ),
            *([f"with mhsm run: {gateway.hsm_url}"] if gateway and "SERVING" in names else []),
            *([f"payment host commands: {connection.payment.endpoint}"] if connection.payment else []),
            f"metrics: {' '.join(metrics)}",
        ],
        next_steps=next_steps,
    )


def _quarantine_steps(directory: Path) -> str:
    from hsm_pool.cli.pool import advice  # both are slow to import, and rarely needed
    from hsm_pool.status.inspection import inspect_as_observer

    connection = load_connection(directory)
    return advice.next_steps(connection, inspect_as_observer(connection))


def _warn_about_other_firmware(directory: Path) -> None:
    """Warn about each patched pool or region that an upgrade of the package has not reached."""
    for pool in (directory, *directory.glob("regions/*"), *directory.glob("hsms/*")):
        if not any(pool.glob("nodes/*/firmware/active.json")):
            continue
        from hsm_pool.node.provisioning import pool_firmware  # most pools are never patched

        for version in pool_firmware.versions_unlike_installed(pool):
            warn(
                f"the pool in {pool} still runs firmware version {version}, which was not built "
                f"from the installed mhsm {__version__}; to upgrade it, run mhsm firmware release, then "
                "mhsm-fabric patch"
            )


def _machine_hints(state: str, awaited: list[str]) -> str:
    if awaited:
        # Not "or": a machine that is off may have lost its disk, and then cannot complete a quorum.
        return f"it waits for another machine: mhsm up on {' and '.join(awaited)}"
    with_operators = "with the operator's directory, from any machine"
    return {
        "PROVISIONED": f"activate the pool {with_operators}\nmhsm help machines",
        "RECOVERY": f"upload the security domain {with_operators}\nmhsm help recovery",
        "LOCKED": f"unlock the pool {with_operators}\nmhsm help ceremonies",
    }.get(state, "mhsm status")


def _metrics_url(directory: Path, index: int, endpoint: str) -> str:
    address = metrics_address.read(node_directory(directory, index) / "pki" / metrics_address.FILE)
    return f"http://{endpoint.replace(metrics_address.DEFAULT, address)}/metrics"
