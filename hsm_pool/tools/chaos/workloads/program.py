"""Workload that runs a user's program repeatedly. The program must succeed despite the faults."""

from __future__ import annotations

import json
import random
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from hsm_pool.client import azure_environment, ca_bundles, proxy_settings
from hsm_pool.node.supervision.processes import with_parent_death_signal
from hsm_pool.tools.chaos.workloads.workload import Workload, WorkloadContext

_EXIT_SECONDS: Final = 30.0
_NETWORK_VARIABLES: Final = (*ca_bundles.VARIABLES, *proxy_settings.NO_PROXY_VARIABLES)
"""The values of ``mhsm run`` apply, because those of ``mhsm env`` do not account for the gateway."""


@dataclass(frozen=True, slots=True)
class FailedRun:
    """A run of the program whose exit code was not 0. Times are in seconds since the start of the test."""

    number: int
    began: float
    ended: float
    exit_code: int


class Program(Workload):
    """Workload that repeatedly runs a user's command under ``mhsm run``. It must exit with code 0.

    Unless a principal is chosen, the variables of ``mhsm env`` take precedence. They name the pool's own
    URLs, so a client that reads them reaches the pool even if it ignores the proxy.
    """

    name = "program"
    description = "run the --program command repeatedly; it must exit with code 0"
    workers = 1

    def __init__(self, context: WorkloadContext) -> None:
        super().__init__(context)
        self._runner: subprocess.Popen[str] | None = None
        self._changes: dict[str, str | None] = {"MHSM_DATA_DIR": str(context.pool.directory)}
        self._runs = 0
        self.failed_run: FailedRun | None = None
        """There is at most one, because a failure ends the load."""

    def prepare(self) -> None:
        """Start the process that runs the program. It is killed when the calling thread exits."""
        context = self.context
        connection = context.pool.connection
        if connection.rest and not context.principal:
            self._changes.update(azure_environment.variables(connection, connection.rest))
            self._changes["AZURE_FEDERATED_TOKEN_FILE"] = None  # the pool's own authority rejects that token
        command = [sys.executable, "-P", "-m", "hsm_pool.tools.program_runner"]
        if connection.gateway:
            run = [sys.executable, "-P", "-m", "hsm_pool.cli", "run", f"--data-dir={context.pool.directory}"]
            command = [*run, *context.run_options, "--", *command]
            for name in _NETWORK_VARIABLES:
                self._changes.pop(name, None)
        self._runner = subprocess.Popen(
            with_parent_death_signal(command),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            process_group=0,  # Ctrl-C lets the current run finish
        )
        self._read_response()

    def _read_response(self) -> str:
        assert self._runner and self._runner.stdout, "the workload has been prepared"
        response: str = self._runner.stdout.readline()
        if not response:
            raise ChildProcessError("the program could not be run")  # the cause is on standard error
        return response

    def step(self, _worker: int, _rng: random.Random) -> None:
        """Run the program once."""
        assert self._runner, "the workload has been prepared"
        started = time.monotonic()
        print(json.dumps([self.context.program, self._changes]), file=self._runner.stdin, flush=True)
        code, output = json.loads(self._read_response())
        self._runs += 1
        if code == 0:
            self.context.observations.record_success("program", started)
            return
        seen = self.context.observations
        self.failed_run = FailedRun(self._runs, started - seen.began, seen.now(), code)
        seen.record_failure("program", f"exit code {code}")
        self.context.findings.add("failed program", f"exit code {code}\n{output}")

    def close(self) -> None:
        """End the runner. ``mhsm run`` then prints its findings and hints to standard error."""
        if self._runner and self._runner.returncode is None:
            with suppress(subprocess.TimeoutExpired):
                self._runner.communicate(timeout=_EXIT_SECONDS)
            self._runner.kill()
            self._runner.wait()

    def finish(self) -> None:
        """End the runner, so that its findings do not include the requests of the final checks."""
        self.close()

    def report(self) -> dict[str, object]:
        return {"runs": self._runs}
