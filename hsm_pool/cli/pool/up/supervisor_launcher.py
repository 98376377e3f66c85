"""Starts a pool's supervisor, in a new interpreter or from a preloader (see :mod:`hsm_pool.node.forking`)."""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from hsm_pool.common.process import interpreter, process_environment
from hsm_pool.node.forking import launch
from hsm_pool.node.process_control import processes
from hsm_pool.tools.harness.interruption import defer_signals

_PADDING: Final = " " * 1024
"""Reserves space in the preloader's command line, which each fork overwrites with its own."""


class SupervisorLauncher:
    def __init__(self, directory: Path, timeout_seconds: int) -> None:
        self._arguments = ["hsm_pool.node.supervisor", "--data-dir", str(directory)]
        self._variables = {process_environment.START_TIMEOUT: str(timeout_seconds)}  # also limits a patch
        self._preloader: tuple[subprocess.Popen[bytes], socket.socket] | None = None

    @contextmanager
    def preloading(self) -> Iterator[None]:
        """Run a preloader, which imports while the block creates the pool. Discard it unless it was used."""
        try:
            with defer_signals(), suppress(OSError):
                self._start_preloader()
            yield
        finally:
            self.discard_preloader()

    def start(self, options: Sequence[str], log: int, *, attached: bool) -> subprocess.Popen[bytes]:
        """Start the supervisor. An ``attached`` one is killed when this process exits."""
        command = interpreter.module_command(*self._arguments, *options)
        variables = os.environ | self._variables
        if ca_file := variables.get("SSL_CERT_FILE"):  # the supervisor has another working directory
            variables["SSL_CERT_FILE"] = str(Path(ca_file).absolute())
        if attached:
            command = processes.with_parent_death_signal(command)
        elif self._preloader:
            process, channel = self._preloader
            with channel, suppress(OSError):  # it has exited, or the environment is too large
                launch.send(channel, launch.Launch(command, variables), {1: log, 2: log})
                self._preloader = None
                return process
        self.discard_preloader()
        return _spawn(command, variables, subprocess.DEVNULL, log)

    def discard_preloader(self) -> None:
        if self._preloader:
            process, channel = self._preloader
            self._preloader = None
            channel.close()
            process.kill()  # its idle forks die with it
            process.wait()

    def _start_preloader(self) -> None:
        make_paths_absolute()
        variables = processes.minimal_environment() | self._variables
        processes.drop_relative_import_paths(variables)
        # The preloader ignores its arguments. They let process_facts.stop_pool find it.
        command = interpreter.module_command("hsm_pool.node.preloader", *self._arguments, _PADDING)
        channel, preloader_end = launch.create_channel()
        with preloader_end:
            self._preloader = _spawn(command, variables, preloader_end.fileno(), subprocess.DEVNULL), channel


def _spawn(command: list[str], variables: dict[str, str], stdin: int, output: int) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        command,
        env=variables,
        stdin=stdin,
        stdout=output,
        stderr=output,
        start_new_session=True,
        cwd="/",
        umask=0o022,  # the supervisor sets it too, but only after the forks
    )


def make_paths_absolute() -> None:
    """Let Python find its libraries from the working directory of the pool's processes too."""
    for name in ("LD_LIBRARY_PATH", "PYTHONHOME"):
        if value := os.environ.get(name):
            os.environ[name] = os.pathsep.join(
                # The loader expands tokens such as $ORIGIN.
                entry if not entry or entry.startswith("$") else str(Path(entry).absolute())
                for entry in value.split(os.pathsep)
            )
