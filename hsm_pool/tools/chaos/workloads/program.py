"""Workload that runs a user's program repeatedly. The program must succeed despite the faults."""

from __future__ import annotations

import random
import signal
import time
from dataclasses import dataclass

from hsm_pool import limits
from hsm_pool.tools.chaos.program_process import ProgramProcess
from hsm_pool.tools.chaos.workloads.workload import Workload, WorkloadContext


@dataclass(frozen=True, slots=True)
class FailedRun:
    """A run of the program whose exit code was not 0. Times are in seconds since the start of the test."""

    number: int
    began: float
    ended: float
    exit_code: int


class Program(Workload):
    """Workload that repeatedly runs a user's command under ``mhsm run``. It must exit with code 0."""

    name = "program"
    description = "run the --program command repeatedly; it must exit with code 0"
    workers = 1

    def __init__(self, context: WorkloadContext) -> None:
        super().__init__(context)
        self._runner: ProgramProcess | None = None
        self._runs = 0
        self.failed_run: FailedRun | None = None
        """There is at most one, because a failure ends the load."""

    def prepare(self) -> None:
        """Start the process that runs the program. It is killed when the calling thread exits."""
        context = self.context
        self._runner = ProgramProcess(context.pool.connection, context.run_options)

    def step(self, _worker: int, _rng: random.Random) -> None:
        """Run the program once."""
        assert self._runner, "the workload has been prepared"
        started = time.monotonic()
        seconds = limits.CHAOS_PROGRAM_SECONDS
        code, output = self._runner.run(self.context.program, seconds, kill_leftovers=False)
        if code is None:
            code = -signal.SIGKILL
            output += f"\nthe program did not exit within {seconds} s"
        self._runs += 1
        if code == 0:
            self.context.observations.record_success("program", started)
            return
        seen = self.context.observations
        self.failed_run = FailedRun(self._runs, started - seen.began, seen.now(), code)
        seen.record_failure("program", f"exit code {code}")
        self.context.findings.add("failed program", f"exit code {code}\n{output}")

    def close(self) -> None:
        if self._runner:
            self._runner.close()

    def finish(self) -> None:
        """End the runner, so that its findings do not include the requests of the final checks."""
        self.close()

    def report(self) -> dict[str, object]:
        return {"runs": self._runs}
