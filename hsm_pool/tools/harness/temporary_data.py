"""Stops and removes a pool that must not outlive this process, even if this process is killed."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from hsm_pool.common.process import interpreter
from hsm_pool.node.process_control.process_facts import stop_pool

_CLEANUP: Final = 'read -r action; directory=$1; shift; "$@"; [ "$action" = keep ] || rm -rf "$directory"'
"""Runs after a line of input, or when its standard input closes because this process was killed."""


@contextmanager
def cleanup_process(directory: Path, *pools: Path, keep_files: bool = True) -> Iterator[None]:
    """Stop pools when the block ends or this process is killed, even if they are still starting.

    Args:
        directory: A temporary directory, which is removed after a kill.
        pools: The pools' data directories, as absolute paths. They need not exist yet.
        keep_files: If false, ``directory`` is also removed when the block ends.
    """
    stop_pools = interpreter.module_command(__name__, *map(str, pools))
    cleanup = subprocess.Popen(
        ["/bin/sh", "-c", _CLEANUP, "sh", str(directory), *stop_pools],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        yield
    finally:
        # A line is needed because a forked child may still hold the pipe open.
        cleanup.communicate(b"keep\n" if keep_files else b"remove\n")


@contextmanager
def temporary_data_directory(prefix: str) -> Iterator[Path]:
    """Yield the path for a new data directory. Afterwards, stop its pool and remove it."""
    directory = Path(tempfile.mkdtemp(prefix=prefix))
    with cleanup_process(directory, directory / "pool", keep_files=False):
        yield directory / "pool"


if __name__ == "__main__":
    for pool in sys.argv[1:]:
        stop_pool(Path(pool))
