"""Lists a process that a user has paused as a held fault, so that the controller leaves it alone."""

from __future__ import annotations

import signal
from collections.abc import Collection
from typing import Final

from hsm_pool.common import held_faults
from hsm_pool.common.held_faults import Action, Hold
from hsm_pool.tools.chaos.faults import holds
from hsm_pool.tools.chaos.under_test import PoolUnderTest

_FAULTS: Final = {"partition": "pause-partition", "store_member": "pause-store"}
"""The processes whose hang leads to a repair."""


def record(pool: PoolUnderTest, node: int, parts: Collection[str], number: signal.Signals) -> None:
    """Begin or end the holds for the signalled processes. Holds of ``mhsm fault hold`` are not changed."""
    if number is signal.SIGKILL and "node_agent" in parts:
        parts = _FAULTS  # they end with their agent
    own = [
        Hold(f"signal-{node}-{part}", fault, Action.PAUSE, (node,), (part,))
        for part, fault in _FAULTS.items()
        if part in parts
    ]
    if not (own if number is signal.SIGSTOP else held_faults.read(pool.directory)):
        return
    with holds.locked(pool):
        others = [each for each in held_faults.read(pool.directory) if each not in own]
        new = [each for each in own if not any(holds.conflict(each, other) for other in others)]
        held_faults.write(pool.directory, [*others, *new] if number is signal.SIGSTOP else others)
