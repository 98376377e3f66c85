"""Child processes that die with their parent, are restarted with back-off, and log to files."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, MutableMapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING

from hsm_pool.common import logs
from hsm_pool.common.files.regular_files import open_own_file
from hsm_pool.common.process import process_environment
from hsm_pool.common.settings import REST_SOCKET
from hsm_pool.node.process_control import pidfd

if TYPE_CHECKING:
    from hsm_pool.node.forking.idle_forks import IdleFork

HIDDEN = "?"
"""The state of a process that exists, but that /proc does not show.

The mount option hidepid, which systemd's ProtectProc sets, hides partitions and node agents even from their
own user, because they are not dumpable.
"""

_log = logs.ProblemLogger()
_LOGS_RETAINED = 5
_LOG_BYTES_MAX = 16 * 1024 * 1024
"""Logs are rotated because a process may run for a year, and any caller can make it write log lines."""
_STABLE_SECONDS = 10.0
_STOP_CHECK_SECONDS = 0.05
_HELD_CHECK_SECONDS = 0.2
_DOUBLINGS_MAX = 16
"""Caps the backoff exponent, which would otherwise overflow a float."""
_IF_PARENT_IS = '[ "$PPID" = "$0" ] && exec "$@"'
"""Runs a command only if the process that started it is still its parent.

The kernel sends no signal if the parent was killed before setpriv requested one. The child would keep
running, and its locks and ports would block its successor.
"""


def state_of(process_id: int | None) -> str:
    """Return a process's one-letter state code from proc(5), HIDDEN, or "" if the process does not exist."""
    if process_id is None or not 0 < process_id < 2**31:
        return ""
    try:
        status = Path(f"/proc/{process_id}/stat").read_text()
    except OSError:
        return "" if pidfd.has_exited(process_id) else HIDDEN
    return status.rpartition(")")[2].split()[0]


def cpu_time_ns(process_id: int) -> int | None:
    """Return the CPU time that a process has used, even a hidden one, or None if it is not available."""
    clock_id = (~process_id << 3) | 2  # what clock_getcpuclockid(3) returns on Linux
    try:
        return time.clock_gettime_ns(clock_id)
    except OSError:
        return None


def is_running(process_id: int) -> bool:
    """Return whether a process is running; a zombie is not."""
    return state_of(process_id) not in {"", "Z"}


def minimal_environment() -> dict[str, str]:
    inherited = ("XDG_DATA_HOME", "GOMAXPROCS", "GOGC", process_environment.ETCD_COMMAND)
    defaults = {
        # Otherwise glibc retains freed memory separately for each of a partition's many threads.
        "MALLOC_ARENA_MAX": "2",
        # By default, etcd lets its heap double between garbage collections.
        "GOGC": "50",
        # With more, each of etcd's timers and messages also wakes a second thread that finds no work.
        "GOMAXPROCS": "1",
    }
    return defaults | process_environment.inherited(*inherited)


def drop_relative_import_paths(variables: MutableMapping[str, str]) -> None:
    """The sandboxes allow reading PYTHONPATH, and the processes run in "/", so "." would expose all files."""
    if import_path := list(filter(os.path.isabs, variables.pop("PYTHONPATH", "").split(os.pathsep))):
        variables["PYTHONPATH"] = os.pathsep.join(import_path)


def use_batch_scheduling() -> None:
    """Give the calling thread, and the threads and processes that it starts later, the policy SCHED_BATCH.

    A thread that wakes up then does not preempt a running one. Otherwise the threads of a pool keep
    interrupting the thread that woke them, often only to wait for a lock that it holds. The policy does not
    lower their share of the CPU; see sched(7). A policy that the user has chosen is kept.
    """
    with suppress(OSError):  # some sandboxes support only the default policy
        if os.sched_getscheduler(0) == os.SCHED_OTHER:
            os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))


@dataclass(frozen=True, slots=True)
class RunAs:
    """The user id (also used as the group id) and the capabilities that a process runs with."""

    user_id: int
    capabilities: tuple[str, ...] = ()
    """Lowercase names from capabilities(7); the parent process must have them."""

    def options(self) -> list[str]:
        """Return the setpriv(1) options that switch to this user and these capabilities."""
        retained = ",".join(["-all", *(f"+{name}" for name in self.capabilities)])
        number = str(self.user_id)
        options = ["--reuid", number, "--regid", number, "--clear-groups", "--no-new-privs"]
        if os.geteuid() == 0:  # otherwise they are already bounded, and bounding needs a privilege
            options += ["--bounding-set", retained, "--securebits", "+noroot,+noroot_locked"]
        return [*options, "--inh-caps", retained, "--ambient-caps", retained]


def with_parent_death_signal(command: Sequence[str], run_as: RunAs | None = None) -> list[str]:
    """Wrap a command so that the kernel kills it when its parent exits.

    Start the command from the main thread, because the kernel kills it as soon as the *thread* that started
    it exits.
    """
    return ["setpriv", "--pdeathsig", "KILL", *(run_as.options() if run_as else ()), "--", *command]


def output_of(command: Sequence[str], run_as: RunAs | None, timeout_seconds: float) -> str | None:
    """Run a short-lived command, and return its output without the last newline, or None if it fails."""
    try:
        result = subprocess.run(
            with_parent_death_signal(command, run_as),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            env=minimal_environment(),
            timeout=timeout_seconds,
            text=True,
            check=True,
        )
    except (OSError, ValueError, subprocess.SubprocessError) as error:
        _log.warning("a helper process failed", kind=type(error).__name__)
        return None
    return result.stdout.strip()


def bound_to_parent(command: Sequence[str], run_as: RunAs | None = None) -> list[str]:
    """Like :func:`with_parent_death_signal`, but also effective if the parent is killed during the start.

    The command runs through a shell, which drops variables whose names are not identifiers.
    """
    return with_parent_death_signal(["/bin/sh", "-c", _IF_PARENT_IS, str(os.getpid()), *command], run_as)


@dataclass(slots=True)
class Child:
    """A child process that is restarted when it exits. Not thread-safe; driven by one loop.

    Args:
        name: The base name of its log files.
        command: The command line.
        log_directory: Where its output goes; None inherits standard error.
        backoff_seconds: The initial and the maximum delay before a restart.
        pipe_output: Keep its standard output as a pipe for the owner to read.
        run_as: Another user to run as; None for this process's own.
        rest_socket: An open socket that the child inherits. The child finds its file descriptor number in the
            REST_SOCKET environment variable.
        descriptors: Other open files that it inherits.
        variables: Additions to its minimal environment.
        idle_fork: A fork to use instead of a new interpreter, for the first start only.
        is_held: Returns whether a held fault keeps the process from starting.
    """

    name: str
    command: Sequence[str]
    log_directory: Path | None
    backoff_seconds: tuple[float, float]
    pipe_output: bool = False
    run_as: RunAs | None = None
    rest_socket: int | None = None
    descriptors: tuple[int, ...] = ()
    variables: Mapping[str, str] = field(default_factory=dict)
    idle_fork: IdleFork | None = None
    is_held: Callable[[], bool] = lambda: False
    process: subprocess.Popen[bytes] | IdleFork | None = None
    started_at: float = 0.0
    failures: int = 0
    """The number of consecutive exits that came soon after a start."""
    exit_code: int | None = None
    """The last exit code; negative if the process was killed by a signal."""
    start_at: float | None = field(default_factory=time.monotonic)
    """The monotonic time of the next start; None while the process is running or no start is scheduled."""

    @property
    def process_id(self) -> int | None:
        return self.process.pid if self.process else None

    def start(self) -> None:
        """Start the process; if that fails, for example after a disk loss, schedule a retry."""
        self.started_at, self.start_at = time.monotonic(), None
        try:
            self._start()
        except OSError as error:
            _log.warning("cannot start process", name=self.name, reason=error.strerror, file=error.filename)
            self._discard_idle_fork()
            self._schedule_restart()

    def skip_start(self) -> None:
        """Count a start as failed without attempting it, and schedule a retry."""
        self.started_at = time.monotonic()
        self._discard_idle_fork()
        self._schedule_restart()

    def _start(self) -> None:
        output = self._open_log()
        environment = {**minimal_environment(), **self.variables}
        inherited = self.descriptors
        if self.rest_socket is not None:
            environment[REST_SOCKET] = str(self.rest_socket)
            inherited += (self.rest_socket,)
        try:
            self.process = self._run_in_idle_fork(environment, output, inherited) or subprocess.Popen(
                bound_to_parent(self.command, self.run_as),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE if self.pipe_output else output,
                stderr=output,
                env=environment,
                pass_fds=inherited,
                cwd="/",
            )
        finally:
            if output is not None:
                os.close(output)

    def _run_in_idle_fork(
        self, environment: dict[str, str], log: int | None, inherited: Sequence[int]
    ) -> IdleFork | None:
        idle_fork = self.idle_fork
        if idle_fork is None:
            return None
        from hsm_pool.node.forking.launch import Launch  # needs Linux; mhsm status also runs elsewhere

        request = Launch(self.command, environment)
        if self.run_as:
            request = Launch(self.command, environment, self.run_as.user_id, self.run_as.capabilities)
        descriptors = {number: number for number in (1, 2, *inherited)}
        if log is not None:
            descriptors |= {1: log, 2: log}
        try:
            idle_fork.run(request, descriptors, pipe_output=self.pipe_output)
        except OSError as error:
            _log.warning("using a new interpreter", name=self.name, reason=str(error))
            self._discard_idle_fork()
            return None
        self.idle_fork = None
        return idle_fork

    def _discard_idle_fork(self) -> None:
        if self.idle_fork:
            self.idle_fork.discard()
            self.idle_fork = None

    def reap(self) -> bool:
        """Return whether the process has exited since the last call. If it has, schedule its restart."""
        if self.process is None or (exit_code := self.process.poll()) is None:
            return False
        self.process, self.exit_code = None, exit_code
        self._schedule_restart()
        return True

    def _schedule_restart(self) -> None:
        now = time.monotonic()
        has_failed = now - self.started_at <= _STABLE_SECONDS and not self.is_held()
        self.failures = self.failures + 1 if has_failed else 0
        first, last = self.backoff_seconds
        self.start_at = now + min(last, first * 2 ** min(_DOUBLINGS_MAX, max(0, self.failures - 1)))

    def due(self) -> bool:
        """Return whether to start the process now. The start of a held process is postponed."""
        if self.start_at is None or time.monotonic() < self.start_at:
            return False
        if self.is_held():
            self.start_at = time.monotonic() + _HELD_CHECK_SECONDS
            return False
        return True

    def settle(self) -> bool:
        """Reset the failure count if the process has run long enough. Return whether it was reset."""
        stable = self.process is not None and time.monotonic() - self.started_at > _STABLE_SECONDS
        if not self.failures or not stable:
            return False
        self.failures = 0
        return True

    def kill(self) -> None:
        """Kill the process. It is then reaped and restarted as after any other failure."""
        self._discard_idle_fork()
        if self.process:
            self.process.kill()
            self.process.wait()

    def stop(self, timeout_seconds: float, worth_waiting: Callable[[], bool] = lambda: True) -> None:
        """Stop the process with SIGTERM and wait for it to exit.

        The process is killed with SIGKILL after the timeout, or earlier if ``worth_waiting()`` returns false.
        Its earlier exits are forgotten, so that they do not count against a replacement.
        """
        self.failures = 0
        self._discard_idle_fork()
        if self.process is None:
            return
        self.process.terminate()
        deadline = time.monotonic() + timeout_seconds
        while True:
            with suppress(subprocess.TimeoutExpired):
                self.process.wait(_STOP_CHECK_SECONDS)
            if self.process.returncode is not None or time.monotonic() > deadline or not worth_waiting():
                break
        self.kill()
        self.process = None

    def _open_log(self) -> int | None:
        """Rotate the logs and open a new one. Return None if the process has no log directory."""
        if self.log_directory is None:
            return None
        logs = _logs(self.log_directory, self.name)
        _rotate(logs)
        # The child may own the directory, so do not follow links in it.
        return open_own_file(logs[0], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)

    def rotate_log_if_full(self) -> None:
        if self.log_directory and self.started_at:
            rotate_log_if_full(self.log_directory, self.name)


def _logs(directory: Path, name: str) -> list[Path]:
    """Return the paths of a process's current log and rotated logs, newest first."""
    older = (f"{name}.{number}.log" for number in range(1, _LOGS_RETAINED))
    return [directory / file for file in (f"{name}.log", *older)]


def rotate_log_if_full(directory: Path, name: str) -> None:
    """Rotate a process's log if it exists and has reached the size limit.

    The process holds the file open, so it is copied and truncated; lines written in between are lost.
    """
    try:
        # The supervisor checks each child four times a second, and pathlib costs more than the check.
        if os.lstat(f"{directory}/{name}.log").st_size < _LOG_BYTES_MAX:
            return
        log, *older = _logs(directory, name)
        with os.fdopen(open_own_file(log, os.O_RDWR), "rb+") as written:
            try:
                _rotate(older)
                copy = open_own_file(older[0], os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
                with os.fdopen(copy, "wb") as stream:
                    shutil.copyfileobj(written, stream)
            finally:
                written.truncate(0)  # even if the copy failed: a full disk would stop the partition
    except FileNotFoundError:
        pass
    except OSError as cause:
        _log.warning("log rotation failed", name=name, reason=cause.strerror)


def _rotate(logs: Sequence[Path]) -> None:
    """Rotate log files: rename each file in ``logs`` to the next path in the list, overwriting the last."""
    for newer, older in reversed(list(pairwise(logs))):
        if newer.exists():
            newer.replace(older)


def next_wait_seconds(children: Sequence[Child], longest_seconds: float) -> float:
    """Return how long the supervising loop may sleep before a child must be restarted."""
    now = time.monotonic()
    due = [child.start_at - now for child in children if child.start_at is not None]
    return max(0.0, min([longest_seconds, *due]))


class SignalPipe:
    """A pipe that wakes a selector when SIGCHLD, SIGTERM or SIGINT arrives. Main thread only."""

    def __init__(self) -> None:
        self.reader, self._writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self.stopping = False
        signal.set_wakeup_fd(self._writer, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._stop)

    def _stop(self, *_: object) -> None:
        self.stopping = True

    def drain(self) -> None:
        try:
            while os.read(self.reader, 512):
                pass
        except BlockingIOError:
            pass
