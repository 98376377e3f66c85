"""Starts a machine's node agents as forks of one interpreter, so that they import their modules only once.

The supervisor runs a launcher process with the agents' user and capabilities. The launcher imports the
modules, forks once for each agent, prints the process ids and exits. It reads no settings, keys or other
input, so the agents share only code.

When the launcher exits, the agents become children of the supervisor (PR_SET_CHILD_SUBREAPER in prctl(2)).
Each agent waits until the supervisor tells it to continue, and is then supervised like any other child. If an
agent exits later, it is restarted directly, without a launcher.
"""

from __future__ import annotations

import ctypes
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from typing import IO, TYPE_CHECKING, Final

import structlog

from hsm_pool.common.settings import REST_SOCKET
from hsm_pool.node.supervision.processes import minimal_environment, with_parent_death_signal

if TYPE_CHECKING:
    from hsm_pool.node.supervision.processes import Child

_log = structlog.get_logger()
OPTION: Final = "--fork"
"""The launcher's command-line option that requests one forked agent. Its value lists the file descriptors of
that agent's standard output, log file and REST socket.
"""
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36
_LAUNCH_SECONDS: Final = 20.0
_WAIT_POLL_SECONDS: Final = 0.005
_libc = ctypes.CDLL(None, use_errno=True)


def start_together(children: Sequence[Child], command: Sequence[str]) -> None:
    """Start several child processes by running one launcher process that forks them all.

    Each child then waits until :func:`release` is called for it.

    If the launcher fails, the children remain scheduled to start, and the caller starts them one by one.

    Args:
        children: The processes to start. They must all run as the same user, have a log directory and write
            their output to a pipe.
        command: The launcher's command line. The launcher must pass the values of its :data:`OPTION`
            arguments to :func:`fork_children`.
    """
    try:
        processes = _launch(children, command)
    except (OSError, ValueError, subprocess.SubprocessError) as error:
        _log.warning("cannot start the node agents together", kind=type(error).__name__)
        return
    for child, process in zip(children, processes, strict=True):
        child.adopt(process)


def release(child: Child) -> None:
    """Signal a forked child, which is waiting for the supervisor, that it may continue.

    This has no effect if the child has exited, or if it was started directly rather than forked.
    """
    if isinstance(child.process, _Adopted) and child.process.stdout:
        with suppress(OSError):
            os.write(child.process.stdout.fileno(), b"\0")


def _launch(children: Sequence[Child], command: Sequence[str]) -> list[_Adopted]:
    with ExitStack() as stack, ExitStack() as on_failure:

        def temporary(descriptor: int | None) -> int:
            assert descriptor is not None
            stack.callback(os.close, descriptor)
            return descriptor

        outputs, inherited = [], []
        for child in children:
            reader, writer = (end.detach() for end in socket.socketpair())  # it also carries the release
            outputs.append(on_failure.enter_context(os.fdopen(reader, "rb")))
            rest_socket = [] if child.rest_socket is None else [child.rest_socket]
            inherited.append([temporary(writer), temporary(child.open_log()), *rest_socket])
        _prctl(_PR_SET_CHILD_SUBREAPER, 1)
        stack.callback(_prctl, _PR_SET_CHILD_SUBREAPER, 0)
        options = [f"{OPTION}={','.join(map(str, own))}" for own in inherited]
        printed = subprocess.run(
            with_parent_death_signal([*command, *options], children[0].run_as),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=inherited[0][1],
            env=minimal_environment(),
            pass_fds=[descriptor for own in inherited for descriptor in own],
            cwd="/",
            timeout=_LAUNCH_SECONDS,
            check=True,
        ).stdout
        processes = [
            _Adopted(int(word), output) for word, output in zip(printed.split(), outputs, strict=True)
        ]
        on_failure.pop_all()
        return processes


def fork_children(options: Sequence[str]) -> int:
    """Fork one child for each entry in ``options``, then exit the parent process.

    Call this while the process has only one thread.

    Returns:
        The child's index in ``options``. The function returns only in the child processes, and only after the
        supervisor has let them continue.
    """
    supervisor = os.getppid()
    inherited = [list(map(int, option.split(","))) for option in options]
    process_ids = []
    for position in range(len(inherited)):
        process_id = os.fork()
        if not process_id:
            _keep_own_descriptors(inherited, position)
            _await_release(supervisor)
            return position
        process_ids.append(process_id)
    print(*process_ids, flush=True)
    os._exit(0)


def _keep_own_descriptors(inherited: Sequence[Sequence[int]], position: int) -> None:
    output, log, *rest_socket = inherited[position]
    os.dup2(output, sys.stdout.fileno())
    os.dup2(log, sys.stderr.fileno())
    for descriptor in {one for own in inherited for one in own}.difference(rest_socket):
        os.close(descriptor)
    if rest_socket:
        os.environ[REST_SOCKET] = str(rest_socket[0])


def _await_release(supervisor: int) -> None:
    """Block until the supervisor lets this forked agent continue.

    From then on, the kernel kills the agent if the supervisor exits. If the supervisor has closed the
    connection or has already exited, the agent exits at once.
    """
    released = os.read(sys.stdout.fileno(), 1)
    # A fork does not inherit the signal. Set any earlier, the launcher's exit would have triggered it.
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if not released or os.getppid() != supervisor:
        os._exit(1)


def _prctl(option: int, value: int) -> None:
    if _libc.prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0))):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


class _Adopted:
    """A forked agent that became a child of this process when its launcher exited.

    It provides the methods of ``subprocess.Popen`` that supervision needs.

    Raises:
        OSError: The process is not a child of this one.
    """

    def __init__(self, process_id: int, output: IO[bytes]) -> None:
        os.waitid(os.P_PID, process_id, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        self.pid = process_id
        self.stdout: IO[bytes] | None = output
        self.returncode: int | None = None

    def poll(self) -> int | None:
        if self.returncode is None:
            ended, status = os.waitpid(self.pid, os.WNOHANG)
            if ended:
                self.returncode = os.waitstatus_to_exitcode(status)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        began = time.monotonic()
        while (code := self.poll()) is None:
            if timeout is not None and time.monotonic() - began > timeout:
                raise subprocess.TimeoutExpired(str(self.pid), timeout)
            time.sleep(_WAIT_POLL_SECONDS)
        return code

    def _signal(self, number: int) -> None:
        if self.poll() is None:  # until it is reaped, its id cannot be reused
            os.kill(self.pid, number)

    def terminate(self) -> None:
        self._signal(signal.SIGTERM)

    def kill(self) -> None:
        self._signal(signal.SIGKILL)
