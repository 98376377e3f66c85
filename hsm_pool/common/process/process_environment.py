"""The environment variables that a pool's processes pass on to each other."""

from __future__ import annotations

import os
from typing import Final

DISABLE_HARDENING: Final = "MHSM_DISABLE_HARDENING"
"""A comma-separated list of OPTIONAL_MEASURES. landlock.py repeats the name, because it imports nothing."""
OPTIONAL_MEASURES: Final = ("landlock", "secret-memory", "separate-users")

START_TIMEOUT: Final = "MHSM_START_TIMEOUT"
_START_SECONDS_DEFAULT: Final = 90
_START_SECONDS_MAX: Final = 3600

INSTALLATION_PATHS: Final = "_MHSM_INSTALLATION_PATHS"
"""The programs, libraries and packages outside the usual directories, in the format of PATH.

The supervisor sets it, and the sandboxes allow these paths. landlock.py repeats this name too.
"""
ETCD_COMMAND: Final = "_MHSM_ETCD_COMMAND"
"""A JSON object that maps the path of an etcd wrapper to the command that the wrapper runs."""

INTERPRETER: Final = (
    "PATH",
    "HOME",
    "PYTHONPATH",
    "PYTHONHOME",
    "PYTHONPLATLIBDIR",
    "PYTHONUSERBASE",
    "PYTHONNOUSERSITE",
    "GUIX_PYTHONPATH",
    "LD_LIBRARY_PATH",
    "NIX_LD",
    "NIX_LD_LIBRARY_PATH",
)
"""The variables with which Python finds its libraries and modules."""


def inherited(*other_names: str) -> dict[str, str]:
    """Return the variables that every child process needs, and ``other_names``, if they are set."""
    names = (*INTERPRETER, "LANG", DISABLE_HARDENING, INSTALLATION_PATHS, START_TIMEOUT, *other_names)
    return {name: os.environ[name] for name in names if name in os.environ}


def timeout_factor() -> float:
    """Return the factor by which START_TIMEOUT extends the time limits of a patch or a recovery; at least 1.

    fabric_controller/settings.py repeats this function, because the controller must not import this package.
    """
    try:
        seconds = int(os.environ.get(START_TIMEOUT, ""))
    except ValueError:
        return 1.0
    return max(1.0, min(seconds, _START_SECONDS_MAX) / _START_SECONDS_DEFAULT)


def disabled_measures() -> list[str]:
    listed = os.environ.get(DISABLE_HARDENING, "").replace(",", " ").split()
    return [name for name in OPTIONAL_MEASURES if name in listed]
