"""Restricts what this process and its children can access, using landlock(7).

Access to files is allowed by path, and access to TCP by port. A sandboxed process cannot send signals or
connect to abstract sockets outside its sandbox. The restrictions also apply to root and cannot be removed.

What can be restricted depends on the kernel's Landlock ABI version. Version 1 (Linux 5.13) covers files, 2
adds moving files between directories, 3 adds truncation, 4 (Linux 6.7) adds TCP, 5 adds device ioctls, and 6
(Linux 6.12) adds signals and abstract sockets. Operations that an older kernel cannot restrict stay allowed,
with one exception: version 1 never allows moving or linking a file into another directory.

A rule applies to the file or directory that is at its path now, not to a later replacement. Prefer rules for
directories that contain no secrets, so that files replaced inside them stay accessible.

fabric_controller has a symbolic link to this file, which becomes a copy in the wheels. Do not import hsm_pool
here, because the controller must not. The original is in this package, so that attestation measures it.
"""

from __future__ import annotations

import ctypes
import importlib.util
import os
import re
import sys
import sysconfig
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446  # the same on all architectures
_GET_VERSION = 1
_RULE_PATH_BENEATH, _RULE_NET_PORT = 1, 2
_PR_SET_NO_NEW_PRIVS = 38

_EXECUTE, _READ_FILE, _READ_DIRECTORY = 1 << 0, 1 << 2, 1 << 3
_REGULAR_FILE_RIGHTS = (
    1 << 0 | 1 << 1 | _READ_FILE | 1 << 14 | 1 << 15
)  # execute, write, read, truncate, ioctl
_FILE_RIGHTS: Final = {1: (1 << 13) - 1, 2: (1 << 14) - 1, 3: (1 << 15) - 1, 4: (1 << 15) - 1}
_FILE_RIGHTS_NEWEST: Final = (1 << 16) - 1
_BIND_TCP, _CONNECT_TCP = 1 << 0, 1 << 1
_ABSTRACT_SOCKETS, _SIGNALS = 1 << 0, 1 << 1

RESOLVER_FILES: Final = (Path("/etc/hosts"), Path("/etc/resolv.conf"))
_CONFIGURATION: Final = (
    "hosts",
    "ld.so.cache",
    "localtime",
    "nsswitch.conf",
    "resolv.conf",
    "ssl/openssl.cnf",
)

_UNSUPPORTED_FILE_SYSTEM: Final = "fakeowner"
"""Docker Desktop mounts host directories with this type. Landlock denies access there despite a rule."""
_MOUNTS: Final = Path("/proc/self/mounts")

# hsm_pool/common/process/process_environment.py describes these variables.
_DISABLE_HARDENING: Final = "MHSM_DISABLE_HARDENING"
_INSTALLATION_PATHS: Final = "_MHSM_INSTALLATION_PATHS"

_libc = ctypes.CDLL(None, use_errno=True)


class LandlockUnavailable(Exception):
    """Landlock is disabled, or the kernel or a file system lacks it. Nothing was restricted."""


def check_file_systems(paths: Iterable[Path]) -> None:
    """Raise :class:`LandlockUnavailable` if a rule for one of these paths would not grant access to it."""
    types = {}
    for line in _MOUNTS.read_bytes().splitlines():
        _, escaped, kind, *_ = line.split(b" ")
        mount_point = re.sub(rb"\\([0-7]{3})", lambda match: bytes([int(match[1], 8)]), escaped)
        types[os.fsdecode(mount_point)] = os.fsdecode(kind)  # a later mount hides an earlier one
    if _UNSUPPORTED_FILE_SYSTEM not in types.values():
        return
    for path in paths:
        real = Path(os.path.realpath(path))
        mounted = (types[name] for name in map(str, (real, *real.parents)) if name in types)
        if next(mounted, None) == _UNSUPPORTED_FILE_SYSTEM:
            raise LandlockUnavailable(
                f"{path} is on a Docker Desktop bind mount ({_UNSUPPORTED_FILE_SYSTEM}); use a named volume"
            )


def system_configuration() -> list[Path]:
    """Return the system configuration paths that a process needs to read.

    The system may replace these files at any time (ldconfig, DHCP), and a rule for a single file does not
    cover its replacement. An unprivileged process is therefore allowed all of /etc, where file permissions
    still protect the secrets. Root, or a process that can switch users, could bypass those permissions, so it
    is allowed only the specific files as they exist now.
    """
    if _may_read_secrets():
        return [Path("/etc", name) for name in _CONFIGURATION]
    return resolver_directories()


def resolver_directories() -> list[Path]:
    """Return /etc, and the directories in /run to which systemd-resolved and similar programs link."""
    linked = [Path(os.path.realpath(file)).parent for file in RESOLVER_FILES]
    return [Path("/etc"), *(directory for directory in linked if Path("/run") in directory.parents)]


def _may_read_secrets() -> bool:
    """Return whether this process is root or has any capability."""
    lines = Path("/proc/self/status").read_text().splitlines()
    capabilities = [line.split()[1] for line in lines if line.startswith(("CapInh", "CapPrm", "CapAmb"))]
    return 0 in os.getresuid() or any(int(held, 16) for held in capabilities)


class Rules(NamedTuple):
    """The ruleset to pass to the kernel. Rights are the bit masks of landlock(7)."""

    files: int
    """File rights that are denied unless a rule grants them."""
    tcp: int
    scoped: int
    paths: tuple[tuple[Path, int], ...]
    """Rights granted for each path and everything below it."""
    ports: tuple[tuple[int, int], ...]


def rules(
    abi: int,
    *,
    readable: Iterable[Path] = (),
    listable: Iterable[Path] = (),
    executable: Iterable[Path] = (),
    writable: Iterable[Path] = (),
    connect_ports: Iterable[int] = (),
    bind_ports: Iterable[int] = (),
) -> Rules:
    """Return the rules that :func:`restrict` applies on a kernel with this Landlock ABI version."""
    files = _FILE_RIGHTS.get(abi, _FILE_RIGHTS_NEWEST)
    rights = (
        (readable, _READ_FILE | _READ_DIRECTORY),
        (listable, _READ_DIRECTORY),
        (executable, _EXECUTE | _READ_FILE | _READ_DIRECTORY),
        (writable, files),
    )
    ports = ((connect_ports, _CONNECT_TCP), (bind_ports, _BIND_TCP)) if abi >= 4 else ()
    return Rules(
        files,
        _BIND_TCP | _CONNECT_TCP if abi >= 4 else 0,
        _ABSTRACT_SOCKETS | _SIGNALS if abi >= 6 else 0,
        tuple((path, right) for paths, right in rights for path in paths),
        tuple((port, right) for numbers, right in ports for port in numbers),
    )


class _Ruleset(ctypes.Structure):
    """struct landlock_ruleset_attr."""

    _fields_ = (("files", ctypes.c_uint64), ("tcp", ctypes.c_uint64), ("scoped", ctypes.c_uint64))


class _PathBeneath(ctypes.Structure):
    """struct landlock_path_beneath_attr."""

    _layout_ = "ms"  # the default for packed structures; Python 3.14 requires it explicitly
    _pack_ = 1
    _fields_ = (("allowed", ctypes.c_uint64), ("parent", ctypes.c_int32))


class _Port(ctypes.Structure):
    """struct landlock_net_port_attr."""

    _fields_ = (("allowed", ctypes.c_uint64), ("port", ctypes.c_uint64))


def installation_paths() -> list[Path]:
    """Return the programs, libraries and packages that the supervisor found outside the usual directories."""
    return [Path(name) for name in os.environ.get(_INSTALLATION_PATHS, "").split(os.pathsep) if name]


def site_directories() -> list[Path]:
    """Return the import path's directories of installed packages, including the user's and the system's."""
    return [Path(name) for name in sys.path if name.endswith(("/site-packages", "/dist-packages"))]


def python_directories(*packages: str) -> list[Path]:
    """Return the directories that later imports need: Python's own, installed libraries and ``packages``.

    A library that is installed elsewhere, as by ``pip install --target``, is included if it was imported.
    The rest of the import path is omitted, because it may contain anything.
    """
    installed = [sysconfig.get_path(name) for name in ("stdlib", "platstdlib", "purelib", "platlib")]
    for package in packages:
        spec = importlib.util.find_spec(package)
        installed += spec.submodule_search_locations or () if spec else ()
    directories = list(dict.fromkeys([*map(Path, installed), *site_directories(), *installation_paths()]))
    covered = tuple(f"{directory}/" for directory in directories)  # much faster than Path.is_relative_to
    for name, module in sys.modules.copy().items():
        locations = () if "." in name else getattr(module, "__path__", ())
        directories += (Path(location) for location in locations if not f"{location}/".startswith(covered))
    return directories


def restrict(
    *,
    readable: Iterable[Path] = (),
    listable: Iterable[Path] = (),
    executable: Iterable[Path] = (),
    writable: Iterable[Path] = (),
    connect_ports: Iterable[int] = (),
    bind_ports: Iterable[int] = (),
) -> int:
    """Restrict this process to these paths and TCP ports, and return the kernel's Landlock ABI version.

    Rights on a directory extend to everything below it. Executable paths are also readable, and writable
    paths get all rights.

    Call it while the process has one thread: existing threads would not be restricted. Paths that do not
    exist are skipped. Files that are already open stay usable.

    Raises:
        LandlockUnavailable: The rules were not applied; nothing was restricted.
        RuntimeError: There is more than one thread.
    """
    if "landlock" in os.environ.get(_DISABLE_HARDENING, "").replace(",", " ").split():
        raise LandlockUnavailable(f"it is disabled by {_DISABLE_HARDENING}")
    abi = _libc.syscall(_CREATE_RULESET, None, ctypes.c_size_t(0), _GET_VERSION)
    if abi < 1:
        raise LandlockUnavailable(os.strerror(ctypes.get_errno()))
    # Count the threads second: QEMU's user-mode emulator has no Landlock, and has a thread of its own.
    if len(list(Path("/proc/self/task").iterdir())) != 1:
        raise RuntimeError("Landlock must be enabled while the process has only one thread")
    wanted = rules(
        abi,
        readable=readable,
        listable=listable,
        executable=executable,
        writable=writable,
        connect_ports=connect_ports,
        bind_ports=bind_ports,
    )
    check_file_systems(path for path, _ in wanted.paths)
    attributes = _Ruleset(wanted.files, wanted.tcp, wanted.scoped)
    # An older kernel accepts the larger structure if the fields that it does not know are 0.
    size = ctypes.c_size_t(ctypes.sizeof(attributes))
    ruleset = _checked(_libc.syscall(_CREATE_RULESET, ctypes.byref(attributes), size, 0))
    try:
        for path, rights in wanted.paths:
            _allow_path(ruleset, path, rights)
        for port, right in wanted.ports:
            _allow_port(ruleset, port, right)
        _checked(_libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
        _checked(_libc.syscall(_RESTRICT_SELF, ruleset, 0))
    finally:
        os.close(ruleset)
    return int(abi)


def _allow_port(ruleset: int, port: int, right: int) -> None:
    rule = _Port(right, port)
    _checked(_libc.syscall(_ADD_RULE, ruleset, _RULE_NET_PORT, ctypes.byref(rule), 0))


def _allow_path(ruleset: int, path: Path, rights: int) -> None:
    try:
        parent = os.open(path, os.O_PATH | os.O_CLOEXEC)
    except FileNotFoundError:
        return
    # The descriptor stays open. Otherwise 9p, which WSL 2 uses for Windows drives, creates a new inode at the
    # next lookup, and the rule does not apply to that one. An O_PATH descriptor grants no access by itself.
    rule = _PathBeneath(rights if path.is_dir() else rights & _REGULAR_FILE_RIGHTS, parent)
    _checked(_libc.syscall(_ADD_RULE, ruleset, _RULE_PATH_BENEATH, ctypes.byref(rule), 0))


def _checked(result: int) -> int:
    if result < 0:
        raise LandlockUnavailable(os.strerror(ctypes.get_errno()))
    return result
