"""Runs the mhsm command as an operator would, for the demo, rehearsal and chaos tools."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable
from typing import Any

from hsm_pool.client.command_failures import STILL_STARTING, UNREACHABLE, error_lines, reason_in
from hsm_pool.common.process import interpreter


class StillStarting(RuntimeError):
    """``mhsm up`` stopped waiting before the pool was ready. The pool is still starting in the background."""


def mhsm(*arguments: str, warn: Callable[[str], None] = lambda _: None) -> dict[str, Any]:
    """Run an mhsm command and return its JSON output. If interrupted, stop the command and wait for it.

    The command is retried once if it cannot reach the pool, which can happen on a busy machine. Its
    warnings are passed to ``warn``.

    Raises:
        RuntimeError: The command failed. The message includes its error output.
    """
    code, output, errors = _run(arguments)
    if code == UNREACHABLE:
        code, output, errors = _run(arguments)
    if code:
        failure = StillStarting if reason_in(errors) == STILL_STARTING else RuntimeError
        raise failure(f"mhsm {' '.join(arguments[:2])}: {'; '.join(error_lines(errors)).strip()}")
    for line in errors.splitlines():
        if line.startswith("warning: "):
            warn(line)
    result: dict[str, Any] = json.loads(output)
    return result


def _run(arguments: tuple[str, ...]) -> tuple[int, str, str]:
    """Run an mhsm command with --json, and return its exit code, standard output and standard error."""
    # Use a separate process group, so that Ctrl-C reaches only the calling program.
    with subprocess.Popen(
        interpreter.module_command("hsm_pool.cli", *arguments, "--json"),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        process_group=0,
    ) as command:
        try:
            output, errors = command.communicate()
        except KeyboardInterrupt:
            command.terminate()
            command.communicate()
            raise
    return command.returncode, output, errors
