"""Runs mhsm and mhsm-fabric for actions that are not a single request: signals, maintenance, audit checks."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from hsm_pool.cli.common.exit_codes import UNKNOWN, Failure
from hsm_pool.common.process import interpreter

_MODULES: Final = {"mhsm": "hsm_pool.cli", "mhsm-fabric": "fabric_controller"}
_TIMEOUT_SECONDS: Final = 60.0


def run(words: Sequence[str], data_directory: Path, seconds: float = _TIMEOUT_SECONDS) -> dict[str, Any]:
    """Run mhsm or mhsm-fabric and return its JSON result. Raise Failure if there is none in time."""
    arguments = [*words[1:], "--data-dir", str(data_directory), "--json"]
    try:
        done = subprocess.run(
            interpreter.module_command(_MODULES[words[0]], *arguments),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=seconds,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise Failure(f"the command did not finish within {seconds:g} s", "mhsm status", UNKNOWN) from None
    if result := _last_object(done.stdout):
        return result
    error = _last_object(done.stderr).get("error", {})
    message = error.get("message", f"the command failed with exit code {done.returncode}")
    raise Failure(message, "\n".join([*error.get("hints", []), *error.get("next", [])]), done.returncode)


def _last_object(output: str) -> dict[str, Any]:
    try:
        value = json.loads(output.strip().rpartition("\n")[2])
    except ValueError:
        return {}
    return value if isinstance(value, dict) else {}
