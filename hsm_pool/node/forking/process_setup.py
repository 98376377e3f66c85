"""Gives a single-threaded fork the attributes that setpriv(1) and execve(2) give a new process.

The functions raise OSError. Sources: capabilities(7), capset(2), prctl(2), proc_pid_stat(5), setns(2).
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from hsm_pool.common.process import interpreter

_PR_SET_PDEATHSIG: Final = 1
_PR_SET_DUMPABLE: Final = 4
_PR_SET_KEEPCAPS: Final = 8
_PR_CAPBSET_DROP: Final = 24
_PR_GET_SECUREBITS: Final = 27
_PR_SET_SECUREBITS: Final = 28
_PR_SET_NO_NEW_PRIVS: Final = 38
_PR_CAP_AMBIENT: Final = 47
_PR_CAP_AMBIENT_RAISE: Final = 2
_SECBIT_NOROOT_AND_LOCKED: Final = 0b11
_CAPABILITY_VERSION_3: Final = 0x20080522
_CAPABILITY_NUMBERS: Final = {"chown": 0, "kill": 5, "setgid": 6, "setuid": 7}
_CLONE_NEWNS: Final = 0x00020000
_ARGUMENT_ADDRESSES: Final = slice(45, 47)
"""arg_start and arg_end, among the fields of /proc/PID/stat that follow the command name."""

_libc = ctypes.CDLL(None, use_errno=True)


def die_with_parent(parent_id: int) -> None:
    """Call this again after :func:`switch_user`, which makes the kernel clear the setting."""
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent_id:
        os._exit(1)


def set_command_line(command: Sequence[str]) -> None:
    """Overwrite the command line, by which ps(1) and ``mhsm pools`` identify a process. It cannot grow."""
    visible = Path("/proc/self/cmdline")
    fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
    start, end = map(int, fields[_ARGUMENT_ADDRESSES] or (0, 0))
    content = b"".join(os.fsencode(word) + b"\0" for word in command).ljust(end - start, b"\0")
    # An emulator reports no addresses, or those of its own arguments.
    if len(content) != end - start or len(content) != len(visible.read_bytes()):
        raise OSError("the command line cannot be replaced")
    ctypes.memmove(start, content, len(content))
    if visible.read_bytes() != content:
        raise OSError("/proc does not show the new command line")
    sys.orig_argv = list(command)
    sys.argv = interpreter.module_and_arguments(command)


def join_mounts(process: Path) -> None:
    """Enter the mount namespace of the process with this directory in /proc. Only root may call it."""
    namespace = process / "ns/mnt"
    if namespace.readlink() == Path("/proc/self/ns/mnt").readlink():
        return
    root = os.open(process / "root", os.O_RDONLY)  # setns leaves a chroot
    try:
        with namespace.open("rb") as file:
            _checked(_libc.setns(file.fileno(), _CLONE_NEWNS))
        os.fchdir(root)
        os.chroot(".")
    finally:
        os.close(root)


def switch_user(user_id: int, capabilities: Sequence[str]) -> None:
    """Have the same effect as the setpriv options of ``processes.RunAs``."""
    retained = {_CAPABILITY_NUMBERS[name] for name in capabilities}
    if os.geteuid() == 0:
        last = int(Path("/proc/sys/kernel/cap_last_cap").read_text())
        for number in set(range(last + 1)) - retained:
            _prctl(_PR_CAPBSET_DROP, number)
        _prctl(_PR_SET_SECUREBITS, _prctl(_PR_GET_SECUREBITS) | _SECBIT_NOROOT_AND_LOCKED)
    _prctl(_PR_SET_NO_NEW_PRIVS, 1)
    os.setgroups([])
    os.setresgid(user_id, user_id, user_id)
    _prctl(_PR_SET_KEEPCAPS, 1)
    os.setresuid(user_id, user_id, user_id)
    _prctl(_PR_SET_KEEPCAPS, 0)

    mask = sum(1 << number for number in retained)
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    # The effective, permitted and inheritable sets: first capabilities 0-31, then 32-63.
    sets = (ctypes.c_uint32 * 6)(mask, mask, mask, 0, 0, 0)
    _checked(_libc.capset(header, sets))
    for number in retained:
        _prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, number)
    _prctl(_PR_SET_DUMPABLE, 1)  # as after execve; a process that hardens itself clears it again


def _prctl(option: int, first: int = 0, second: int = 0) -> int:
    return _checked(_libc.prctl(option, *(ctypes.c_ulong(value) for value in (first, second, 0, 0))))


def _checked(result: int) -> int:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
