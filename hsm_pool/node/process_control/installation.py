"""Finds the files that Python and etcd load from outside the directories that the sandboxes always allow.

Nix, Homebrew and others put the dynamic loader, libraries or packages in separate prefixes. The result names
single files and Python packages, never a search directory: LD_LIBRARY_PATH may contain a home directory.
"""

from __future__ import annotations

import importlib.util
import os
import re
import shutil
import struct
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from hsm_pool.common.process import interpreter, process_environment
from hsm_pool.node.etcd import etcd_wrapper
from hsm_pool.node.process_control import trial_import
from hsm_pool.partition.sandbox import confinement, landlock

_NATIVE_MODULES: Final = ("_bz2", "_decimal", "_hashlib", "_lzma", "_ssl", "_uuid", "zlib")
"""The standard modules that a partition imports and that link to other libraries."""
_SAMPLE_PACKAGES: Final = ("cryptography", "grpc", "hsm_pool", "structlog", "uvloop")
_SYSTEM_PROGRAMS: Final = ("/bin/", "/sbin/", "/usr/bin/", "/usr/sbin/")
_HEADER_BYTES: Final = 4096
_PT_INTERP: Final = 3
_TRACE_SECONDS: Final = 10.0


def export_paths(etcd: str) -> None:
    """Find the paths, and pass them to this process's children. ``etcd`` is "" for an external store."""
    if process_environment.INSTALLATION_PATHS in os.environ:
        return  # the first pool's supervisor found them, before its mounts hid anything
    usual = usual_paths()
    paths = set()
    # The trial takes seconds, so it runs only if a sample of the files is in an unusual place.
    if sample := _outside(usual, _sample()):
        paths = {*sample, *trial_import.run(trial_import.PARTITION_CODE, trial_import.OTHER_CODE)}
        paths.update(_loaded_by(str(interpreter.executable()), {}))
    for program in filter(None, map(shutil.which, confinement.HELPER_PROGRAMS)):
        paths.update(_loaded_by(program, {}))
    if etcd:
        target = etcd_wrapper.resolve(etcd)
        paths.update(_loaded_by(target.binary, target.variables))
        if target.binary != etcd:
            paths.add(Path(target.binary))
    # Python's library directory is readable, but a loader or program in it must also be executable.
    loaders = [path for path in trial_import.loaded_libraries() if path.name.startswith(("ld-", "ld."))]
    found = {*_outside(usual, paths), *_outside(confinement.SYSTEM_LIBRARIES, loaders)}
    # A name with the separator would be read back as two other paths.
    names = sorted(str(path) for path in found if os.pathsep not in str(path))
    os.environ[process_environment.INSTALLATION_PATHS] = os.pathsep.join(names)


def usual_paths() -> list[Path]:
    """Return the code that the sandboxes always allow. It includes the libraries imported so far."""
    packages = landlock.python_directories(*confinement.PACKAGES, "fabric_controller")
    usual = [*confinement.SYSTEM_LIBRARIES, Path(sys.prefix, "lib"), Path(sys.base_prefix, "lib"), *packages]
    usual.append(interpreter.executable())
    return usual


def is_unusual() -> bool:
    """Return whether a sample of Python's libraries and packages is outside :func:`usual_paths`."""
    return bool(_outside(usual_paths(), _sample()))


def paths_to_mount() -> list[Path]:
    """Return the exported paths, and the package directories in use, for a mount namespace.

    An unused directory, such as one in root's home, could needlessly prevent the namespace.
    """
    sites = landlock.site_directories()
    used = [site for site in sites if any(os.access(site / name, os.F_OK) for name in _SAMPLE_PACKAGES)]
    return [*used, *landlock.installation_paths()]


def _sample() -> Iterator[Path]:
    for name in _NATIVE_MODULES:
        with suppress(ImportError):
            importlib.import_module(name)
    yield Path("/proc/self/exe").readlink()
    yield from trial_import.loaded_libraries()
    for spec in map(importlib.util.find_spec, _SAMPLE_PACKAGES):
        if spec and spec.origin:
            yield Path(spec.origin)


def _outside(directories: Iterable[Path], paths: Iterable[Path]) -> list[Path]:
    """Return the paths that are neither in one of the directories nor in another of the paths."""
    covered = tuple(f"{os.path.realpath(directory)}/" for directory in directories)
    targets = {path: f"{os.path.realpath(path)}/" for path in paths}
    found = []
    for path in sorted(targets, key=targets.__getitem__):
        if not targets[path].startswith(covered):
            found.append(path)
            if path.is_dir():
                covered += (targets[path],)
    return found


def _loaded_by(program: str, variables: Mapping[str, str]) -> Iterator[Path]:
    """Yield a program's script interpreter, dynamic loader and libraries, as ldd(1) finds them."""
    if os.path.realpath(program).startswith(_SYSTEM_PROGRAMS):
        return
    with suppress(OSError, struct.error, subprocess.TimeoutExpired):  # the program's start will report it
        with Path(program).open("rb") as file:
            header = file.read(_HEADER_BYTES)
        if script := re.match(rb"#! *(/\S+)", header):
            yield Path(os.fsdecode(script[1]))
        elif not _is_dynamic(header):
            return
        traced = subprocess.run(
            [program, "--version"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            env={**process_environment.inherited(), **variables, "LD_TRACE_LOADED_OBJECTS": "1"},
            timeout=_TRACE_SECONDS,
            check=False,
        )
        for line in os.fsdecode(traced.stdout).splitlines():
            name = line.rpartition(" (0x")[0].rpartition(" => ")[2].strip()
            if name.startswith("/"):
                yield Path(name)


def _is_dynamic(header: bytes) -> bool:
    """Return whether a 64-bit program names a dynamic loader; see elf(5)."""
    if not header.startswith(b"\x7fELF\x02"):
        return False
    offset, size, count = struct.unpack_from("=32xQ14xHH", header)
    return any(struct.unpack_from("=I", header, offset + n * size) == (_PT_INTERP,) for n in range(count))
