"""mhsm pools: list the pools that are running on this machine."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click

from hsm_pool.cli.common.options import json_option
from hsm_pool.cli.common.plain_table import print_table
from hsm_pool.cli.common.suggestions import print_next_steps
from hsm_pool.client import region_files
from hsm_pool.client.connection import Connection, NoConnection, load_connection
from hsm_pool.common import timestamps
from hsm_pool.node.process_control import partition_states
from hsm_pool.node.process_control.process_facts import supervisor_process_id

_SUPERVISOR = b"hsm_pool.node.supervisor"


@click.command()
@json_option
def pools(as_json: bool) -> None:
    """List the running pools on this machine that are visible to you.

    Pools are found by scanning the running processes, so the list is never stale.
    """
    found = sorted(
        (_describe(*entry) for entry in find_running()), key=lambda pool: str(pool["data_directory"])
    )
    if as_json:
        click.echo(json.dumps({"pools": found}))
        return
    if not found:
        click.echo("no pool is running")
        print_next_steps("mhsm up")
        return
    rows = [
        (
            _printable(pool["data_directory"]),
            " ".join(dict.fromkeys(pool["states"])).lower() or "unknown",
            {True: "attended", False: "unattended", None: "-"}[pool["attended"]],
            pool["since"],
            pool["pool_id"] or "-",
        )
        for pool in found
    ]
    print_table(("data directory", "state", "restarts", "since", "pool"), rows, "mhsm pools --json")


def find_running() -> Iterator[tuple[int, Path]]:
    """Yield the process id and data directory of each supervisor that holds its directory's lock file."""
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            words = (entry / "cmdline").read_bytes().split(b"\0")
        except OSError:
            continue  # it has ended
        if _SUPERVISOR not in words or b"--data-dir" not in words[:-1]:
            continue
        directory = Path(os.fsdecode(words[words.index(b"--data-dir") + 1]))
        # An unreadable lock belongs to another user's pool, so rely on the process alone.
        readable = os.access(directory / "supervisor.lock", os.R_OK | os.W_OK)
        if not readable or supervisor_process_id(directory) == int(entry.name):
            yield int(entry.name), directory


def _describe(process_id: int, directory: Path) -> dict[str, Any]:
    try:
        connection: Connection | None = load_connection(directory)
    except (NoConnection, OSError):  # one that is starting, or in another user's private directory
        connection = None
    return {
        "data_directory": str(directory),
        "pool_id": connection.pool_id if connection else None,
        "states": _states(connection) if connection else [],
        "attended": connection.attended if connection else None,
        "since": _start_time(process_id),
        "supervisor_process_id": process_id,
    }


def _states(connection: Connection) -> list[str]:
    """Return each partition's state, by index, as last observed by the fabric controller."""
    if region_files.condition(Path(connection.data_directory)) != "running":
        return ["STOPPED"] * len(connection.partitions)
    directory = connection.fabric_controller.get("data_directory")
    return partition_states.last_observed(Path(directory)) if isinstance(directory, str) else []


def _printable(path: str) -> str:
    """Escape control characters in a path, which another user may have chosen."""
    return path if path.isprintable() else ascii(path)


def _start_time(process_id: int) -> str:
    """Return a process's start time in ISO 8601 format, or "-" if the process has exited.

    The time is computed from field 22 in proc_pid_stat(5) and ``btime`` in proc_stat(5).
    """
    try:
        # The process name before it, in parentheses, may contain any character.
        ticks = int(Path(f"/proc/{process_id}/stat").read_text().rpartition(")")[2].split()[19])
    except OSError:
        return "-"
    lines = Path("/proc/stat").read_text().splitlines()
    booted = next(int(line.split()[1]) for line in lines if line.startswith("btime "))
    return timestamps.from_unix(booted + ticks / os.sysconf("SC_CLK_TCK"))
