"""Runs a user's service, and kills all of its processes when it exits or this process's input closes.

The input also closes if the parent is killed. As a subreaper, this process inherits the daemons that leave
the service's process group, so none survives. The exit code is the service's, as a shell reports it.
"""

from __future__ import annotations

import ctypes
import os
import select
import signal
import sys
import time
from contextlib import suppress
from typing import Final

from hsm_pool.node.process_control.process_facts import process_files

_PR_SET_CHILD_SUBREAPER: Final = 36
_POLL_SECONDS: Final = 0.05
_STOP_SECONDS: Final = 3.0
"""How long the service has to remove its lock files and sockets after SIGTERM."""
_SIGNALED: Final = 128


def _reap(exit_codes: dict[int, int]) -> bool:
    """Record the exit codes of the children that have exited, and return whether any child remains."""
    try:
        while (exited := os.waitpid(-1, os.WNOHANG))[0]:
            exit_codes[exited[0]] = os.waitstatus_to_exitcode(exited[1])
    except ChildProcessError:
        return False
    return True


def _kill_children() -> None:
    """A child's id cannot be reused before this process has reaped it."""
    parent = b"\nPPid:\t%d\n" % os.getpid()
    for process_id, status in process_files("status").items():
        if parent in status:
            os.kill(process_id, signal.SIGKILL)


def main(command: str) -> int:
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))
    service = os.posix_spawn(
        "/bin/sh",
        ["/bin/sh", "-c", command],
        os.environ,
        file_actions=[(os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0)],
        setpgroup=0,
        setsigdef=(signal.SIGPIPE, signal.SIGXFSZ),  # Python ignores these
    )
    exit_codes: dict[int, int] = {}
    while service not in exit_codes and not select.select([sys.stdin], [], [], _POLL_SECONDS)[0]:
        exit_codes.clear()
        _reap(exit_codes)
    with suppress(ProcessLookupError):
        os.killpg(service, signal.SIGTERM)
    deadline = time.monotonic() + _STOP_SECONDS
    while _reap(exit_codes):
        if time.monotonic() > deadline:
            _kill_children()
        time.sleep(_POLL_SECONDS)
    if exit_codes[service] < 0:
        return _SIGNALED - exit_codes[service]
    return exit_codes[service]


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
