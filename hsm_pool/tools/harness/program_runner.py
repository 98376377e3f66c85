"""Runs shell commands on request, so that one ``mhsm run`` serves all runs of a program in a chaos test.

A separate ``mhsm run`` for each would fail to start whenever a fault has stopped a part of the pool. An
isolated service and its probe also need the same network.

The runner prints an empty line when it is ready. Each input line is a JSON array of a method of
:class:`_Runner` and its arguments, and the response is the method's result.
"""

from __future__ import annotations

import json
import os
import selectors
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import IO, Final

from hsm_pool import limits
from hsm_pool.common.process import interpreter
from hsm_pool.node.process_control.processes import bound_to_parent
from hsm_pool.tools.harness.excerpts import excerpt
from hsm_pool.tools.harness.interruption import interruptible

STDOUT: Final = "stdout"
STDERR: Final = "stderr"
"""The names of the files that receive a run's output."""
EVENT_START: Final = "--- the service printed the lines above before this event ---"
_LINES: Final = 40
_TAIL_BYTES: Final = 16 * 1024
_DRAIN_SECONDS: Final = 1.0
"""A daemon that has left the process group can hold the output open forever."""


class _Output(threading.Thread):
    """Reads a process's output, and retains its end. With a ``directory``, it also stores each stream."""

    def __init__(self, process: subprocess.Popen[bytes], directory: str = "") -> None:
        super().__init__(daemon=True)
        self._lock = threading.Lock()
        self._earlier = b""
        """The end of the output before the latest :meth:`mark`."""
        self._tail = b""
        """The end of the output since then."""
        self._files = ExitStack()
        self._selector = self._files.enter_context(selectors.DefaultSelector())
        for name, stream in ((STDERR, process.stderr), (STDOUT, process.stdout)):
            if stream:
                copy = self._create(Path(directory, name)) if directory else None
                self._selector.register(self._files.enter_context(stream), selectors.EVENT_READ, copy)
        self.start()

    def _create(self, file: Path) -> IO[bytes]:
        file.unlink(missing_ok=True)  # a daemon of an earlier run may still write to it
        return self._files.enter_context(file.open("xb", buffering=0))

    def run(self) -> None:
        with self._files:
            while self._selector.get_map():
                for key, _ in self._selector.select():
                    chunk = os.read(key.fd, _TAIL_BYTES)
                    if not chunk:
                        self._selector.unregister(key.fd)
                    with self._lock:
                        self._tail = (self._tail + chunk)[-_TAIL_BYTES:]
                    if key.data:
                        key.data.write(chunk[: limits.SWEEP_OUTPUT_BYTES_MAX - key.data.tell()])

    def mark(self) -> None:
        with self._lock:
            self._earlier = (self._earlier + self._tail)[-_TAIL_BYTES:]
            self._tail = b""

    @property
    def tail(self) -> str:
        with self._lock:
            earlier = _lines(self._earlier)
            lines = _lines(self._tail)
        if earlier:
            lines = [*earlier, EVENT_START, *lines]
        return "\n".join(excerpt(lines, _LINES))


def _lines(output: bytes) -> list[str]:
    return output.decode(errors="replace").strip().splitlines()


class _Runner:
    def __init__(self) -> None:
        self.has_succeeded = False
        """Whether any run has succeeded."""
        self._service: tuple[subprocess.Popen[bytes], _Output] | None = None

    def run(
        self,
        command: str,
        changes: Mapping[str, str],
        timeout_seconds: float,
        kill_leftovers: bool,
        directory: str,
    ) -> tuple[int | None, str]:
        """Return the exit code, or None after a timeout, and the end of the output.

        Without ``kill_leftovers``, the run lasts until the command's background processes have closed its
        output.
        """
        deadline = time.monotonic() + timeout_seconds
        running = subprocess.Popen(
            bound_to_parent(["/bin/sh", "-c", command]),
            env={**os.environ, **changes},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE if directory else subprocess.STDOUT,
            process_group=0,
        )
        output = _Output(running, directory)
        exit_code = None
        try:
            with suppress(subprocess.TimeoutExpired):
                exit_code = running.wait(timeout_seconds)
            if not kill_leftovers:
                output.join(deadline - time.monotonic())
        finally:
            if kill_leftovers or exit_code is None or output.is_alive():
                with suppress(ProcessLookupError):
                    os.killpg(running.pid, signal.SIGKILL)
            running.wait()
        output.join(_DRAIN_SECONDS)
        self.has_succeeded |= exit_code == 0
        return exit_code, output.tail

    def start_service(self, command: str) -> None:
        self.stop_service()
        keeper = subprocess.Popen(
            interpreter.module_command("hsm_pool.tools.harness.service_keeper", command),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        self._service = keeper, _Output(keeper)

    def service_state(self) -> tuple[int | None, str]:
        """Return the service's exit code, or None while it runs, and the end of its output."""
        assert self._service
        keeper, output = self._service
        if keeper.poll() is not None:
            output.join(_DRAIN_SECONDS)
        return keeper.returncode, output.tail

    def mark_event_start(self) -> None:
        assert self._service
        _, output = self._service
        output.mark()

    def stop_service(self) -> None:
        if self._service:
            keeper, _ = self._service
            assert keeper.stdin
            keeper.stdin.close()
            keeper.wait()


def main() -> int:
    """Serve requests until the input ends. Return 1 if no run succeeded, so mhsm run names likely causes."""
    print(flush=True)
    runner = _Runner()
    with suppress(KeyboardInterrupt), interruptible():
        try:
            for line in sys.stdin:
                method, *arguments = json.loads(line)
                print(json.dumps(getattr(runner, method)(*arguments)), flush=True)
        finally:
            runner.stop_service()
        return int(not runner.has_succeeded)
    return 0


if __name__ == "__main__":
    sys.exit(main())
