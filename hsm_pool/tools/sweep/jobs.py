"""Runs and judges the cases of a sweep, side by side if it has several pools.

Each job has its own pool, thread and clean runs. Generated keys and version IDs differ between pools, so a
run can be compared only with the clean runs of its own pool. The cases come from the first job's clean runs,
so a job in whose pool the program sends other requests stays unused.
"""

from __future__ import annotations

import itertools
import queue
import tempfile
import warnings
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Final

from hsm_pool import seed
from hsm_pool.client.pool import Pool
from hsm_pool.tools.chaos.program_process import ProgramProcess
from hsm_pool.tools.sweep.cases import CleanRuns
from hsm_pool.tools.sweep.judging import judge
from hsm_pool.tools.sweep.outcomes import Judgment, Outcome, describe_exit
from hsm_pool.tools.sweep.plan import FAULTS, SweepPlan
from hsm_pool.tools.sweep.program_runs import Injection, ProgramRuns, UnsuitableProgram
from hsm_pool.tools.sweep.requests import Run
from hsm_pool.tools.sweep.result import Case
from hsm_pool.tools.sweep.second_faults import Planned

KEEPS_STATE: Final = (
    "it may depend on files of an earlier run, or on something that a reset keeps (mhsm help reset)"
)


class Job:
    """Its constructor runs the program twice without faults, or raises UnsuitableProgram."""

    def __init__(self, plan: SweepPlan, runs: ProgramRuns, seeded: frozenset[tuple[str, str]]) -> None:
        self._plan = plan
        self.runs = runs
        self.clean = CleanRuns(
            self._run_clean("a sweep needs a program that succeeds"),
            self._run_clean(f"its first run succeeded, so {KEEPS_STATE}"),
            seeded,
        )

    def _run_clean(self, advice: str) -> Run:
        run = self.runs.run()
        if run.exit_code is None:
            advice = "raise --timeout if it needs longer"
        if self._plan.jobs > 1:
            advice += "; omit --jobs if its runs share a file or a port"
        if run.exit_code != 0:
            raise UnsuitableProgram(f"without faults, {describe_exit(run)}; {advice}", run.output)
        if failed := self.runs.check(run):
            message = f"without faults, {describe_exit(failed, 'the check')}; it must pass then"
            raise UnsuitableProgram(message, failed.output)
        return run

    def run_case(self, planned: Planned) -> tuple[Case, Run]:
        row, fault, first = planned
        for injections in _injections(planned):
            run = self.runs.run(injections)
            if len(run.fault_ids) == len(injections) or (run.exit_code != 0 and not first):
                break
        judgment = judge(
            self.clean,
            row,
            run,
            is_lasting=FAULTS[fault].is_lasting,
            has_check=bool(self._plan.check),
            first=first.run if first else None,
        )
        output = run.output
        if judgment.outcome is Outcome.COPED and (failed := self.runs.check(run)):
            reason = f"{describe_exit(run)}, and {describe_exit(failed, 'the check')}"
            judgment = Judgment(Outcome.FAILED, reason, reached_handler=judgment.reached_handler)
            output = f"{run.output}\n{failed.output}".strip()
        elif judgment.outcome is Outcome.COPED and run.exit_code == 0:
            output = ""
        return Case(row, fault, judgment, run.exit_code, output), run


class Jobs:
    def __init__(self, jobs: Sequence[Job], threads: ThreadPoolExecutor) -> None:
        self.all = jobs
        self.usable = [job for job in jobs if job.clean.has_same_cases(jobs[0].clean)]
        self._threads = threads
        self._idle: queue.SimpleQueue[Job] = queue.SimpleQueue()
        for job in self.usable:
            self._idle.put(job)

    def run_cases(self, cases: Iterable[Planned]) -> Iterator[tuple[Case, Run]]:
        """Yield the results in the order of ``cases``, whichever finishes first."""
        return self._threads.map(self._run_case, cases)

    def _run_case(self, planned: Planned) -> tuple[Case, Run]:
        job = self._idle.get()  # every run has a time limit
        try:
            return job.run_case(planned)
        finally:
            self._idle.put(job)


@contextmanager
def started(directories: Sequence[Path], plan: SweepPlan) -> Iterator[Jobs]:
    """Yield a job for each running pool, after their clean runs. Leaving the block ends the current runs."""
    seeded = _seeded(plan.chaos.seed_file)
    with ExitStack() as stack, ThreadPoolExecutor(len(directories)) as threads:
        opened = []
        starting = []
        try:
            for directory in directories:
                opened.append(stack.enter_context(_program_runs(directory, plan)))
                starting.append(threads.submit(Job, plan, opened[-1], seeded))
            yield Jobs([each.result() for each in starting], threads)
        finally:
            threads.shutdown(wait=False, cancel_futures=True)
            for runs in opened:
                runs.abort()


@contextmanager
def _program_runs(directory: Path, plan: SweepPlan) -> Iterator[ProgramRuns]:
    with (
        Pool.connect(directory, "administrator") as pool,
        tempfile.TemporaryDirectory(prefix="output-", dir=directory.parent) as output,
        closing(ProgramProcess(pool.connection, plan.chaos.run_options())) as process,
    ):
        yield ProgramRuns(plan, pool, process, Path(output))


def _injections(planned: Planned) -> Iterator[Sequence[Injection]]:
    """Yield the ways to inject a case's faults, to be tried in order."""
    faults = [(planned.fault, planned.row)]
    if planned.first:
        faults.insert(0, (planned.first.fault, planned.first.row))
    return itertools.product(*([(name, selector) for selector in row.selectors] for name, row in faults))


def _seeded(seed_file: Path | None) -> frozenset[tuple[str, str]]:
    if not seed_file:
        return frozenset()
    with warnings.catch_warnings(action="ignore", category=seed.SeedWarning):  # mhsm up has printed them
        loaded = seed.load(seed_file)
    vaults = {(vault.name.lower(), "") for vault in loaded.vaults}
    objects = {(each.entry.vault.lower(), each.entry.name.lower()) for each in loaded.objects}
    return frozenset(vaults | objects)
