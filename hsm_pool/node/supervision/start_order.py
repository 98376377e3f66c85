"""Lets the node agents of a new pool start one after another.

A new etcd member first asks its peers whether it was already bootstrapped, and does not respond to them until
that check is done. Members that start at the same time therefore block each other, for one second per peer.
To avoid this delay, each agent waits until the previous node's member has created its write-ahead log, which
shows that it has finished the check.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from hsm_pool.node.etcd import store_member

_POLL_SECONDS: Final = 0.01
_WAIT_SECONDS_MAX: Final = 2.0
"""The longest time that an agent waits for the previous node's etcd member, which may have failed to start.
Waiting longer would take more time than starting in order saves.
"""


class StartOrder:
    """Lets the node agents, which wait after they are forked, continue their startup one at a time.

    The supervisor's loop must call :meth:`poll`. Not thread-safe.

    Args:
        nodes: One pair for each node. The first item is the data directory of the node's etcd member, or None
            if it has no member. The second is a function that lets the node's agent continue.
    """

    def __init__(self, nodes: Iterable[tuple[Path | None, Callable[[], None]]] = ()) -> None:
        self._waiting = deque(nodes)
        self._previous: Path | None = None
        self._deadline = 0.0

    def poll(self) -> None:
        """Let each waiting node agent continue its startup once its turn has come.

        The agents start in order, so that their etcd members do not block each other while bootstrapping.
        """
        while self._waiting:
            directory, release = self._waiting[0]
            if _is_new(directory) and _is_new(self._previous) and time.monotonic() < self._deadline:
                return
            self._waiting.popleft()
            release()
            self._previous, self._deadline = directory, time.monotonic() + _WAIT_SECONDS_MAX

    def wait_seconds(self, longest_seconds: float) -> float:
        """Return how long the supervisor may wait before it calls :meth:`poll` again."""
        return _POLL_SECONDS if self._waiting else longest_seconds


def _is_new(directory: Path | None) -> bool:
    return directory is not None and not store_member.has_log(directory)
