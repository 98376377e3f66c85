"""Starts the temporary pools of a sweep, and chooses the cases that run on them."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

from hsm_pool import limits
from hsm_pool.tools.chaos.plan import ALL, PlanRefused
from hsm_pool.tools.harness.operator_command import mhsm
from hsm_pool.tools.harness.temporary_data import temporary_data_directory
from hsm_pool.tools.sweep import jobs, second_faults, suspicions
from hsm_pool.tools.sweep.cases import Row, Skip, rows_of
from hsm_pool.tools.sweep.jobs import KEEPS_STATE, Jobs
from hsm_pool.tools.sweep.outcomes import Outcome
from hsm_pool.tools.sweep.plan import AFTER, FORBIDDEN, LOST_RESPONSE, SweepPlan, split_case
from hsm_pool.tools.sweep.requests import Run
from hsm_pool.tools.sweep.result import Case, SweepResult
from hsm_pool.tools.sweep.second_faults import FirstFault, Planned
from hsm_pool.tools.sweep.table import FAILURES, accept

Say = Callable[[str], None]


def run(plan: SweepPlan, say: Say) -> SweepResult:
    """Start a temporary pool for each job, and sweep the program. ``say`` receives the progress.

    Raises:
        ChildProcessError: ``mhsm run`` failed, and has printed the cause.
        PlanRefused: The program does not send the request that the plan names.
        RuntimeError: A pool did not start.
        UnsuitableProgram: There is no verdict.
    """
    with ExitStack() as stack:
        with ThreadPoolExecutor(plan.jobs) as threads:
            others = [
                threads.submit(stack.enter_context, temporary_pool(plan, lambda _: None))
                for _ in range(plan.jobs - 1)
            ]
            first = stack.enter_context(temporary_pool(plan, say))
        return run_on([first, *(other.result() for other in others)], plan, say)


@contextmanager
def temporary_pool(plan: SweepPlan, say: Say) -> Iterator[Path]:
    """Start a seeded testing pool, and yield its data directory."""
    with temporary_data_directory("mhsm-sweep-") as directory:
        options = ["--ignore-env", "--activate", "--testing", *plan.chaos.pool_options()]
        mhsm("up", "--data-dir", str(directory), *options, warn=say)
        say("a new pool serves")
        yield directory


def run_on(directories: Sequence[Path], plan: SweepPlan, say: Say) -> SweepResult:
    """Sweep on running testing pools with the same seed, and destroy all else in them."""
    with jobs.started(directories, plan) as started:
        result = _Sweep(plan, started, say).run()
    result.run_seconds = [seconds for job in started.all for seconds in job.runs.seconds]
    if any(job.runs.has_truncated_output for job in started.all):
        mebibytes = limits.SWEEP_OUTPUT_BYTES_MAX >> 20
        result.doubts.append(f"only the first {mebibytes} MiB of the program's output were compared")
    if any(any(directory.glob("hsms/*")) for directory in directories):
        result.doubts.append("the requests to additional Managed HSMs were not tested")
    return result


class _Sweep:
    def __init__(self, plan: SweepPlan, started: Jobs, say: Say) -> None:
        self._plan = plan
        self._jobs = started
        self._say = say
        self._result = SweepResult(plan)
        self._clean = started.all[0].clean
        for run in (self._clean.first, self._clean.second):
            say(f"the program ran without faults in {run.seconds:.1f} s; requests: {len(run.requests)}")
        if len(started.usable) < len(started.all):
            say(
                "the program's requests differ between pools, so the cases run in "
                f"{len(started.usable)} of the {len(started.all)} jobs"
            )
        self._rows = rows_of(self._clean, plan.repeats_max)
        self._accepted = {_case_name(name, self._rows) for name in plan.accepted}
        self._planned: list[Planned] = []
        self._finished = 0
        """How many of the planned cases have run."""
        self._coped: list[FirstFault] = []
        """The cases with one fault that have neither a failure nor a warning."""
        self._without_deadline: list[Row] = []

    def run(self) -> SweepResult:
        result = self._result
        result.requests = len(self._rows)
        try:
            self._run_cases(self._first_cases())
            if self._plan.thorough:
                self._run_cases(second_faults.plan(self._clean, self._coped, self._without_deadline))
            self._add_doubts()
        except KeyboardInterrupt:
            result.was_interrupted = True
            for planned in self._planned[self._finished :]:
                result.skip(planned.row, Skip.INTERRUPTED)
        return result

    def _add_doubts(self) -> None:
        result = self._result
        # One failure may have caused the others, for example by leaving a lock file.
        if len(result.with_outcome(*FAILURES)) > 1 and self._jobs.all[0].runs.run().exit_code != 0:
            result.doubts.append(
                f"the program now fails without faults too, so trust only the first failure; {KEEPS_STATE}"
            )
        # The cases with two faults are not known before the sweep, so their names could not be checked then.
        for name in sorted(self._accepted.difference(*map(_names, result.cases))):
            if AFTER in name and not self._plan.request:
                result.doubts.append(f"--accept names the case {name!r}, which did not run")

    def _first_cases(self) -> Iterable[Planned]:
        """Return the cases that the plan names, which have two faults only if ``--request`` says so.

        Every request gets one fault before any gets the next, so a sweep that ends early has tested them all.
        """
        request = self._plan.request
        rows = self._rows
        first = None
        if AFTER in request:
            fault, label = split_case(request.partition(AFTER)[2])
            row = _find(label, rows)
            ((case, run),) = self._jobs.run_cases([Planned(row, fault)])
            self._say(f"with only the first fault: {case}: {case.cell}")
            if case.judgment.outcome is not Outcome.COPED:
                return [Planned(row, fault)]
            first = FirstFault(row, fault, run)
            rows = second_faults.caused_rows(self._clean, first)
            request = f"{request.partition(AFTER)[0]}{AFTER}{first}"
        if request:
            rows = [_find(request, rows)]
        return [Planned(row, fault, first) for fault in self._plan.faults for row in rows]

    def _run_cases(self, candidates: Iterable[Planned]) -> None:
        """Run the cases that can run, and record the others as skipped."""
        for planned in list(candidates):
            if reason := self._why_skipped(planned):
                self._result.skip(planned.row, reason)
            else:
                self._planned.append(planned)
        for case, run in self._jobs.run_cases(self._planned[self._finished :]):
            cell = self._record(case, run)
            self._finished += 1
            self._say(f"case {self._finished} of {len(self._planned)}: {case}: {cell}")

    def _record(self, case: Case, run: Run) -> str:
        """Add a case to the result, and return its cell."""
        row = case.row
        has_fewer = 0 < self._clean.count(run)[row.pattern] < row.occurrence
        if case.judgment.outcome is Outcome.NOT_REACHED and run.exit_code == 0 and has_fewer:
            self._result.skip(row, Skip.FEWER_REPEATS)
            return Outcome.SKIPPED
        if case.is_clean and not row.after:
            self._coped.append(FirstFault(row, case.fault, run))
        if suspicions.has_no_useful_deadline(run):
            self._without_deadline.append(row)
        if self._accepted & _names(case):
            case = replace(case, judgment=accept(case.judgment))
        self._result.cases.append(case)
        return case.cell

    def _why_skipped(self, planned: Planned) -> Skip | None:
        request = planned.row.request
        if planned.row.skip:
            return planned.row.skip
        if planned.fault == LOST_RESPONSE and not (request.succeeded or request.over_rest):
            return Skip.UNSUPPORTED  # gRPC delivers an error despite this fault
        if planned.fault == FORBIDDEN and request.status in {"403", "PERMISSION_DENIED"}:
            return Skip.DENIED  # the program could not tell the fault from the real response
        if len(self._planned) == self._plan.cases_max:
            return Skip.LIMIT
        return None


def _names(case: Case) -> set[str]:
    """Return the values of ``--accept`` that name a case, in lowercase."""
    return {f"{fault} at {case.row.label}".lower() for fault in (case.fault, ALL)}


def _case_name(name: str, rows: list[Row]) -> str:
    """Return the case that ``--accept`` names, in lowercase. Raise PlanRefused if its row is unknown."""
    caused, separator, first = name.rpartition(AFTER)
    fault, label = split_case(first)
    return f"{caused}{separator}{fault} at {_find(label, rows).label}".lower()


def _find(label: str, rows: list[Row]) -> Row:
    for row in rows:
        if row.label.lower() == label.lower().removesuffix(" #1"):
            if row.skip is Skip.UNSUPPORTED:
                return row
            return replace(row, skip=None)
    similar = difflib.get_close_matches(label, [row.label for row in rows], cutoff=0)
    known = ", ".join(map(repr, similar)) or "none"
    raise PlanRefused(f"the program did not send the request {label!r}; its closest requests are: {known}")
