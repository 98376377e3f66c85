"""``mhsm up --foreground``: stays with the pool, and copies its logs."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.terminal import echo
from hsm_pool.cli.pool.up.pool_start import PoolStart
from hsm_pool.node.process_control.log_follower import LogFollower

_LOG_POLL_SECONDS: Final = 0.25
_LOG_FLUSH_SECONDS: Final = 2.0


@contextmanager
def in_foreground(directory: Path, start: PoolStart) -> Iterator[None]:
    """Keep the pool in the foreground, and copy its logs to standard error.

    The caller starts the pool in the ``with`` block. When the block ends, this context manager waits until a
    signal arrives or the pool's supervisor process exits, and then stops the pool. Use it inside
    ``interruptible``, which turns signals into KeyboardInterrupt. A signal is the normal way to stop, so it
    does not fail the command.
    """
    with _logs_on_standard_error(directory):
        try:
            yield
            exit_code = start.wait()
        except KeyboardInterrupt:
            exit_code = 0
        finally:
            with suppress(KeyboardInterrupt):
                start.end()
    if exit_code:
        cause = f"was killed by signal {-exit_code}" if exit_code < 0 else f"exited with code {exit_code}"
        fail(f"the supervisor {cause}", f"log: {directory / 'supervisor.log'}")
    echo("the pool is stopped", err=True)


@contextmanager
def _logs_on_standard_error(directory: Path) -> Iterator[None]:
    follower, stopping = LogFollower(directory), threading.Event()

    def copy() -> None:
        with closing(follower), suppress(OSError):  # the pool keeps running if standard error is closed
            last = False
            while not last:
                last = stopping.wait(_LOG_POLL_SECONDS)
                if lines := [f"{name} | {line}" for name, line in follower.read()]:
                    echo(*lines, err=True)

    # A thread, so that a reader that stops reading cannot delay the pool's start or stop.
    thread = threading.Thread(target=copy, name="logs", daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join(_LOG_FLUSH_SECONDS)
