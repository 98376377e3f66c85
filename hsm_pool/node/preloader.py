"""Imports the pool's code, creates idle forks, and then becomes the supervisor.

Its standard input is a launch channel. It starts with the children's minimal environment, and reads the
supervisor's, which may contain secrets, only after the forks.
"""

from __future__ import annotations

from hsm_pool.common.process import fast_imports

# isort: split

import gc
import importlib
import os
import socket
import sys
from typing import Final

from hsm_pool.common import logs
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.forking import idle_forks, launch, process_setup
from hsm_pool.node.forking.loaded_code import LoadedCode

_MODULES: Final = (
    "hsm_pool.node.supervisor.__main__",
    "hsm_pool.node.__main__",
    "hsm_pool.partition.__main__",
    "hsm_pool.partition.attestation.signing_key",
)
_IDLE_FORKS: Final = PARTITIONS + 1
"""For the node agents and the cloud process. Each agent creates its partition's idle fork in its sandbox."""

_log = logs.ProblemLogger()


def _load() -> LoadedCode:
    from hsm_pool.node.process_control import installation
    from hsm_pool.partition.firmware.image import installed_roots
    from hsm_pool.partition.firmware.running import running

    loaded = LoadedCode(installed_roots().values())
    usual_paths = installation.usual_paths()
    for name in _MODULES:
        gc.disable()  # each main module enables it
        importlib.import_module(name)
    # A fork would have other sandbox rules than a new interpreter, which might then fail at a restart.
    if installation.is_unusual() or installation.usual_paths() != usual_paths:
        raise ImportError("Python loads libraries from outside the usual directories")
    running()  # caches the measurement, so that it describes the loaded code
    fast_imports.finish_imports()
    loaded.check()
    return loaded


def main() -> int:
    channel_number = os.dup(0)
    with open(os.devnull, "r+b", buffering=0) as null:  # noqa: PTH123
        os.dup2(null.fileno(), 0)
    failure = ""
    try:
        idle_forks.enable(_load())
    except Exception as error:  # noqa: BLE001 - an import can raise anything
        failure = f"{type(error).__name__}: {error}"
    forks = [idle_fork for _ in range(_IDLE_FORKS) if (idle_fork := idle_forks.fork())]

    with socket.socket(fileno=channel_number) as channel:
        request, descriptors = launch.receive(channel)
    launch.install(request, descriptors)
    try:
        process_setup.set_command_line(request.command)
    except OSError as error:
        failure = str(error)
    if failure:
        _log.warning("using a new interpreter", name="supervisor", reason=failure)
        for idle_fork in forks:
            idle_fork.discard()
        os.execv(request.command[0], list(request.command))  # noqa: S606

    from hsm_pool.node.supervisor import __main__ as supervisor

    sys.audit("cpython.run_module", supervisor.__package__)  # as "python -m" does
    return supervisor.main(forks)


if __name__ == "__main__":
    sys.exit(main())
