"""Runs a user's program in the foreground, and passes its streams, signals and exit code through."""

from __future__ import annotations

import ctypes
import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.programs import hint_for_file
from hsm_pool.node.process_control.processes import with_parent_death_signal

_FORWARDED: Final = frozenset(
    {signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2}
)
_NOT_EXECUTABLE, _NOT_FOUND, _SIGNALED = 126, 127, 128
"""The exit codes that a shell uses for a command that cannot be run."""
_PR_SET_PDEATHSIG: Final = 1
_STANDARD_ERROR: Final = 2


def check_executable(program: str) -> None:
    if shutil.which(program) is None:
        exists = "/" in program and Path(program).exists()
        problem, code = ("not executable", _NOT_EXECUTABLE) if exists else ("command not found", _NOT_FOUND)
        fail(f"{program}: {problem}", hint_for_file(program), code)


def block_signals() -> set[signal.Signals]:
    """Return the previous mask. Call it before a thread starts, so that only :func:`run` receives them."""
    return set(map(signal.Signals, signal.pthread_sigmask(signal.SIG_BLOCK, {*_FORWARDED, signal.SIGCHLD})))


def is_failure(code: int) -> bool:
    """Return whether a program failed by itself, and not through a signal."""
    return 0 < code < _SIGNALED


def run(
    command: Sequence[str],
    variables: Mapping[str, str],
    mask: set[signal.Signals],
    restrict: Callable[[], str],
) -> int:
    """Run a command with the given signal mask, forward signals to it, and return its exit code.

    ``restrict`` is called in the child process. If it returns an error message, the command does not run.
    """
    parent = os.getpid()
    prctl = ctypes.CDLL(None).prctl

    def prepare_child() -> None:
        # setpriv asks for this signal too late if mhsm run is killed while setpriv starts. The supervisor's
        # guard cannot be used, because its shell would drop variables with names such as Logging:Level.
        prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
        if os.getppid() != parent:
            os._exit(_NOT_EXECUTABLE)
        if problem := restrict():
            os.write(_STANDARD_ERROR, f"error: {problem}\n".encode())
            os._exit(_NOT_EXECUTABLE)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # an ignored SIGCHLD would discard the exit code
    child = subprocess.Popen(
        with_parent_death_signal(command),
        executable=shutil.which("setpriv"),  # an app's settings may replace PATH
        env=variables,
        close_fds=False,
        preexec_fn=prepare_child,  # noqa: PLW1509 - it takes no lock that another thread could hold
    )
    while True:
        received = signal.sigwaitinfo({*_FORWARDED, signal.SIGCHLD})
        if received.si_signo == signal.SIGCHLD:
            code = child.poll()
            if code is not None:
                return code if code >= 0 else _SIGNALED - code
        elif not _reached_the_child(received):
            os.kill(child.pid, received.si_signo)


def _reached_the_child(received: signal.struct_siginfo) -> bool:
    """Return whether a signal came from the terminal, and so was also delivered to the child process.

    A terminal sends its signals to the whole process group. Forwarding such a signal would deliver it twice,
    and many programs treat a second Ctrl-C as a request to abort at once.
    """
    from_kernel = received.si_code > 0
    return from_kernel and received.si_signo in {signal.SIGINT, signal.SIGQUIT}
