"""Ends the hold of ``mhsm kill --signal STOP`` once its process is not paused, however it was resumed."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from hsm_pool.client.connection import NoConnection, load_connection
from hsm_pool.common import held_faults
from hsm_pool.common.files.file_locks import try_lock
from hsm_pool.node.process_control import processes

HOLD_PREFIX: Final = "signal-"
"""The start of the ID of such a hold."""


def may_be_paused(process_id: int | None) -> bool:
    return processes.state_of(process_id) in {"T", processes.HIDDEN}


def forget(directory: Path) -> None:
    """Never blocks or fails, because the supervisor calls it in each round."""
    if not any(hold.id.startswith(HOLD_PREFIX) for hold in held_faults.read(directory)):
        return
    with suppress(NoConnection, OSError), try_lock((directory / held_faults.FILE).parent) as lock:
        if lock is None:
            return
        nodes, holds = load_connection(directory).partitions, held_faults.read(directory)
        remaining = [
            hold
            for hold in holds
            if not hold.id.startswith(HOLD_PREFIX)
            or any(may_be_paused(nodes[node].process_ids.get(part)) for node, part in hold.targets)
        ]
        if remaining != holds:
            held_faults.write(directory, remaining)
