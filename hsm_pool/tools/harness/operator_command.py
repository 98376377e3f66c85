"""Runs the mhsm command as an operator would, for the demo, rehearsal and chaos tools."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from hsm_pool.client.command_failures import STILL_STARTING, UNREACHABLE, reason_in
from hsm_pool.common.process import interpreter
from hsm_pool.tools.harness.interruption import defer_signals


class _StillStarting(RuntimeError):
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
        failure = _StillStarting if reason_in(errors) == STILL_STARTING else RuntimeError
        with suppress(ValueError, LookupError):
            error = json.loads(errors.splitlines()[-1])["error"]
            errors = "; ".join([error["message"], *error["next"], *error["hints"]])
        raise failure(f"mhsm {' '.join(arguments[:2])}: {errors.strip()}")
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


def start_existing(data: Path) -> None:
    """Start an existing pool with ``mhsm up``.

    If the command times out, return without an error. The pool then continues to start in the background.
    """
    with suppress(_StillStarting):
        mhsm("up", "--ignore-env", "--data-dir", str(data))


def down(data: Path) -> None:
    """Stop a pool with ``mhsm down``, even if it is still starting. Do nothing if ``data`` does not exist.

    Signals such as Ctrl-C are deferred until the command has finished.
    """
    if data.exists():
        with defer_signals():
            mhsm("down", "--data-dir", str(data))
