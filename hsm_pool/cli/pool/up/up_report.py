"""Prints the result of ``mhsm up``."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from hsm_pool.cli.common import inactive_pool
from hsm_pool.cli.common.exit_codes import UNREACHABLE, Failure, fail
from hsm_pool.cli.common.output import report
from hsm_pool.cli.common.terminal import echo, warn
from hsm_pool.cli.security_domain.ceremony_progress import download_command
from hsm_pool.client.command_lines import command
from hsm_pool.client.connection import load_connection
from hsm_pool.common.network import metrics_address
from hsm_pool.data_directory import cloud_settings
from hsm_pool.data_directory.pool_files import node_directory, recovers_disk
from hsm_pool.identity import issuer_key_cache
from hsm_pool.node.provisioning import ports

if TYPE_CHECKING:
    from hsm_pool.cli.pool.up.start_readiness import Started

_OFFICERS = [Path("officers") / f"officer-{number}.crt" for number in (1, 2, 3)]
"""The certificate files that ``mhsm officers create`` writes if it is run as this module suggests."""
_EXPECTED_STATES = frozenset({"LOCKED", "PROVISIONED", "STOPPED"})


def report_started(
    directory: Path,
    started: Started,
    more_fields: dict[str, Any] | None = None,
    *,
    created: bool,
    joined: bool,
    as_json: bool,
) -> None:
    names = started.states
    connection, file = load_connection(directory), directory / "connection.json"
    here = [entry for entry in connection.partitions if entry.is_here]
    rest = [
        f"https://{entry.rest_endpoint.replace('127.0.0.1:', 'localhost:')}"
        for entry in here
        if entry.rest_endpoint
    ]
    metrics = [_metrics_url(directory, entry.index, entry.metrics_endpoint or "") for entry in here]
    next_steps = {
        "PROVISIONED": "mhsm officers create --output-dir officers\n"
        f"{download_command(_OFFICERS, 2)}\n{inactive_pool.RECOVER}",
        "STOPPED": "the primary region is stopped\nmhsm region status",
    }.get(names[0], "mhsm status")
    awaits_recovery = names[0] == "PROVISIONED" and recovers_disk(directory)
    if awaits_recovery:
        next_steps = inactive_pool.UPLOAD_FOR_DISK
    if names[0] == "PROVISIONED" and joined:
        next_steps = inactive_pool.next_steps(next_steps)
    if connection.rest and "SERVING" in names and created:
        next_steps += "\nmhsm run -- COMMAND\n" + command("mhsm env --proxy {}", bool(connection.gateway))
    one_of_three = len(here) < len(connection.partitions)
    if one_of_three:
        next_steps = _machine_hints("RECOVERY" if awaits_recovery else names[0], started.awaited_machines)
    if names[0] == "LOCKED" and not started.awaited_machines:
        next_steps = unlock_steps(directory)
    if one_of_three and started.member_waits_for and not started.awaited_machines:
        next_steps = f"do not stop another machine until the failure tolerance is 1\n{next_steps}"
    what = f"partition {here[0].index}" if one_of_three else "the pool"
    states = ", ".join(names).lower().replace("_", " ")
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
        next_steps = f"{_quarantine_steps(directory)}\nmhsm status"
    if (keys := issuer_key_cache.status(directory)) and (keys["error"] or not keys["fetched_at"]):
        echo(issuer_key_cache.describe(keys), err=True)
    for warning in started.warnings:
        warn(warning)
    report(
        {
            "made": created,
            "already_running": joined,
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
            **({"awaited_machines": started.awaited_machines} if one_of_three else {}),
            **({"store_member_waits_for": started.member_waits_for} if one_of_three else {}),
        },
        as_json=as_json,
        text=[
            f"{what} {'was running already' if joined else 'runs'}: {states}",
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


def report_outage(directory: Path, started: Started, *, attached: bool) -> None:
    """Exit if no partition can serve. A background pool keeps running, so that it can be examined."""
    is_permanent = False
    if started.has_lost_disk:
        why = "this machine's node is running, but its store member's data is lost, outdated or foreign"
        hint = "once the other two machines run, the status shows how this one is repaired"
        failure = Failure(why, f"{hint}\nmhsm status", UNREACHABLE)
    elif started.serves or started.awaited_machines or set(started.states) <= _EXPECTED_STATES:
        return
    else:
        from hsm_pool.cli.pool import advice  # both are slow to import, and rarely needed
        from hsm_pool.status.inspection import inspect_as_observer

        connection = load_connection(directory)
        found = inspect_as_observer(connection)
        if found.outage is None:
            return
        is_permanent = found.outage.permanent
        failure = Failure(found.outage.message, "", UNREACHABLE, reason="NO_PARTITION_CAN_SERVE")
        # The constructor would add this data directory to the commands for other machines too.
        failure.next_steps = advice.next_steps(connection, found)
        failure.details = tuple(advice.messages(found))
    if is_permanent or not attached:
        raise failure
    failure.show()  # an error would stop the pool, which a repair needs


def report_undone(why: str, next_steps: str, *, attached: bool) -> None:
    """Exit if ``why`` names a part of the start that was not done. The rest of the pool keeps running."""
    if why and attached:  # an error would stop a foreground pool, such as the container's
        warn(why)
    elif why:
        fail(why, next_steps, UNREACHABLE)


def unlock_steps(directory: Path) -> str:
    """Return the steps that the status gives for a locked pool, whose unlock may already be in progress."""
    from hsm_pool.cli.pool import advice  # both are slow to import, and rarely needed
    from hsm_pool.status.findings import Code

    return advice.status_steps(directory, Code.LOCKED) or "mhsm status"


def _quarantine_steps(directory: Path) -> str:
    from hsm_pool.cli.pool import advice  # slow to import, and rarely needed

    return advice.status_steps(directory)


def _machine_hints(state: str, awaited: Sequence[str]) -> str:
    if awaited:
        # Not "or": a machine that is off may have lost its disk, and then cannot complete a quorum.
        return f"it waits for another machine: mhsm up on {' and '.join(awaited)}"
    with_operators = "with the operator's directory, from any machine"
    return {
        "PROVISIONED": f"activate the pool {with_operators}\nmhsm help machines",
        "RECOVERY": f"upload the security domain {with_operators}\nmhsm help recovery",
    }.get(state, "mhsm status")


def _metrics_url(directory: Path, index: int, endpoint: str) -> str:
    address = metrics_address.read(node_directory(directory, index) / "pki" / metrics_address.FILE)
    return f"http://{endpoint.replace(metrics_address.DEFAULT, address)}/metrics"
