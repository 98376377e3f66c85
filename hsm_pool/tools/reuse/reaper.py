"""Stops and removes one reusable pool when it is idle, retired or stopped. It runs as a detached process."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

from hsm_pool import limits
from hsm_pool.client import real_clock
from hsm_pool.common.files.file_locks import try_lock
from hsm_pool.common.process import interpreter
from hsm_pool.node.process_control.process_facts import stop_pool, supervisor_process_id
from hsm_pool.tools.reuse.slots import Slot

_POLL_SECONDS: Final = 1.0


def ensure_running(slot: Slot) -> None:
    """Start the slot's reaper unless it has one. A reaper inherits its lock, and holds it until it exits."""
    with try_lock(slot.reaper_lock) as descriptor:
        if descriptor is not None:
            subprocess.run(
                ["/bin/sh", "-c", '"$@" &', "sh", *interpreter.module_command(__name__, str(slot.path))],
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                pass_fds=[descriptor],
                start_new_session=True,
                check=True,
            )


def remove_if_due(slot: Slot) -> bool:
    """Remove a pool that is no longer needed, unless a run has it. Return whether the slot is gone."""
    # The first check needs no lock, which would make a new run skip this pool.
    if _is_due(slot):
        with try_lock(slot.path) as descriptor:
            if descriptor is None:
                slot.mark_used()
            elif _is_due(slot):
                slot.retire()
                stop_pool(slot.pool)
                shutil.rmtree(slot.path, ignore_errors=True)
    return not slot.path.exists()


def _is_due(slot: Slot) -> bool:
    is_idle = abs(real_clock.time() - slot.last_used()) > limits.REUSE_IDLE_SECONDS
    return is_idle or supervisor_process_id(slot.pool) is None


if __name__ == "__main__":
    os.chdir("/")
    while not remove_if_due(Slot(Path(sys.argv[1]))):
        time.sleep(_POLL_SECONDS)
