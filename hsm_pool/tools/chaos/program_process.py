"""Starts :mod:`hsm_pool.tools.harness.program_runner` under ``mhsm run``, and sends it commands."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from hsm_pool.client.azure import azure_environment
from hsm_pool.client.connection import Connection
from hsm_pool.common.process import interpreter
from hsm_pool.node.process_control.processes import with_parent_death_signal

_EXIT_SECONDS: Final = 30.0


class ProgramProcess:
    """The process is killed when the thread that created this object exits.

    On a pool without a gateway, ``mhsm run`` cannot start, so the program gets the variables of ``mhsm env``.

    Raises:
        ChildProcessError: The process has exited. The cause is on standard error.
    """

    def __init__(self, connection: Connection, run_options: Sequence[str]) -> None:
        directory = connection.data_directory
        variables = {**os.environ, "MHSM_DATA_DIR": directory}
        command = interpreter.module_command("hsm_pool.tools.harness.program_runner")
        if connection.gateway:
            run = interpreter.module_command("hsm_pool.cli", "run", f"--data-dir={directory}")
            command = [*run, *run_options, "--", *command]
        elif connection.rest:
            variables |= azure_environment.variables(connection, connection.rest)
            variables.pop("AZURE_FEDERATED_TOKEN_FILE", None)  # the pool's own authority rejects that token
        self._runner = subprocess.Popen(
            with_parent_death_signal(command),
            env=variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            process_group=0,  # the caller decides what Ctrl-C does to the current run
        )
        self._is_aborted = False
        self._is_waiting = False
        self._read_response()

    def run(
        self,
        command: str,
        timeout_seconds: float,
        *,
        kill_leftovers: bool,
        output_directory: Path | None = None,
        variables: Mapping[str, str] | None = None,
    ) -> tuple[int | None, str]:
        """Return a shell command's exit code, or None after a timeout, and the end of its output.

        ``output_directory`` receives a file for each of the two output streams.
        """
        changes = dict(variables or {})
        directory = str(output_directory or "")
        exit_code, output = self._call("run", command, changes, timeout_seconds, kill_leftovers, directory)
        return exit_code, output

    def start_service(self, command: str) -> None:
        """Start a shell command that runs until :meth:`close`. An earlier service is stopped first."""
        self._call("start_service", command)

    def service_state(self) -> tuple[int | None, str]:
        """Return the service's exit code, or None while it runs, and the end of its output."""
        exit_code, output = self._call("service_state")
        return exit_code, output

    def mark_event_start(self) -> None:
        """Make :meth:`service_state` separate the output so far from the output that follows."""
        self._call("mark_event_start")

    def abort(self) -> None:
        """End a call that another thread waits for. It and all later calls raise ChildProcessError."""
        self._is_aborted = True
        if self._is_waiting:
            self._runner.terminate()

    def close(self) -> None:
        """End the runner. ``mhsm run`` then prints its findings and hints to standard error."""
        if self._runner.returncode is None:
            with suppress(subprocess.TimeoutExpired):
                self._runner.communicate(timeout=_EXIT_SECONDS)
            self._runner.kill()
            self._runner.wait()

    def _call(self, *request: object) -> Any:
        self._is_waiting = True  # before the check, so that no abort is missed
        try:
            if self._is_aborted:
                raise ChildProcessError("the program was stopped")
            with suppress(BrokenPipeError):  # reading the response reports it
                print(json.dumps(request), file=self._runner.stdin, flush=True)
            return json.loads(self._read_response())
        finally:
            self._is_waiting = False

    def _read_response(self) -> str:
        assert self._runner.stdout
        try:
            response: str = self._runner.stdout.readline()
        except KeyboardInterrupt:
            self._runner.terminate()
            self.close()
            raise
        if not response:
            self.close()
            raise ChildProcessError("the program could not be run")
        return response
