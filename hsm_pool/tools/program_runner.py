"""Runs a shell command on request, so that one ``mhsm run`` serves all runs of a program in a chaos test.

A separate ``mhsm run`` for each would fail to start whenever a fault has stopped a part of the pool.

The runner prints an empty line when it is ready. Each input line is a JSON array of the arguments of
:func:`_run`, and the response is an array of its results.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from hsm_pool.node.supervision.processes import bound_to_parent
from hsm_pool.tools.interruption import interruptible

_LINES: Final = 40
_OUTPUT_BYTES_MAX: Final = 16 * 1024
_DRAIN_SECONDS: Final = 1.0
"""A daemon that has left the process group can hold the output open forever."""


def _run(
    command: str, changes: Mapping[str, str | None], timeout_seconds: float, kill_leftovers: bool
) -> tuple[int | None, str]:
    """Return the exit code, or None after a timeout, and the end of the output.

    None in ``changes`` unsets a variable. Without ``kill_leftovers``, the run lasts until the command's
    background processes have closed its output.
    """
    variables = {name: value for name, value in {**os.environ, **changes}.items() if value is not None}
    deadline = time.monotonic() + timeout_seconds
    read_end, write_end = os.pipe()
    running = subprocess.Popen(
        bound_to_parent(["/bin/sh", "-c", command]),
        env=variables,
        stdin=subprocess.DEVNULL,
        stdout=write_end,
        stderr=write_end,
        process_group=0,
    )
    os.close(write_end)
    output = bytearray()
    reader = threading.Thread(target=_read_tail, args=(read_end, output), daemon=True)
    reader.start()
    exit_code = None
    try:
        with suppress(subprocess.TimeoutExpired):
            exit_code = running.wait(timeout_seconds)
        if not kill_leftovers:
            reader.join(deadline - time.monotonic())
    finally:
        if kill_leftovers or exit_code is None or reader.is_alive():
            with suppress(ProcessLookupError):
                os.killpg(running.pid, signal.SIGKILL)
        running.wait()
    reader.join(_DRAIN_SECONDS)
    lines = output.decode(errors="replace").strip().splitlines()
    return exit_code, "\n".join(lines[-_LINES:])


def _read_tail(descriptor: int, output: bytearray) -> None:
    while chunk := os.read(descriptor, _OUTPUT_BYTES_MAX):
        output += chunk
        del output[:-_OUTPUT_BYTES_MAX]
    os.close(descriptor)


def main() -> int:
    """Serve requests until the input ends. Return 1 if the last run failed, so mhsm run explains denials."""
    print(flush=True)
    code: int | None = 0
    with suppress(KeyboardInterrupt), interruptible():
        for line in sys.stdin:
            code, output = _run(*json.loads(line))
            print(json.dumps([code, output]), flush=True)
    return int(code != 0)


if __name__ == "__main__":
    sys.exit(main())
