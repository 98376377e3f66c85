"""mhsm down and mhsm kill: stop a pool's processes on this machine, or send them signals."""

from __future__ import annotations

import signal
from pathlib import Path

import click

from hsm_pool.cli.common.exit_codes import UNREACHABLE, fail
from hsm_pool.cli.common.options import directory_options
from hsm_pool.cli.common.output import report
from hsm_pool.cli.common.terminal import echo
from hsm_pool.client.connection import NoConnection, load_running
from hsm_pool.client.waiting import wait_until
from hsm_pool.common import held_faults
from hsm_pool.data_directory.pool_files import DirectoryRefused, local_nodes, pool_settings
from hsm_pool.errors import MHSMError
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.files.table import nested_pools
from hsm_pool.node.process_control.process_facts import (
    local_supervisor,
    shared_process_ids,
    signal_own,
    supervisor_process_id,
)
from hsm_pool.tools.reuse.slots import Slot

_DOWN_SECONDS = 40.0
_POLL_SECONDS = 0.01

_TARGETS = {
    "partition": ["partition"],
    "store": ["store_member"],
    "node": ["store_member", "partition"],
    "agent": ["node_agent"],
    "supervisor": ["supervisor"],
    "controller": ["fabric_controller"],
    "issuer": ["token_issuer"],
}


@click.command()
@directory_options
def down(data_dir: Path, as_json: bool) -> None:
    """Stop all of the pool's processes. No data is deleted."""
    directory = data_dir.absolute()
    process_id = local_supervisor(directory)
    what = _describe_local_processes(directory)
    is_reusable = Slot(directory.parent).reaper_lock.exists()
    advice = "a reusable pool removes itself after it stops" if is_reusable else "mhsm up"
    if process_id is not None and directory.parent.name in {"hsms", "regions"}:
        from hsm_pool.cli.pool import cloud_options

        cloud_options.refuse_hosted(directory)
    for pool in (directory, *nested_pools(directory)):
        _release_faults(pool)
    if process_id is not None:
        signal_own(process_id, signal.SIGTERM, directory)
        # mhsm up may start the next supervisor at once.
        if not wait_until(
            lambda: supervisor_process_id(directory) != process_id, _DOWN_SECONDS, _POLL_SECONDS
        ):
            fail(f"the supervisor (process {process_id}) did not stop in time", "mhsm down")
    report(
        {"was_running": process_id is not None, "data_directory": str(directory)},
        as_json=as_json,
        text=f"{what} is stopped" if process_id is not None else f"{what} in {directory} was not running",
        next_steps=advice
        if process_id is not None
        else "to stop another pool, find its directory and pass it as --data-dir\nmhsm pools",
    )


def _release_faults(directory: Path) -> None:
    """A paused process would not stop, and a drain would outlast the restart."""
    if not held_faults.read(directory):
        return
    from hsm_pool.tools.chaos.faults import holds
    from hsm_pool.tools.chaos.under_test import PoolUnderTest

    try:
        if local_supervisor(directory) is None:
            held_faults.forget_ended(directory)  # releasing kill-pool would start the pool
        holds.end(PoolUnderTest(directory))
    except (holds.HoldFailed, NoConnection, MHSMError, OSError) as error:
        echo(f"mhsm: warning: {error}; run mhsm fault release after the next start", err=True)


def _describe_local_processes(directory: Path) -> str:
    try:
        here = local_nodes(pool_settings(directory))
    except (OSError, DirectoryRefused):
        return "the pool"
    return f"partition {here[0]}" if len(here) == 1 else "the pool"


@click.command()
@click.argument("partition", type=click.IntRange(0, PARTITIONS - 1))
@click.option(
    "--what",
    type=click.Choice(list(_TARGETS)),
    default="partition",
    show_default=True,
    help="Process to signal: the partition, its etcd member (store), both of them (node), or the "
    "node agent, which also affects both. The supervisor and the token issuer are those of "
    "the partition's machine; all partitions share the controller.",
)
@click.option(
    "--signal",
    "signal_name",
    type=click.Choice(["KILL", "STOP", "CONT"]),
    default="KILL",
    show_default=True,
    help="Signal to send.",
)
@directory_options
def kill(partition: int, what: str, signal_name: str, data_dir: Path, as_json: bool) -> None:
    """Send a signal to a partition's processes, for chaos testing. Killed processes are restarted.

    A killed process is back within seconds; "mhsm fault hold" keeps it dead. A partition or etcd member that
    you pause counts as a held fault, so the controller does not replace it.

    Only processes started by this pool's supervisor and node agents are signaled. Killing the supervisor
    stops all of them until the next "mhsm up".
    """
    try:
        connection = load_running(data_dir)
    except NoConnection as error:
        fail(str(error), "mhsm up", UNREACHABLE)
    if what == "controller":
        partition = 0  # the pool has only one, on the first machine
    entry = connection.partitions[partition]
    if not entry.is_here:
        subject = "the controller" if what == "controller" else f"partition {partition}"
        fail(f"{subject} runs on {entry.endpoint.rpartition(':')[0]}", "run the same command there")
    directory = Path(connection.data_directory)
    process_ids = entry.process_ids | shared_process_ids(connection)
    sent: dict[str, int] = {}
    for name in _TARGETS[what]:
        process_id = process_ids.get(name)
        if process_id and signal_own(process_id, signal.Signals[f"SIG{signal_name}"], directory):
            sent[name] = process_id
    if not sent and what not in {"partition", "node"}:
        fail(f"the {what} of partition {partition} is not running", "mhsm status")
    if not sent:
        fail(f"no process of partition {partition} is running", "mhsm status")
    if signal_name == "STOP" or held_faults.read(directory):
        from hsm_pool.tools.chaos.faults import signalled  # both are slow to import
        from hsm_pool.tools.chaos.under_test import PoolUnderTest

        record = signalled.begin_holds if signal_name == "STOP" else signalled.end_holds
        record(PoolUnderTest(directory), partition, sent)
    report(
        {"partition": partition, "signal": signal_name, "process_ids": sent},
        as_json=as_json,
        text=f"sent {signal_name} to {', '.join(f'{name} ({pid})' for name, pid in sent.items())}",
        next_steps="mhsm status",
    )
