"""Runs a step's command as a child process, streams and records its output, and ensures that it exits."""

from __future__ import annotations

import hashlib
import os
import selectors
import signal
import subprocess
import termios
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, Final, Self

from rich.console import Console

from hsm_pool.common.process import interpreter

OUTPUT_TEXT_BYTES_MAX: Final = 64 * 1024
"""Maximum bytes of standard output recorded as text. The digest covers the whole output."""
COMMAND_SECONDS_MAX: Final = 3600.0
"""How long a step's command may run. The limit allows officers time to fetch a key from a safe."""
END_SECONDS: Final = 5.0
"""How long to wait for an interrupted command to exit before each signal: SIGTERM, then SIGKILL."""
_POLL_SECONDS: Final = 0.02


class CommandTimeout(Exception):
    """The command timed out and was terminated."""


@dataclass(slots=True)
class Output:
    exit_code: int | None = None
    text: bytearray = field(default_factory=bytearray)
    stdout: Any = field(default_factory=hashlib.sha256)
    stderr: Any = field(default_factory=hashlib.sha256)


def run(command: Sequence[str], standard_input: int | None, console: Console, output: Output) -> None:
    """Run a command. The process has always exited by the time this returns or raises.

    ``command`` is "mhsm" followed by its arguments, and no shell is used. ``standard_input`` is None for the
    terminal. ``output`` receives the output and the exit code (128 plus the signal number after a kill).

    Raises:
        CommandTimeout: The command did not exit within COMMAND_SECONDS_MAX.
        OSError: The command cannot be started.
    """
    console.file.flush()
    # -P: never import from the current directory.
    child = subprocess.Popen(
        interpreter.module_command("hsm_pool.cli", *command[1:]),
        stdin=standard_input,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    with _preserve_terminal(), child, _Relay(child, output, console) as relay:
        try:
            if not relay.until(time.monotonic() + COMMAND_SECONDS_MAX):
                raise CommandTimeout(f"the command took more than {COMMAND_SECONDS_MAX:.0f} s")
        finally:
            # Ctrl-C reached the command too: let it exit by itself, then terminate it.
            for number in (None, signal.SIGTERM, signal.SIGKILL):
                if number is not None:
                    child.send_signal(number)
                if relay.until(time.monotonic() + END_SECONDS):
                    break
            code = child.wait()
            output.exit_code = code if code >= 0 else 128 - code


class _Relay:
    """Displays and records a child's output until it exits, without waiting for daemons that it started."""

    def __init__(self, child: subprocess.Popen[bytes], output: Output, console: Console) -> None:
        self._output = output
        self._display = console.file.fileno()
        self._ended = False
        self._child = child
        self._selector = selectors.DefaultSelector()
        for stream in (child.stdout, child.stderr):
            if stream is not None:
                os.set_blocking(stream.fileno(), False)
                self._selector.register(stream.fileno(), selectors.EVENT_READ, stream is child.stdout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *raised: object) -> None:
        self._selector.close()

    def until(self, deadline: float) -> bool:
        """Relay output until the child exits. Return False if the monotonic deadline passes first."""
        while not self._ended:
            if time.monotonic() > deadline:
                return False
            self._selector.select(_POLL_SECONDS)
            self._ended = self._child.poll() is not None
            for key in list(self._selector.get_map().values()):
                self._pass_on(key.fd, standard_output=bool(key.data))
        return True

    def _pass_on(self, descriptor: int, *, standard_output: bool) -> None:
        """Copy the child's available output from ``descriptor`` to the display, and record it.

        Each call copies a limited amount, so that it returns even if the child writes faster than the display
        can show the output.
        """
        for _ in range(16):
            try:
                data = os.read(descriptor, OUTPUT_TEXT_BYTES_MAX)
            except BlockingIOError:
                return
            if not data:
                self._selector.unregister(descriptor)
                return
            if standard_output:
                self._output.stdout.update(data)
                self._output.text += data[: OUTPUT_TEXT_BYTES_MAX - len(self._output.text)]
            else:
                self._output.stderr.update(data)
            # The terminal may be gone: the command is still relayed to its end; the next step fails.
            with suppress(OSError):
                while data:
                    data = data[os.write(self._display, data) :]


@contextmanager
def _preserve_terminal() -> Iterator[None]:
    """Restore the terminal's settings. A command killed at a passphrase prompt leaves echo turned off."""
    settings: list[Any] | None = None
    with suppress(termios.error):
        settings = termios.tcgetattr(0)
    try:
        yield
    finally:
        if settings is not None:
            with suppress(termios.error):
                termios.tcsetattr(0, termios.TCSADRAIN, settings)
