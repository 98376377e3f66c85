"""Idle forks have the pool's code but none of its secrets, and wait for a command to run."""

from __future__ import annotations

import importlib
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import IO, Final, NoReturn

from hsm_pool.common.process import interpreter
from hsm_pool.node.forking import launch, process_setup
from hsm_pool.node.forking.launch import Launch
from hsm_pool.node.forking.loaded_code import LoadedCode

_READY: Final = b"ready"
_RESPONSE_BYTES_MAX: Final = 1024
_RESPONSE_SECONDS: Final = 10.0
_POLL_SECONDS: Final = 0.005

_loaded: LoadedCode | None = None
"""Set in a preloader, and inherited by its forks. It is global because imported modules are."""


class IdleFork:
    """The parent's handle, with the methods of ``subprocess.Popen`` that Child uses. Not thread-safe."""

    def __init__(self, process_id: int, channel: int) -> None:
        self.pid = process_id
        self.returncode: int | None = None
        self.stdout: IO[bytes] | None = None
        # Not a socket object: later forks inherit this handle, and would close a number that they had reused.
        self._channel = channel

    def run(self, request: Launch, descriptors: Mapping[int, int], *, pipe_output: bool) -> None:
        """Make the idle fork run a command. If this raises OSError, call :meth:`discard`."""
        if not interpreter.module_and_arguments(request.command):  # such as a firmware image's command
            raise OSError("the command does not run a module of the installed package")
        with socket.socket(fileno=os.dup(self._channel)) as channel:
            if pipe_output:
                reader, writer = os.pipe()
                self.stdout = os.fdopen(reader, "rb")
                try:
                    launch.send(channel, request, {**descriptors, 1: writer})
                finally:
                    os.close(writer)
            else:
                launch.send(channel, request, descriptors)
            channel.settimeout(_RESPONSE_SECONDS)
            response = channel.recv(_RESPONSE_BYTES_MAX)
        if response != _READY:
            raise OSError(response.decode(errors="replace") or "the idle fork has exited")
        os.close(self._channel)

    def discard(self) -> None:
        """Remove an idle fork that runs no command."""
        self.kill()
        self.wait()
        os.close(self._channel)
        if self.stdout:
            self.stdout.close()

    def poll(self) -> int | None:
        if self.returncode is None:
            exited, status = os.waitpid(self.pid, os.WNOHANG)
            if exited:
                self.returncode = os.waitstatus_to_exitcode(status)
        return self.returncode

    def wait(self, timeout: float = float("inf")) -> int:
        deadline = time.monotonic() + timeout
        while (exit_code := self.poll()) is None:
            if time.monotonic() > deadline:
                raise subprocess.TimeoutExpired(f"process {self.pid}", timeout)
            time.sleep(_POLL_SECONDS)
        return exit_code

    def terminate(self) -> None:
        self._signal(signal.SIGTERM)

    def kill(self) -> None:
        self._signal(signal.SIGKILL)

    def _signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)


def enable(loaded: LoadedCode) -> None:
    """Let this process and its forks create idle forks. Call it after the last import."""
    global _loaded
    loaded.record_imports()
    _loaded = loaded
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if it was inherited as ignored, waitpid would fail


def fork() -> IdleFork | None:
    """Create an idle fork. Return None if idle forks are not enabled, or this process cannot fork safely.

    Call this before reading a secret or installing a signal handler. Do not call it in a ``with`` or ``try``
    block: the idle fork exits by raising SystemExit through the caller.
    """
    if _loaded is None:
        return None
    parent_id = os.getpid()
    parent = Path("/proc/self").resolve()
    try:
        if len(list((parent / "task").iterdir())) != 1:
            return None
        parent_end, child_end = launch.create_channel()
        process_id = os.fork()
    except OSError:
        return None
    if process_id == 0:
        parent_end.close()
        _run_idle_fork(child_end, parent_id, parent, _loaded)
    child_end.close()
    return IdleFork(process_id, parent_end.detach())


def _run_idle_fork(channel: socket.socket, parent_id: int, parent: Path, loaded: LoadedCode) -> NoReturn:
    with channel:
        try:
            process_setup.die_with_parent(parent_id)
            process_setup.set_command_line(interpreter.module_command(__name__))
            _close_descriptors(keep={0, 1, 2, channel.fileno()})
            request, descriptors = launch.receive(channel)
            if request.user_id is not None:
                if os.geteuid() == 0:  # the supervisor creates its bind mounts after the fork
                    process_setup.join_mounts(parent)
                process_setup.switch_user(request.user_id, request.capabilities)
                process_setup.die_with_parent(parent_id)
            loaded.check()
            process_setup.set_command_line(request.command)
            channel.send(_READY)
        except OSError as error:
            with suppress(OSError):
                channel.send(os.fsencode(str(error)))
            os._exit(1)
    launch.install(request, descriptors)
    name, *_ = interpreter.module_and_arguments(request.command)
    sys.audit("cpython.run_module", name)  # as "python -m" does
    module = importlib.import_module(name)
    if hasattr(module, "__path__"):
        module = importlib.import_module(f"{name}.__main__")
    sys.exit(module.main())


def _close_descriptors(keep: set[int]) -> None:
    for number in {int(entry.name) for entry in Path("/proc/self/fd").iterdir()} - keep:
        with suppress(OSError):  # the listing includes its own descriptor
            os.close(number)
