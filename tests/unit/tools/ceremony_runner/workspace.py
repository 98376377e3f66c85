"""Test setup for a ceremony: its files, and the terminal that the participants use."""

from __future__ import annotations

import json
import os
import select
import subprocess
import termios
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from hsm_pool.client.waiting import wait_until
from hsm_pool.node.process_control.processes import state_of
from tests.unit.tools.ceremony_runner.helpers import Administrator, ceremony, ceremony_argv


class Workspace:
    """A directory with a plan, an answers file and a transcript path."""

    def __init__(self, directory: Path, administrator: Administrator, plan: str) -> None:
        self.directory = directory
        self.administrator = administrator
        self.plan = directory / "plan.yaml"
        self.plan.write_text(plan)
        self.transcript = directory / "transcript.json"
        self.journal = directory / "transcript.json.partial"

    def arguments(self, *more: str, confirm: list[str] | None = None, **parameters: Any) -> list[str]:
        arguments = ["run", str(self.plan), "--output", str(self.transcript)]
        arguments += ["--data-dir", str(self.administrator.directory), *more]
        if confirm is not None:
            answers = self.directory / "answers.json"
            answers.write_text(json.dumps({"parameters": parameters, "confirm": confirm}))
            arguments += ["--answers", str(answers)]
        return arguments

    def run(self, *more: str, **answers: Any) -> subprocess.CompletedProcess[str]:
        return ceremony(*self.arguments(*more, **answers))

    def verify(self, *more: str) -> subprocess.CompletedProcess[str]:
        ca = str(self.administrator.ca_file)
        return ceremony("verify", str(self.transcript), "--ca-file", ca, "--json", *more)

    def verified(self) -> dict[str, Any]:
        completed = self.verify()
        assert completed.returncode == 0, completed.stderr
        value: dict[str, Any] = json.loads(completed.stdout)
        return value


TERMINAL_SECONDS = 60.0
"""Timeout for a prompt, so that a renamed prompt fails with its name instead of hanging the test."""


class Terminal:
    """A pseudo-terminal with the ceremony as its foreground process, or with ``program`` if it is given."""

    def __init__(self, *arguments: str, program: str | None = None) -> None:
        self.master, slave = os.openpty()
        take_it = "import fcntl, termios\nfcntl.ioctl(0, termios.TIOCSCTTY, 0)\n"
        argv = ceremony_argv(*arguments)
        if program:
            argv[2] = f"import os, sys\nos.execvp({program!r}, [{program!r}, *sys.argv[1:]])"
        argv[2] = take_it + argv[2]
        self.process = subprocess.Popen(
            argv,
            stdin=slave,
            stdout=slave,
            stderr=slave,
            start_new_session=True,
            env={**os.environ, "TERM": "xterm"},
        )
        os.close(slave)
        self._unread = b""
        self.shown = b""

    def until(self, text: str) -> bytes:
        """Read until a string appears, and return what came before it."""
        deadline = time.monotonic() + TERMINAL_SECONDS
        while text.encode() not in self._unread:
            data = self._read(deadline)
            if not data:
                self.process.kill()
                raise AssertionError(f"{text!r} never came: {self.shown.decode(errors='replace')}")
            self._unread += data
        before, _, self._unread = self._unread.partition(text.encode())
        return before

    def _read(self, deadline: float) -> bytes:
        """Return the next output; empty at end of file or at the (monotonic) deadline."""
        ready, _, _ = select.select([self.master], [], [], max(0.0, deadline - time.monotonic()))
        data = b""
        if ready:
            with suppress(OSError):  # the other side is closed
                data = os.read(self.master, 4096)
        self.shown += data
        return data

    def echoes(self) -> bool:
        """Return whether the terminal shows what is typed."""
        return bool(termios.tcgetattr(self.master)[3] & termios.ECHO)

    def type(self, text: str) -> None:
        if "\x03" in text:
            # A signal that arrives between a prompt and its read does not interrupt that read.
            assert wait_until(lambda: state_of(self.process.pid) == "S", TERMINAL_SECONDS)
        os.write(self.master, text.encode())

    def end(self) -> int:
        deadline = time.monotonic() + TERMINAL_SECONDS
        while self._read(deadline):
            pass
        code = self.process.wait(timeout=60)
        os.close(self.master)
        return code
