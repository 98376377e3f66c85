"""Decides when a node agent must exit so that it is restarted with up-to-date Landlock rules.

Landlock rules refer to inodes, not paths, and the agent's children inherit them. After Python or the virtual
environment is replaced, the agent can no longer start any program. Its parent (the supervisor or systemd) is
not confined and can restart it.

When an agent exits, its partition and its etcd member stop too. To keep the pool available, the agent exits
only if its partition is already down. If its etcd member is running, it also waits until all other members
respond and it is its turn. The agents take turns, based on the clock, so that two etcd members never stop at
the same time.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from hsm_pool.common import logs
from hsm_pool.common.settings import NodeSettings
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.etcd.store_member import other_members_listen
from hsm_pool.node.process_control.processes import Child
from hsm_pool.partition.sandbox.confinement import HeldFiles

_log = logs.ProblemLogger()
_FAILURES_MIN: Final = 2
"""The number of consecutive failed partition starts after which the agent may exit. A partition that exited
for an unrelated reason starts successfully before this number is reached.
"""
_SLOT_SECONDS: Final = 2.0
_CONNECT_SECONDS: Final = 0.5
_WAITING_SECONDS: Final = 0.25


class RestartPolicy:
    """Decides when the node agent must restart because its Landlock rules are out of date.

    Out-of-date rules prevent the agent from starting its partition.

    ``held`` has the files that the rules refer to, and is None if the agent is not confined. ``clock``
    returns wall-clock seconds, which all machines of a pool share.
    """

    def __init__(
        self, settings: NodeSettings, held: HeldFiles | None, clock: Callable[[], float] = time.time
    ) -> None:
        self._index = settings.index
        self._held = held
        self._clock = clock
        self._member = settings.store_member

    def needed(self, partition: Child) -> bool:
        """Return whether the partition keeps failing, and files in the rules have been replaced."""
        if self._held is None or partition.process:
            return False
        # With an external store, restarting the agent stops no store member.
        failures_min = _FAILURES_MIN if self._member else 0
        ended = partition.started_at > 0
        return ended and partition.failures >= failures_min and bool(self._held.replaced())

    def wait_seconds(self, partition: Child, longest_seconds: float) -> float:
        """Return how many seconds the node agent may wait before it checks again whether it must restart."""
        return min(longest_seconds, _WAITING_SECONDS) if self.needed(partition) else longest_seconds

    def due(self, partition: Child, member: Child | None) -> bool:
        """Return whether the agent should exit now, to be restarted with up-to-date Landlock rules."""
        if not self.needed(partition):
            return False
        if member and member.process and not (self._in_time_slot() and self._other_members_respond()):
            return False
        assert self._held
        _log.warning(
            "exiting to restart because files were replaced",
            replaced=[str(path) for path in self._held.replaced()[:3]],
        )
        return True

    def _in_time_slot(self) -> bool:
        """Return whether it is this agent's turn to restart.

        The agents take turns in fixed time slots. An agent may begin a restart only in the first half of its
        slot. The second half gives its processes time to stop before the next agent's slot begins.
        """
        slots, elapsed = divmod(self._clock(), _SLOT_SECONDS)
        return int(slots) % PARTITIONS == self._index and elapsed < _SLOT_SECONDS / 2

    def _other_members_respond(self) -> bool:
        return self._member is None or other_members_listen(self._member, _CONNECT_SECONDS)
