"""Builds the command line of every child interpreter, so that none imports from the working directory.

Without ``-P``, a user's ``secrets.py`` would replace the standard library's module.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

_SAFE_PATH: Final = "-P"


def executable() -> Path:
    return Path(sys.executable)


def module_command(module: str, *arguments: str) -> list[str]:
    return [sys.executable, _SAFE_PATH, "-m", module, *arguments]


def code_command(code: str, *arguments: str) -> list[str]:
    return [sys.executable, _SAFE_PATH, "-c", code, *arguments]


def script_command(file: str, *arguments: str) -> list[str]:
    """The script is isolated from Python's environment variables too."""
    return [sys.executable, "-I", file, *arguments]


def own_command() -> list[str]:
    """Return a command that runs this process's program again, with the same options and import path."""
    return [sys.executable, *sys.orig_argv[1:]]


def module_and_arguments(command: Sequence[str]) -> list[str]:
    """Return the arguments of :func:`module_command` that give ``command``, or [] if there are none."""
    prefix = module_command("")[:-1]
    return list(command[len(prefix) :]) if list(command[: len(prefix)]) == prefix else []
