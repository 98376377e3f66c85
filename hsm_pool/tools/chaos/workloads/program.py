"""Workload that runs a user's program repeatedly. The program must succeed despite the faults."""

from __future__ import annotations

import os
import random
import signal
import subprocess
import time
from typing import Final

from hsm_pool.client import azure_environment
from hsm_pool.tools.chaos.workloads.workload import Workload, WorkloadContext

_TIMEOUT_SECONDS: Final = 300.0
_LINES: Final = 40
"""Number of output lines included in a finding."""


class Program(Workload):
    """Workload that repeatedly runs a user's command, which must exit with code 0.

    The command's environment includes MHSM_DATA_DIR and the variables that ``mhsm env`` prints.
    """

    name = "program"
    description = "run the --program command repeatedly; it must exit with code 0"
    workers = 1

    def __init__(self, context: WorkloadContext) -> None:
        super().__init__(context)
        self._environment: dict[str, str] = {}
        self._runs = 0

    def prepare(self) -> None:
        """Build the program's environment."""
        connection = self.context.pool.connection
        variables = azure_environment.variables(connection, connection.rest) if connection.rest else {}
        self._environment = {**os.environ, **variables, "MHSM_DATA_DIR": str(self.context.pool.directory)}

    def step(self, _worker: int, _rng: random.Random) -> None:
        """Run the program once."""
        started = time.monotonic()
        with subprocess.Popen(
            ["/bin/sh", "-c", self.context.program],
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            process_group=0,
        ) as running:
            try:
                output, _ = running.communicate(timeout=_TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired:
                os.killpg(running.pid, signal.SIGKILL)
                output = f"the program did not exit within {_TIMEOUT_SECONDS:.0f} s"
        self._runs += 1
        if running.returncode == 0:
            self.context.observations.record_success("program", started)
            return
        end = "\n".join(output.strip().splitlines()[-_LINES:])
        self.context.observations.record_failure("program", f"exit code {running.returncode}")
        self.context.findings.add("failed program", f"exit code {running.returncode}\n{end}")

    def report(self) -> dict[str, object]:
        return {"runs": self._runs}
