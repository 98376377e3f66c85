"""Lists a process that a user has paused as a held fault, so that the controller leaves it alone."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from hsm_pool.client.waiting import wait_until
from hsm_pool.common import held_faults
from hsm_pool.common.held_faults import Action, Hold
from hsm_pool.node.process_control import resumed_pauses
from hsm_pool.tools.chaos.faults import holds
from hsm_pool.tools.chaos.under_test import PoolUnderTest

_FAULTS: Final = {"partition": "pause-partition", "store_member": "pause-store"}
"""The processes whose hang leads to a repair."""
_STOP_SECONDS: Final = 15.0


def begin_holds(pool: PoolUnderTest, node: int, parts: Collection[str]) -> None:
    """List the processes that were sent SIGSTOP, unless ``mhsm fault hold`` already holds them."""
    if not (own := _holds_of(node, parts)):
        return
    # The supervisor would end the hold of a process that the signal has not stopped yet.
    process_ids = [pool.process_id(node, part) for part in _FAULTS if part in parts]
    wait_until(lambda: all(map(resumed_pauses.may_be_paused, process_ids)), _STOP_SECONDS)
    with holds.locked(pool):
        others = [each for each in held_faults.read(pool.directory) if each not in own]
        new = [each for each in own if not any(holds.conflict(each, other) for other in others)]
        held_faults.write(pool.directory, [*others, *new])


def end_holds(pool: PoolUnderTest, node: int, parts: Collection[str]) -> None:
    """Unlist resumed or killed processes at once. The supervisor would do so in its next round."""
    own = _holds_of(node, parts)
    if any(each in own for each in held_faults.read(pool.directory)):
        with holds.locked(pool):
            held_faults.write(
                pool.directory, [each for each in held_faults.read(pool.directory) if each not in own]
            )


def _holds_of(node: int, parts: Collection[str]) -> list[Hold]:
    return [
        Hold(f"{resumed_pauses.HOLD_PREFIX}{node}-{part}", fault, Action.PAUSE, (node,), (part,))
        for part, fault in _FAULTS.items()
        if part in parts
    ]
