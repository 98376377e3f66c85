"""Runs the fabric controller under bubblewrap, if that is installed and permitted.

This supports guarantee G5 (the fabric controller cannot see keys).

In its own namespaces the controller sees no other process, and no files except Python, its code and its data
directory. It shares the host's network, so that it can call the partitions' gRPC API for the controller.
Source: bwrap(1).
"""

from __future__ import annotations

import importlib.util
import json
import os
import selectors
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from hsm_pool.common.process import interpreter
from hsm_pool.node.process_control import installation
from hsm_pool.node.process_control.processes import RunAs, minimal_environment, with_parent_death_signal
from hsm_pool.partition.sandbox import confinement

_PACKAGES = ("fabric_controller", "mhsm")
_SYSTEM = ("/usr", "/bin", "/lib", "/lib64", "/sbin")
_CONFIGURATION = (
    "/etc/hosts",
    "/etc/ld.so.cache",
    "/etc/localtime",
    "/etc/nsswitch.conf",
    "/etc/resolv.conf",
    "/etc/ssl/openssl.cnf",
)
_TRIAL = """
import ctypes, glob, importlib.util, fabric_controller
for directory in importlib.util.find_spec("grpc").submodule_search_locations:
    for library in glob.glob("*/*.so", root_dir=directory):
        ctypes.CDLL(f"{directory}/{library}")
"""
"""Checks that the controller's code and gRPC's native libraries load. Importing gRPC takes much longer."""
_START_SECONDS = 20.0
_INFO_BYTES_MAX = 4096
_REDIRECT_INFO = 'exec "$@" 3>&1 4>&1 1>&2'
"""Moves the pipe on standard output to descriptors 3 and 4, and sends the controller's output to its log."""
_IF_PARENT_LIVES = 'echo >&4 && exec "$@" 4>&-'
"""Runs the command only if the caller's end of the pipe is still open.

``--die-with-parent`` takes effect only after bubblewrap has set up the sandbox. If the supervisor were killed
before that, the controller would keep running and its lock would block the next controller.
"""


class NoSandbox(Exception):
    """The sandbox is unavailable; the message gives the reason."""


def wrap_in_sandbox(command: Sequence[str], data_directory: Path, run_as: RunAs | None) -> list[str]:
    """Return a command line that runs ``command`` in a bubblewrap sandbox.

    Standard output must be a pipe that the caller passes to :func:`await_sandbox` and keeps open.

    Raises:
        NoSandbox: bubblewrap is not installed or does not work on this machine.
    """
    program = shutil.which("bwrap")
    if program is None:
        raise NoSandbox("bwrap is not installed")
    prefix = [program, *_options(data_directory)]
    _probe([*prefix, "--", *interpreter.code_command(_TRIAL)], run_as)
    inner = ["/bin/sh", "-c", _IF_PARENT_LIVES, "sh", *command]
    return ["/bin/sh", "-c", _REDIRECT_INFO, "sh", *prefix, "--info-fd", "3", "--", *inner]


def await_sandbox(pipe: int) -> int | None:
    """Wait until a sandbox is set up, and return its command's process id, or None if there is none.

    Do not kill bubblewrap before this returns. Its child would survive, and either block forever or run the
    command.
    """
    output = b""
    deadline = time.monotonic() + _START_SECONDS
    with selectors.DefaultSelector() as selector:
        selector.register(pipe, selectors.EVENT_READ)
        # Bubblewrap prints a JSON object and a newline. _IF_PARENT_LIVES then adds an empty line.
        while not output.endswith(b"\n\n") and selector.select(deadline - time.monotonic()):
            data = os.read(pipe, _INFO_BYTES_MAX - len(output))
            if not data:
                break
            output += data
    try:
        return int(json.loads(output)["child-pid"])
    except (ValueError, KeyError):
        return None


def _options(data_directory: Path) -> list[str]:
    # With --as-pid-1, "child-pid" is the controller itself and there is no separate init process.
    options = ["--unshare-all", "--share-net", "--die-with-parent", "--new-session", "--as-pid-1"]
    options += ["--proc", "/proc", "--dev", "/dev", "--chdir", "/"]
    for directory in _SYSTEM:
        if Path(directory).is_symlink():
            options += ["--symlink", str(Path(directory).readlink()), directory]
        elif Path(directory).is_dir():
            options += ["--ro-bind", directory, directory]
    readable = [*_CONFIGURATION, sys.base_prefix, sys.prefix]
    readable += filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    for package in _PACKAGES:
        spec = importlib.util.find_spec(package)
        for location in (spec and spec.submodule_search_locations) or ():
            # In a source checkout, the controller's Landlock and seccomp modules are links.
            links = filter(Path.is_symlink, Path(location).glob("*.py"))
            readable += [location, *(str(link.resolve()) for link in links)]
    # bwrap cannot mount on a link, so a path that is already visible contributes only its target.
    for path in installation.paths_to_mount():
        visible = tuple(f"{directory}/" for directory in (*_SYSTEM, *readable))
        names = (os.path.normpath(path), os.path.realpath(path))
        readable += (name for name in names if not f"{name}/".startswith(visible))
    for name in map(str, confinement.without_pool(map(Path, readable), data_directory)):
        options += ["--ro-bind-try", name, name]
    return [*options, "--bind", str(data_directory), str(data_directory)]


def _probe(command: Sequence[str], run_as: RunAs | None) -> None:
    try:
        result = subprocess.run(
            with_parent_death_signal(command, run_as),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            env=minimal_environment(),
            cwd="/",
            timeout=_START_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise NoSandbox("bwrap timed out while creating a test sandbox") from None
    if result.returncode:
        lines = result.stderr.decode(errors="replace").strip().splitlines() or ["it failed"]
        raise NoSandbox(f"bwrap failed to create a sandbox on this machine ({lines[-1][:200]})")
