"""Keeps what the other nodes' agents and the fabric controller have recently reported about healing.

The partition only passes these reports on. None of them affects whether it accepts a command.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from hsm_pool.common.health.node_condition import NodeCondition
from hsm_pool.partition.deadline import boot_time

_PROBLEM_SECONDS: Final = 15.0
"""An agent repeats a problem every second. The report expires soon, because a repair needs a live agent."""
_HEALTHY_SECONDS: Final = 45.0
"""An agent repeats that its node is healthy only with each long poll, which takes up to 32 s."""
_CONTROLLER_SECONDS: Final = 15.0
"""Longer than the controller's longest round."""


class NodeConditions:
    """Thread-safe, because each report is replaced as a whole, and commands run one at a time."""

    def __init__(self, clock: Callable[[], float] = boot_time) -> None:
        self._clock = clock
        self._reports: dict[int, tuple[float, NodeCondition]] = {}
        self._healing = (0.0, 0)
        self.automatic_repairs: Counter[int] = Counter()
        """How many automatic replacements of each node this process has admitted."""

    def record(self, index: int, condition: NodeCondition) -> None:
        seconds = _HEALTHY_SECONDS if condition is NodeCondition.HEALTHY else _PROBLEM_SECONDS
        self._reports[index] = (self._clock() + seconds, condition)

    def of(self, index: int) -> NodeCondition:
        until, condition = self._reports.get(index, (0.0, NodeCondition.UNKNOWN))
        return condition if self._clock() < until else NodeCondition.UNKNOWN

    def record_healing(self, state: int) -> None:
        """``state`` is an mhsm.enclave.v1.HealingState. An operator's poll has none, and changes nothing."""
        if state:
            self._healing = (self._clock() + _CONTROLLER_SECONDS, state)

    def healing(self) -> int:
        until, state = self._healing
        return state if self._clock() < until else 0
