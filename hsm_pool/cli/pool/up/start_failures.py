"""Explains the failures of a start that leave no running pool to diagnose."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hsm_pool.client.command_lines import command

if TYPE_CHECKING:
    from hsm_pool.client.connection import Connection
    from hsm_pool.node.provisioning.ports import TakenPort

RECOVER = "recover it in a new pool, from its newest disk or else from a backup\nmhsm help recovery"
_ACCESS_ERRORS = ("Permission denied", "shared librar", "ImportError", "ModuleNotFoundError", "does not run")
"""Parts of the errors with which a process fails if its sandbox hides a file."""


def explain_port_in_use(port: TakenPort, *, is_rest_port: bool = False) -> tuple[str, str]:
    if is_rest_port:
        owner = f"process {port.process_id} ({port.command})" if port.process_id else "another process"
        if port.data_directory:
            owner = f"the pool in {port.data_directory}"
        return (
            f"the pool's REST port {port.endpoint} is taken by {owner}",
            "free the port and run mhsm up again, or change the pool's URL\nmhsm up --port PORT",
        )
    if port.data_directory:
        text = f"port {port.endpoint} is taken by the pool in {port.data_directory}"
        copy = "a copied pool has the same ports as the original, so only one can run at a time"
        stop = command("mhsm down --data-dir {}", port.data_directory)
        return f"{text}: {copy}", f"stop that one first\n{stop}"
    if port.process_id is None:
        return (
            f"port {port.endpoint} is taken by another process",
            "to find the process: " + command("ss -ltnp sport = {}", f":{port.port}"),
        )
    return (
        f"port {port.endpoint} is taken by process {port.process_id} ({port.command})",
        "a pool keeps the ports that it was created with: stop that process",
    )


def hardening_hint(connection: Connection, failure: str) -> str:
    """Name the active measures that can cause this failure, and how to turn them off; or return ""."""
    measures = []
    if any("landlock" in entry.node_agent_hardening for entry in connection.partitions):
        measures.append("landlock")
    if connection.users.get("separated"):
        measures.append("separate-users")
    if not measures or not any(text in failure for text in _ACCESS_ERRORS):
        return ""
    return (
        f"the hardening measure {' or '.join(measures)} may deny access to a file (mhsm help hardening)\n"
        f"to start without {measures[0]}:\n"
        + command("mhsm up --disable-hardening {}", ",".join([*connection.disabled_hardening, measures[0]]))
    )


def explain_lost_pool(connection: Connection) -> str | None:
    """Return an error message if most etcd members have lost their data, which cannot be repaired."""
    lost = [str(entry.index) for entry in connection.partitions if entry.store_disk_lost]
    if 2 * len(lost) <= len(connection.partitions):
        return None
    return f"the disks of partitions {', '.join(lost)} are lost, so the pool cannot be repaired"
