"""Process hardening: protects the controller from other processes and limits its privileges.

The measures help keep keys secret (guarantee G3) and stop the controller from reading the pool's data (G5).

Measures that the kernel or machine does not support are skipped. :func:`in_force` asks the kernel which ones
are active. Sources: prctl(2), getrlimit(2), seccomp(2), landlock(7).
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import resource

from fabric_controller import system_calls
from fabric_controller.confinement import confine
from fabric_controller.landlock import LandlockUnavailable
from fabric_controller.settings import FabricSettings
from fabric_controller.system_calls import FilterUnavailable

_PR_GET_DUMPABLE = 3
_PR_SET_DUMPABLE = 4
_PR_GET_SECCOMP = 21
_PR_SET_NO_NEW_PRIVS = 38
_PR_GET_NO_NEW_PRIVS = 39

_FILTERED = 2
"""SECCOMP_MODE_FILTER"""

_filtered = False
"""Whether this process loaded its own seccomp filter. A container may have installed another one."""

_libc = ctypes.CDLL(None, use_errno=True)


def harden(settings: FabricSettings) -> None:
    """Apply all hardening measures. Call this before starting threads, so that they inherit them."""
    global _filtered
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    # Other processes of the same user can then neither read the memory or environment, nor attach.
    _libc.prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0)
    _libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    with contextlib.suppress(FilterUnavailable):
        system_calls.deny(system_calls.FABRIC_CONTROLLER)
        _filtered = True
    with contextlib.suppress(LandlockUnavailable):
        confine(settings)


def in_force() -> list[str]:
    """Ask the kernel which hardening measures are active in this process, and return their names.

    The names are those that ``mhsm status`` shows. The Landlock sandbox prevents the process from reading
    /proc, so this function makes system calls instead. Those calls report on the calling thread.
    """
    found = {
        "no_core_files": resource.getrlimit(resource.RLIMIT_CORE) == (0, 0),
        "not_dumpable": _libc.prctl(_PR_GET_DUMPABLE, 0, 0, 0, 0) == 0,
        "no_new_privileges": _libc.prctl(_PR_GET_NO_NEW_PRIVS, 0, 0, 0, 0) == 1,
        "system_call_filter": _filtered and _libc.prctl(_PR_GET_SECCOMP, 0, 0, 0, 0) == _FILTERED,
        "landlock": _is_confined(),
    }
    return [name for name, holds in found.items() if holds]


def _is_confined() -> bool:
    """Return whether Landlock is active, by checking that the root directory cannot be listed."""
    try:
        os.scandir("/").close()
    except PermissionError:
        return True
    return False
