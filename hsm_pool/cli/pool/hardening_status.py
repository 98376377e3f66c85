"""Describes how this machine's processes are hardened and isolated, for ``mhsm status``."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from hsm_pool.client.connection import Connection
from hsm_pool.node.process_control import partition_states, process_facts
from hsm_pool.status.inspection import controller_silent_seconds
from hsm_pool.status.rows import PartitionStatus


def hardening_lines(rows: Sequence[PartitionStatus]) -> Iterator[str]:
    """Yield the processes' hardening measures. Partitions or node agents with the same ones share a line."""
    for who in ("partition", "node agent"):
        alike: dict[str, list[str]] = {}
        for row in rows:
            active = row.hardening if who == "partition" else row.node_agent_hardening
            if active is not None:
                alike.setdefault(_hardened_with(active), []).append(str(row.index))
        for measures, indexes in alike.items():
            yield f"{who} {', '.join(indexes)}: {measures}"
    for row in rows:
        if child := row.ceremony_child_hardening:
            yield f"ceremony child of partition {row.index}: {_hardened_with(child)}"


def why_no_landlock(connection: Connection, rows: Sequence[PartitionStatus]) -> str:
    """Return the reason if the data directory's file system keeps the local nodes from using Landlock."""
    if all("landlock" in measures for row in rows if (measures := row.node_agent_hardening)):
        return ""
    from hsm_pool.partition.sandbox import landlock  # Linux only, like the node agents

    try:
        landlock.check_file_systems([Path(connection.data_directory)])
    except landlock.LandlockUnavailable as error:
        return str(error)
    return ""


def _hardened_with(measures: list[str]) -> str:
    return f"hardened with {', '.join(measures).replace('_', ' ') or 'nothing'}"


def _controller_hardening(connection: Connection) -> list[str] | None:
    controller = connection.fabric_controller
    try:
        reported = partition_states.read_status(Path(controller["data_directory"]))["controller"]
        if reported["process_id"] == process_facts.innermost_process_id(controller["process_id"]):
            return [str(measure) for measure in reported["hardening"]]
    except (OSError, ValueError, KeyError, TypeError):
        pass
    return None


def controller_document(connection: Connection) -> dict[str, Any]:
    return {
        "process_id": connection.fabric_controller["process_id"],
        "hardening": _controller_hardening(connection),
        "silent_seconds": controller_silent_seconds(connection),
        **_sandbox(connection),
    }


def isolation_lines(connection: Connection) -> Iterator[str]:
    if "data_directory" in connection.fabric_controller:
        controller = controller_document(connection)
        if controller["hardening"] is not None:
            yield f"fabric controller: {_hardened_with(controller['hardening'])}"
        if controller["bubblewrap"]:
            yield "fabric controller: under bubblewrap"
        else:
            yield f"fabric controller: no bubblewrap: {controller['bubblewrap_reason']}"
    if connection.supervisor_process_id is not None:
        yield process_facts.format_users(process_facts.inspect_users(connection))


def _sandbox(connection: Connection) -> dict[str, Any]:
    controller = connection.fabric_controller
    found = process_facts.has_separate_namespaces(controller["process_id"], connection.supervisor_process_id)
    reason = controller.get("sandbox", {}).get("reason") or "not known"
    return {"bubblewrap": found, "bubblewrap_reason": "" if found else reason}
