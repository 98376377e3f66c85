"""A real node agent as a process of its own: every wait is bounded, and no child outlives a test."""

from __future__ import annotations

import contextlib
import json
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from types import TracebackType
from typing import Self

from hsm_pool.node.process_control import pidfd

SECONDS_MAX = 60.0
"""Timeout of every wait; generous, and never asserted on."""

ProcessIds = dict[str, int | None]

AGENT = """
import sys
from hsm_pool.node import __main__
from hsm_pool.node.node_agent import agent
from hsm_pool.node.node_agent import exit_notice
exit_notice._CALL_SECONDS = 60.0
_, settings_file, *command = sys.argv
agent.partition_command = lambda settings: command
sys.argv = ["node_agent", "--settings", settings_file]
sys.exit(__main__.main())
"""
"""The real agent with a different partition command; exit notices also reach slow peers."""


def write_fake_etcd(path: Path) -> None:
    """Write a fake etcd member that only stays alive and prints its version as etcd does."""
    path.write_text(
        f"#!{sys.executable}\nimport sys, time\n"
        "if sys.argv[1:] == ['--version']:\n    sys.exit(print('etcd Version: 3.4.23'))\ntime.sleep(120)\n"
    )
    path.chmod(0o700)


class Lines:
    """Lines of a pipe, each read with a timeout."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._pending = b""

    def next(self) -> str:
        """Return the next line.

        Raises:
            AssertionError: It did not come in time, or the pipe has ended.
        """
        deadline = time.monotonic() + SECONDS_MAX
        while b"\n" not in self._pending:
            remaining = max(0.0, deadline - time.monotonic())
            assert select.select([self._descriptor], [], [], remaining)[0], "no line in time"
            data = os.read(self._descriptor, 4096)
            assert data, "the pipe has ended"
            self._pending += data
        line, _, self._pending = self._pending.partition(b"\n")
        return line.decode()


class Process:
    """Another process's child, held by a pidfd so that PID reuse cannot affect it."""

    def __init__(self, process_id: int) -> None:
        self._descriptor = pidfd.open_process(process_id)

    def signal(self, number: signal.Signals) -> None:
        """Send a signal; nothing happens when it has exited."""
        with contextlib.suppress(ProcessLookupError):
            pidfd.send_signal(self._descriptor, number)

    def exits(self, seconds: float = SECONDS_MAX) -> bool:
        """Return whether it exits within a time; waits no longer than needed."""
        return bool(select.select([self._descriptor], [], [], seconds)[0])

    def close(self) -> None:
        """Kill the process if it is still running."""
        self.signal(signal.SIGKILL)
        os.close(self._descriptor)


class RunningAgent:
    """A node agent that runs any command instead of the partition."""

    def __init__(self, node_settings: Path, command: Sequence[str], program: str = AGENT) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-c", program, str(node_settings), *command], stdout=subprocess.PIPE
        )
        assert self.process.stdout
        self._lines = Lines(self.process.stdout.fileno())
        self._seen: dict[int, Process] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.process.kill()
        self.process.wait()
        for process in self._seen.values():
            process.close()
        assert self.process.stdout
        self.process.stdout.close()

    def report(self) -> ProcessIds:
        """Return the process ids of the next report."""
        event = json.loads(self._lines.next())
        assert event["event"] == "processes"
        ids: ProcessIds = event["process_ids"]
        for process_id in ids.values():
            if process_id and process_id not in self._seen:
                with contextlib.suppress(ProcessLookupError):  # a child that has exited already
                    self._seen[process_id] = Process(process_id)
        return ids

    def reported(self, condition: Callable[[ProcessIds], object]) -> ProcessIds:
        """Return the next report that fulfils a condition."""
        deadline = time.monotonic() + SECONDS_MAX
        while time.monotonic() < deadline:
            ids = self.report()
            if condition(ids):
                return ids
        raise AssertionError("no such report in time")

    def child(self, process_id: int | None) -> Process:
        """Return a child that was reported."""
        assert process_id
        return self._seen[process_id]

    def stop(self) -> int:
        """Send SIGTERM and return the exit code."""
        self.process.terminate()
        return self.process.wait(SECONDS_MAX)
