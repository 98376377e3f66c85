"""Lets the node agents of a new pool start one after another.

A new etcd member first asks its peers whether it was already bootstrapped, and does not respond to them until
that check is done. Members that start at the same time therefore block each other, for one second per peer.
To avoid this delay, each agent starts after the previous node's member has created its write-ahead log, which
shows that it has finished the check.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from hsm_pool.node.etcd import member_log
from hsm_pool.node.process_control.processes import Child

_POLL_SECONDS: Final = 0.01
_WAIT_SECONDS_MAX: Final = 2.0
"""The longest time that an agent waits for the previous node's etcd member, which may have failed to start.
Waiting longer would take more time than starting in order saves.
"""


class StartOrder:
    """Postpones the first start of each node agent until its turn has come.

    The supervisor's loop must call :meth:`poll`, and start the agents that are due. Not thread-safe.

    ``nodes`` has each node's etcd data directory and its agent, which has not started yet.
    """

    def __init__(self, nodes: Iterable[tuple[Path, Child]] = ()) -> None:
        self._waiting = deque(nodes)
        self._previous: Path | None = None
        self._deadline = 0.0
        for _, agent in self._waiting:
            agent.start_at = None
        self.poll()

    def poll(self) -> None:
        """Schedule the start of each agent whose turn has come."""
        while self._waiting:
            directory, agent = self._waiting[0]
            now = time.monotonic()
            if _is_new(directory) and _is_new(self._previous) and now < self._deadline:
                return
            self._waiting.popleft()
            agent.start_at = now
            self._previous, self._deadline = directory, now + _WAIT_SECONDS_MAX

    def wait_seconds(self, longest_seconds: float) -> float:
        """Return how long the supervisor may wait before it calls :meth:`poll` again."""
        return _POLL_SECONDS if self._waiting else longest_seconds


def _is_new(directory: Path | None) -> bool:
    return directory is not None and not member_log.exists(directory)
