"""The list of the faults that are held on one machine of a pool.

The supervisor and the node agents read it before they restart a process, and a partition reads it to learn
whether it is isolated. It is in ``policy/``, which all of their sandboxes may read but not write.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path
from typing import Any, Final, NamedTuple

from hsm_pool.common.files.atomic_write import remove_durably, write_atomically
from hsm_pool.common.files.regular_files import read_own_file
from hsm_pool.limits import PARTITIONS

FILE: Final = "policy/held-faults.json"
_FILE_BYTES_MAX: Final = 64 * 1024


class Action(StrEnum):
    """In the order of release, because the later ones need running processes."""

    KILL_POOL = "kill-pool"
    PAUSE = "pause"
    KILL = "kill"
    ISOLATE = "isolate"
    STOP_REGION = "stop-region"
    DRAIN = "drain"


class Hold(NamedTuple):
    id: str
    fault: str
    action: Action
    nodes: tuple[int, ...]
    """Empty if the fault affects a process that the nodes share."""
    parts: tuple[str, ...]
    """The names of the processes, as in connection.json."""

    @property
    def targets(self) -> list[tuple[int, str]]:
        """Pairs of a node and a part. A shared process is listed under node 0."""
        return [(node, part) for node in self.nodes or (0,) for part in self.parts]

    @property
    def survives_restart(self) -> bool:
        return self.action in {Action.STOP_REGION, Action.DRAIN}

    def __str__(self) -> str:
        if 0 < len(self.nodes) < PARTITIONS:
            return f"{self.fault} at partition {' and '.join(map(str, self.nodes))}"
        return self.fault


def read(directory: Path) -> list[Hold]:
    """A missing or damaged file holds nothing, so that it cannot keep a pool down."""
    try:
        return [_parse(**entry) for entry in json.loads(read_own_file(directory / FILE, _FILE_BYTES_MAX))]
    except (OSError, ValueError, TypeError, RecursionError):
        return []


def _parse(**fields: Any) -> Hold:
    hold = Hold(**fields)
    nodes = tuple(map(range(PARTITIONS).index, hold.nodes))
    return Hold(str(hold.id), str(hold.fault), Action(hold.action), nodes, tuple(map(str, hold.parts)))


def write(directory: Path, holds: Sequence[Hold]) -> None:
    file = directory / FILE
    if holds:
        # The pool's other users must be able to read the file at every moment, whatever the umask is.
        staged = file.with_suffix(".new")
        write_atomically(staged, json.dumps([hold._asdict() for hold in holds]).encode())
        staged.chmod(0o644)
        staged.replace(file)
    elif file.exists():
        remove_durably(file)


def forget_ended(directory: Path) -> None:
    """Remove the holds that ended with the pool's processes. Call it only while none of those runs."""
    holds = read(directory)
    remaining = [hold for hold in holds if hold.survives_restart]
    if remaining != holds:
        write(directory, remaining)


def is_held(directory: Path, action: Action, part: str, node: int = 0) -> bool:
    return any(hold.action is action and (node, part) in hold.targets for hold in read(directory))


def must_stay_dead(directory: Path, part: str, node: int = 0) -> bool:
    return is_held(directory, Action.KILL, part, node)
