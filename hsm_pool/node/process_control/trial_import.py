"""Imports the pool's code outside any sandbox, which caches its bytecode and shows which files it loads.

``python -m hsm_pool.node.process_control.trial_import NAME...`` imports these modules and their submodules,
and prints the paths of the loaded code as a JSON array.
"""

from __future__ import annotations

import ctypes
import gc
import importlib
import json
import os
import pkgutil
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from hsm_pool.common.process import interpreter, process_environment

PARTITION_CODE: Final = ("hsm_pool.partition", "hsm_pool.common", "security_domain")
OTHER_CODE: Final = ("hsm_pool.node", "hsm_pool.identity", "hsm_pool.cloud", "fabric_controller")

_TIMEOUT_SECONDS: Final = 120.0
_LINK_MAP: Final = 2
"""RTLD_DI_LINKMAP of dlinfo(3)."""
_LATE_LIBRARIES: Final = ("libgcc_s.so.1", "libseccomp.so.2", "libstdc++.so.6")
"""Libraries that are loaded when a thread exits, for the system-call filter, and by gRPC."""
_LATE_MODULES: Final = ("cbor2", "cwt", "google.rpc.error_details_pb2", "grpc_status.rpc_status", "yaml")
"""Modules that the pool imports only inside functions."""


class _LinkMap(ctypes.Structure):
    """The first fields of struct link_map."""

    _fields_ = (
        ("address", ctypes.c_void_p),
        ("name", ctypes.c_char_p),
        ("dynamic", ctypes.c_void_p),
        ("next", ctypes.c_void_p),
    )


def run(*groups: Sequence[str]) -> set[Path]:
    """Import the groups of modules in parallel processes, and return the paths that they loaded.

    A failure is not reported here: the process that needs the module reports it when it starts.
    """
    loaded: set[Path] = set()
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    with ExitStack() as stack:
        processes = []
        for names in groups:
            process = subprocess.Popen(
                interpreter.module_command(__name__, *names),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                env=process_environment.inherited(),
                cwd="/",
                umask=0o022,  # the pool's other users read the bytecode
            )
            processes.append(stack.enter_context(process))
            stack.callback(process.kill)
        for process in processes:
            with suppress(subprocess.TimeoutExpired, ValueError):
                output, _ = process.communicate(timeout=deadline - time.monotonic())
                loaded.update(map(Path, json.loads(output.rstrip().rpartition(b"\n")[2])))
    return loaded


def loaded_libraries() -> Iterator[Path]:
    """Yield this process's dynamic loader and shared libraries, after loading those that come late.

    Unlike /proc/self/maps, the loader's list has the paths by which the files were found, with their links.
    """
    for name in _LATE_LIBRARIES:
        with suppress(OSError):
            ctypes.CDLL(name)
    program = ctypes.CDLL(None)
    first = ctypes.c_void_p()
    program.dlinfo(ctypes.c_void_p(program._handle), _LINK_MAP, ctypes.byref(first))
    address = first.value
    while address:
        entry = _LinkMap.from_address(address)
        if entry.name and entry.name.startswith(b"/"):
            yield Path(os.fsdecode(entry.name))
        address = entry.next


def _import_all(name: str) -> None:
    with suppress(ImportError):  # an optional dependency is missing
        module = importlib.import_module(name)
        for found in pkgutil.iter_modules(getattr(module, "__path__", ()), f"{name}."):
            _import_all(found.name)


def _loaded_modules() -> Iterator[Path]:
    """Yield each package's directory and each other module's file, and the targets of linked files."""
    for module in sys.modules.copy().values():
        if name := getattr(module, "__dict__", {}).get("__file__"):
            for file in (Path(name), Path(name).resolve()):
                yield file.parent if file.name == "__init__.py" else file


def main() -> None:
    from hsm_pool.partition.sandbox import system_calls  # only the trial's own process needs it

    gc.disable()
    paths = {Path("/proc/self/exe").readlink()}  # sys.executable may be a wrapper

    def record_metadata(event: str, arguments: tuple[object, ...]) -> None:
        # Libraries read their versions and entry points while they are imported.
        if event == "open" and ".dist-info/" in str(arguments[0]):
            paths.add(Path(str(arguments[0])))

    sys.addaudithook(record_metadata)
    for name in sys.argv[1:]:
        _import_all(name)
    for name in _LATE_MODULES:
        importlib.import_module(name)
    with suppress(system_calls.FilterUnavailable):
        system_calls.deny(())  # imports pyseccomp, as a partition does inside its sandbox
    paths.update(_loaded_modules(), loaded_libraries())
    print(json.dumps([str(path) for path in paths if path.is_absolute() and path.exists()]))


if __name__ == "__main__":
    main()
