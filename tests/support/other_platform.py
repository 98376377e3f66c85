"""Runs Python code as the project's modules would see macOS or Windows.

``python -m tests.support.other_platform Darwin|Windows CODE [ARGUMENT...]``. This is a simulation: modules,
functions and constants that the system lacks are hidden from the project's code, and libraries still run as
on Linux.
"""

from __future__ import annotations

import builtins
import ctypes
import os
import platform
import signal
import sys
import time
import types
from typing import Any

_PROJECT = ("hsm_pool", "fabric_controller", "security_domain")
_ONLY_LINUX = {
    "os": "O_TMPFILE O_PATH pipe2 pidfd_open memfd_create sched_getaffinity unshare setns fdatasync "
    "setresuid setresgid getresuid",
    "signal": "pidfd_send_signal SIGRTMIN",
    "time": "CLOCK_BOOTTIME",
}
_ONLY_UNIX = {
    "os": "O_CLOEXEC O_DIRECTORY O_NOFOLLOW O_NONBLOCK O_NOCTTY geteuid getegid getuid getgid chown fchown "
    "fchmod fork killpg pread sysconf uname mkfifo setsid statvfs",
    "signal": "SIGHUP SIGKILL SIGSTOP SIGCONT SIGCHLD SIGPIPE SIGALRM SIGUSR1 SIGQUIT pthread_sigmask",
    "time": "clock_gettime",
}
_UNIX_MODULES = {"fcntl", "grp", "pwd", "pty", "resource", "termios", "tty", "uvloop"}


def simulate(system: str) -> None:
    """Hide what a system lacks from the project's modules that are imported afterwards."""
    windows = system == "Windows"
    absent = {"pyseccomp", *(_UNIX_MODULES if windows else ())}
    replaced = {}
    for module in (os, signal, time, platform, ctypes):
        name = module.__name__
        hidden = f"{_ONLY_LINUX.get(name, '')} {_ONLY_UNIX.get(name, '') if windows else ''}".split()
        replaced[name] = types.ModuleType(name)
        vars(replaced[name]).update({key: value for key, value in vars(module).items() if key not in hidden})
    vars(replaced["platform"])["system"] = lambda: system
    vars(replaced["os"])["open"] = _open_on_windows if windows else os.open
    if windows:
        vars(replaced["ctypes"])["CDLL"] = _no_c_library
    real_import = builtins.__import__

    def import_(name: str, namespace: Any = None, *arguments: Any, **options: Any) -> Any:
        if str((namespace or {}).get("__name__")).startswith(_PROJECT):
            if name in absent:
                raise ModuleNotFoundError(f"No module named {name!r}", name=name)
            if name in replaced:
                return replaced[name]
        return real_import(name, namespace, *arguments, **options)

    builtins.__import__ = import_


def _open_on_windows(path: Any, *arguments: Any, **options: Any) -> int:
    if options.get("dir_fd") is not None:
        raise NotImplementedError("dir_fd unavailable on this platform")
    if os.path.isdir(path):  # noqa: PTH112
        raise PermissionError(13, "Permission denied", str(path))
    return os.open(path, *arguments, **options)


def _no_c_library(*_: Any, **__: Any) -> None:
    raise TypeError("LoadLibrary() argument 1 must be str, not None")


if __name__ == "__main__":
    _, simulated, code, *rest = sys.argv
    sys.argv = ["program", *rest]
    simulate(simulated)
    exec(code, {"__name__": "__main__"})  # noqa: S102 - the test's own code
