"""Decides where the simulator runs, and builds the command that starts it."""

from __future__ import annotations

import os
import shutil
from typing import TYPE_CHECKING

import pytest

from . import SimulatorError

if TYPE_CHECKING:
    from hsm_pool.testing.session import Session


class Launcher:
    """Runs ``mhsm pytest-server`` on this machine. A subclass can run it elsewhere."""

    is_local = True
    """Whether the server has the same file system as the tests."""
    start_seconds = 120.0
    remedy = (
        'Install the simulator from the same source as this plugin, with "uv tool install --force SOURCE" or '
        '"pipx install --force SOURCE", or set the ini option mhsm_executable to the path of its mhsm'
    )

    def __init__(self, command: list[str]) -> None:
        self.command = command
        # The simulator may use another Python, which must not import the project's packages.
        self.environment = {
            name: value for name, value in os.environ.items() if name not in {"PYTHONPATH", "PYTHONHOME"}
        }

    def pool_started(self, session: Session) -> None:
        """Prepare :meth:`localize` for the session's pool."""

    def localize(self, text: str) -> str:
        """Translate the paths and addresses in a string from the server to those that the tests can use."""
        return text

    def close(self) -> None:
        """Clean up after the server has ended."""


def choose(config: pytest.Config) -> Launcher | None:
    """Return the launcher that the options select, or None to use the simulator's classes in this process."""
    if __package__ != "pytest_mhsm":
        return None
    name = os.path.expanduser(config.getini("mhsm_executable") or "mhsm")  # noqa: PTH111 - Path drops "./"
    if os.path.dirname(name):  # noqa: PTH120
        name = str(config.rootpath / name)
    program = shutil.which(name)
    if program is None and os.path.isdir(name) and config.getini("mhsm_executable"):  # noqa: PTH112
        raise SimulatorError(f"mhsm_executable must be the mhsm program, but {name} is a directory")
    if program is None:
        on_path = 'If it is installed, add its directory to the PATH, as "uv tool update-shell" does'
        raise SimulatorError(f"the program {name} was not found. {Launcher.remedy}. {on_path}")
    return Launcher([program, "pytest-server"])
