"""Holds a fault for the duration of a ``with`` block, and releases it even if this process is killed."""

from __future__ import annotations

import os
import secrets
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from hsm_pool.client.builders.testing_calls import FaultFields
from hsm_pool.common.held_faults import Hold
from hsm_pool.common.process import interpreter
from hsm_pool.tools.chaos import next_request
from hsm_pool.tools.chaos.faults import find_holdable, holds
from hsm_pool.tools.chaos.under_test import PoolUnderTest

_RUN: Final = secrets.token_hex(8)
"""With the process id, which a later process may reuse, this identifies a holder."""
_UNLESS_DISMISSED: Final = 'read -r line || exec "$@"'
"""Runs a command if its standard input closes without a line, because this process was killed."""
_watcher_pipes: set[int] = set()


def begin(pool: PoolUnderTest, hold: Hold, filters: FaultFields, *, wait_for_lease_end: bool) -> None:
    """Apply a prepared hold now, or arm it for the next request that matches ``filters``."""
    if hold.awaits_request:
        next_request.arm(pool, hold, filters)
    else:
        holds.begin(pool, hold, wait_for_lease_end=wait_for_lease_end)


@contextmanager
def holding(
    pool: PoolUnderTest,
    name: str,
    partitions: Sequence[int | str],
    filters: FaultFields | None = None,
    *,
    wait_for_lease_end: bool = False,
) -> Iterator[Hold]:
    """See ``managed_hsm_chaos.hold``. This does not wait for the pool to recover."""
    hold = holds.prepare(pool, find_holdable(name), partitions)
    holder = f"{_RUN}-{os.getpid()}-"
    hold = hold._replace(id=holder + hold.id)
    with _released_after_kill(pool, holder):
        begin(pool, hold, filters or {}, wait_for_lease_end=wait_for_lease_end)
        try:
            yield hold
        finally:
            lasted = holds.end(pool, lambda each: each.id == hold.id)
    for released in lasted:
        if released.problem and not released.parts:
            raise holds.HoldFailed(f"no request met {released}, because {released.problem}")
    if not any(lasted.values()):
        raise AssertionError(f"{hold} ended before its block did")


@contextmanager
def _released_after_kill(pool: PoolUnderTest, holder: str) -> Iterator[None]:
    command = interpreter.module_command(__name__, str(pool.directory.absolute()), holder)
    watcher = subprocess.Popen(
        ["/bin/sh", "-c", _UNLESS_DISMISSED, "sh", *command],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    assert watcher.stdin
    pipe = watcher.stdin.fileno()
    _watcher_pipes.add(pipe)
    try:
        yield
    finally:
        _watcher_pipes.discard(pipe)
        watcher.communicate(b"\n")


def _detach_from_watchers() -> None:
    """A forked worker would keep the pipes open after this process is killed."""
    while _watcher_pipes:
        nothing = os.open(os.devnull, os.O_WRONLY)
        # The pipe's file object still owns the descriptor, so it must stay valid.
        os.dup2(nothing, _watcher_pipes.pop(), inheritable=False)
        os.close(nothing)


os.register_at_fork(after_in_child=_detach_from_watchers)


def _release_abandoned(directory: str, holder: str) -> None:
    """Release all of a holder's faults together, because a drain can end only after the others."""
    pool = PoolUnderTest(Path(directory))
    if pool.supervisor():  # do not start a pool that the test run's cleanup is removing
        holds.end(pool, lambda each: each.id.startswith(holder))


if __name__ == "__main__":
    _release_abandoned(*sys.argv[1:])
