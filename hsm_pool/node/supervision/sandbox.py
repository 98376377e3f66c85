"""Runs the fabric controller under bubblewrap, if that is installed and permitted.

This supports guarantee G5 (the fabric controller cannot see keys).

In its own namespaces the controller sees no other process, and no files except Python, its code and its data
directory. It shares the host's network, so that it can call the partitions' gRPC API for the controller.
Source: bwrap(1).
"""

from __future__ import annotations

import importlib.util
import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from hsm_pool.node.supervision import installation
from hsm_pool.node.supervision.processes import RunAs, minimal_environment, with_parent_death_signal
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
_TRIAL_SECONDS = 20.0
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

    Standard output must be a pipe that the caller keeps open. Bubblewrap prints a JSON object with the field
    "child-pid" to it.

    Raises:
        NoSandbox: bubblewrap is not installed or does not work on this machine.
    """
    program = shutil.which("bwrap")
    if program is None:
        raise NoSandbox("bwrap is not installed")
    prefix = [program, *_options(data_directory)]
    _probe([*prefix, "--", sys.executable, "-c", _TRIAL], run_as)
    inner = ["/bin/sh", "-c", _IF_PARENT_LIVES, "sh", *command]
    return ["/bin/sh", "-c", _REDIRECT_INFO, "sh", *prefix, "--info-fd", "3", "--", *inner]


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
            timeout=_TRIAL_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise NoSandbox("bwrap timed out while creating a test sandbox") from None
    if result.returncode:
        lines = result.stderr.decode(errors="replace").strip().splitlines() or ["it failed"]
        raise NoSandbox(f"bwrap failed to create a sandbox on this machine ({lines[-1][:200]})")
