"""Checks that the system programs that mhsm executes are installed, and says how to install them."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import Final

from hsm_pool.cli.common.exit_codes import Failure, fail
from hsm_pool.client.command_lines import command, quote

_PACKAGES: Final = {
    "setpriv": "util-linux",
    "env": "coreutils",
    "rm": "coreutils",
    "openssl": "openssl",
    "node": "nodejs",
    "npm": "npm",
}
"""The Debian package of each program."""
_INTERPRETERS: Final = {
    ".py": "python",
    ".js": "node",
    ".mjs": "node",
    ".sh": "bash",
    ".dll": "dotnet",
    ".jar": "java -jar",
}
_PROBE_SECONDS: Final = 30.0
_REASON: Final = "PROGRAM_MISSING"


def not_found(program: str) -> Failure:
    return Failure(f"{program} was not found on the PATH", _install_steps(program), reason=_REASON)


def hint_for_file(program: str) -> str:
    """Return how to run a file that was given as a command, or "" if there is no such file."""
    if not os.access(program, os.F_OK) or not Path(program).is_file():
        return ""
    path = quote(program if "/" in program else f"./{program}")
    if interpreter := _INTERPRETERS.get(Path(program).suffix):
        return f"to run this file, use the command: {interpreter} {path}"
    return f"to run this file, make sure that it is executable, and use the command: {path}"


def require(*programs: str) -> None:
    for program in programs:
        if shutil.which(program) is None:
            raise not_found(program)


def require_setpriv() -> None:
    """Exit unless setpriv can tie a process to its parent, as every process of a pool is."""
    require("setpriv")
    try:
        usage = subprocess.run(
            ["setpriv", "--help"],  # noqa: S607
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_PROBE_SECONDS,
            check=False,
        ).stdout
    except (OSError, subprocess.TimeoutExpired):
        usage = b""
    if b"--pdeathsig" not in usage:  # BusyBox's setpriv, or an old one
        message = f"{shutil.which('setpriv')} must be util-linux's setpriv, with the option --pdeathsig"
        fail(message, _install_steps("setpriv"), reason=_REASON)


def _install_steps(program: str) -> str:
    package = _PACKAGES[program]
    return command("apt-get install {}", package) + f"\nwithout apt, install your system's {package} package"
