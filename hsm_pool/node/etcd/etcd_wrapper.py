"""Finds the command behind an etcd wrapper, such as a version manager's shim, so that the pool can run it.

A wrapper can read any file and run any program, so no narrow sandbox fits it. The supervisor therefore runs
it once, outside the sandbox, and observes the binary, arguments and variables with which it starts etcd.
"""

from __future__ import annotations

import fcntl
import json
import os
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from hsm_pool.common.process.process_environment import ETCD_COMMAND

_ETCD_BYTES_MIN: Final = 8 * 1024 * 1024
"""A smaller file is treated as a wrapper. An etcd binary has about 20 MB."""
_FIRST_LINE_BYTES_MAX: Final = 32
_TIMEOUT_SECONDS: Final = 10.0
_POLL_SECONDS: Final = 0.01
_VARIABLE_PREFIXES: Final = ("ETCD_", "GODEBUG=", "GOGC=", "GOMAXPROCS=", "GOMEMLIMIT=", "LD_LIBRARY_PATH=")
"""The variables that a wrapper can set for etcd. Others may hold a project's secrets."""


class Target(NamedTuple):
    binary: str
    arguments: list[str]
    variables: dict[str, str]


def command(binary: str) -> list[str]:
    """Return the command that runs ``binary``, or its target if the supervisor has resolved it."""
    commands: dict[str, list[str]] = json.loads(os.environ.get(ETCD_COMMAND, "{}"))
    return commands.get(binary, [binary])


def resolve(binary: str) -> Target:
    """Return what ``binary`` runs, and make :func:`command` return that in this process and its children."""
    target = None
    with suppress(OSError):  # the member's log will report a binary that does not run
        if command(binary) == [binary] and Path(binary).stat().st_size < _ETCD_BYTES_MIN:
            target = _observe(binary)
    if target is None:
        return Target(binary, [], {})
    prefix = ["env", *map("=".join, target.variables.items())] if target.variables else []
    os.environ[ETCD_COMMAND] = json.dumps({binary: [*prefix, target.binary, *target.arguments]})
    return target


def _observe(wrapper: str) -> Target | None:
    """Run ``wrapper --version`` with a nearly full pipe, on which etcd blocks until it has been inspected."""
    reader, writer = os.pipe()
    try:
        os.write(writer, bytes(fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ) - _FIRST_LINE_BYTES_MAX))
        with subprocess.Popen(
            [wrapper, "--version"], stdin=subprocess.DEVNULL, stdout=writer, process_group=0
        ) as process:
            try:
                deadline = time.monotonic() + _TIMEOUT_SECONDS
                while process.poll() is None and time.monotonic() < deadline:
                    if target := _find_etcd(process.pid):
                        return target
                    time.sleep(_POLL_SECONDS)
            finally:
                if process.returncode is None:
                    os.killpg(process.pid, signal.SIGKILL)
    finally:
        os.close(reader)
        os.close(writer)
    return None


def _find_etcd(process_group: int) -> Target | None:
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has exited
            if os.getpgid(int(process.name)) != process_group:
                continue
            binary = (process / "exe").readlink()
            if b"etcd Version: " not in binary.read_bytes():
                continue
            arguments = _strings(process / "cmdline")[1:]
            if "--version" not in arguments:
                continue
            arguments.remove("--version")
            changed = set(_strings(process / "environ")) - set(map("=".join, os.environ.items()))
            pairs = (text.split("=", 1) for text in sorted(changed) if text.startswith(_VARIABLE_PREFIXES))
            return Target(str(binary), arguments, dict(pairs))
    return None


def _strings(file: Path) -> list[str]:
    return os.fsdecode(file.read_bytes()).split("\0")[:-1]
