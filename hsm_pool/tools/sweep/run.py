"""Runs the cases of a sweep on a temporary pool."""

from __future__ import annotations

import difflib
import itertools
import tempfile
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

from hsm_pool import limits, seed
from hsm_pool.client.pool import Pool
from hsm_pool.tools.chaos.plan import PlanRefused
from hsm_pool.tools.chaos.program_process import ProgramProcess
from hsm_pool.tools.harness.operator_command import mhsm
from hsm_pool.tools.harness.temporary_data import temporary_data_directory
from hsm_pool.tools.sweep import outcomes, second_faults, suspicions
from hsm_pool.tools.sweep.cases import CleanRuns, Row, Skip, rows_of
from hsm_pool.tools.sweep.outcomes import Judgment, Outcome
from hsm_pool.tools.sweep.plan import AFTER, LOST_RESPONSE, OUTAGE, SweepPlan, split_case
from hsm_pool.tools.sweep.program_runs import Injection, ProgramRuns, UnsuitableProgram
from hsm_pool.tools.sweep.requests import Run
from hsm_pool.tools.sweep.result import Case, SweepResult
from hsm_pool.tools.sweep.second_faults import FirstFault, Planned
from hsm_pool.tools.sweep.table import FAILURES, accept

Say = Callable[[str], None]

_KEEPS_STATE: Final = (
    "it may depend on files of an earlier run, or on something that a reset keeps (mhsm help reset)"
)


def run(plan: SweepPlan, say: Say) -> SweepResult:
    """Start a temporary pool, and sweep the program. ``say`` receives the progress.

    Raises:
        ChildProcessError: ``mhsm run`` failed, and has printed the cause.
        PlanRefused: The program does not send the request that the plan names.
        RuntimeError: The pool did not start.
        UnsuitableProgram: There is no verdict.
    """
    with temporary_pool(plan, say) as directory:
        return run_on(directory, plan, say)


@contextmanager
def temporary_pool(plan: SweepPlan, say: Say) -> Iterator[Path]:
    """Start a seeded testing pool, and yield its data directory."""
    with temporary_data_directory("mhsm-sweep-") as directory:
        options = ["--ignore-env", "--activate", "--testing", *plan.chaos.pool_options()]
        mhsm("up", f"--data-dir={directory}", *options, warn=say)
        say("a new pool serves")
        yield directory


def run_on(directory: Path, plan: SweepPlan, say: Say) -> SweepResult:
    """Sweep on a running testing pool, and destroy everything in it that was not seeded."""
    with (
        Pool.connect(directory, "administrator") as pool,
        tempfile.TemporaryDirectory(prefix="output-", dir=directory.parent) as output,
        closing(ProgramProcess(pool.connection, plan.chaos.principal, plan.chaos.run_options())) as process,
    ):
        runs = ProgramRuns(plan, pool, process, Path(output))
        result = _Sweep(plan, runs, say).run()
    if runs.has_truncated_output:
        mebibytes = limits.SWEEP_OUTPUT_BYTES_MAX >> 20
        result.doubts.append(f"only the first {mebibytes} MiB of the program's output were compared")
    if any(directory.glob("hsms/*")):
        result.doubts.append("the requests to additional Managed HSMs were not tested")
    return result


class _Sweep:
    """Its constructor makes the two runs without faults."""

    def __init__(self, plan: SweepPlan, runs: ProgramRuns, say: Say) -> None:
        self._plan = plan
        self._runs = runs
        self._say = say
        self._result = SweepResult(plan, run_seconds=runs.seconds)
        self._clean = CleanRuns(
            self._run_clean("a sweep needs a program that succeeds"),
            self._run_clean(f"its first run succeeded, so {_KEEPS_STATE}"),
            _seeded(plan.chaos.seed_file),
        )
        self._rows = rows_of(self._clean, plan.repeats_max)
        self._accepted = {_case_name(name, self._rows) for name in plan.accepted}
        self._planned: list[Planned] = []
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
            for planned in self._planned[len(result.cases) :]:
                result.skip(planned.row, Skip.INTERRUPTED)
        return result

    def _add_doubts(self) -> None:
        result = self._result
        # One failure may have caused the others, for example by leaving a lock file.
        if len(result.with_outcome(*FAILURES)) > 1 and self._runs.run().exit_code != 0:
            result.doubts.append(
                f"the program now fails without faults too, so trust only the first failure; {_KEEPS_STATE}"
            )
        # The cases with two faults are not known before the sweep, so their names could not be checked then.
        for name in sorted(self._accepted - {str(case).lower() for case in result.cases}):
            if AFTER in name and not self._plan.request:
                result.doubts.append(f"--accept names the case {name!r}, which did not run")

    def _run_clean(self, advice: str) -> Run:
        run = self._runs.run()
        if run.exit_code is None:
            advice = "raise --timeout if it needs longer"
        if run.exit_code != 0:
            raise UnsuitableProgram(f"without faults, {outcomes.describe_exit(run)}; {advice}", run.output)
        if failed := self._runs.check(run):
            message = f"without faults, {outcomes.describe_exit(failed, 'the check')}; it must pass then"
            raise UnsuitableProgram(message, failed.output)
        self._say(f"the program ran without faults in {run.seconds:.1f} s; requests: {len(run.requests)}")
        return run

    def _first_cases(self) -> Iterable[Planned]:
        """Return the cases that the plan names, which have two faults only if ``--request`` says so."""
        request = self._plan.request
        rows = self._rows
        first = None
        if AFTER in request:
            fault, label = split_case(request.partition(AFTER)[2])
            row = _find(label, rows)
            case, run = self._run_case(Planned(row, fault))
            self._say(f"with only the first fault: {case}: {case.cell}")
            if case.judgment.outcome is not Outcome.COPED:
                return [Planned(row, fault)]
            first = FirstFault(row, fault, run)
            rows = second_faults.caused_rows(self._clean, first)
            request = f"{request.partition(AFTER)[0]}{AFTER}{first}"
        if request:
            rows = [_find(request, rows)]
        return [Planned(row, fault, first) for row in rows for fault in self._plan.faults]

    def _run_cases(self, candidates: Iterable[Planned]) -> None:
        """Run the cases that can run, and record the others as skipped."""
        result = self._result
        for planned in list(candidates):
            if reason := self._why_skipped(planned):
                result.skip(planned.row, reason)
            else:
                self._planned.append(planned)
        for planned in self._planned[len(result.cases) :]:
            case, run = self._run_case(planned)
            if case.is_clean and not planned.first:
                self._coped.append(FirstFault(case.row, case.fault, run))
            if suspicions.has_no_useful_deadline(run):
                self._without_deadline.append(case.row)
            if str(case).lower() in self._accepted:
                case = replace(case, judgment=accept(case.judgment))
            result.cases.append(case)
            self._say(f"case {len(result.cases)} of {len(self._planned)}: {case}: {case.cell}")

    def _why_skipped(self, planned: Planned) -> Skip | None:
        request = planned.row.request
        if planned.row.skip:
            return planned.row.skip
        if planned.fault == LOST_RESPONSE and not (request.succeeded or request.over_rest):
            return Skip.UNSUPPORTED  # gRPC delivers an error despite this fault
        if len(self._planned) == self._plan.cases_max:
            return Skip.LIMIT
        return None

    def _run_case(self, planned: Planned) -> tuple[Case, Run]:
        row, fault, first = planned
        for injections in _injections(planned):
            run = self._runs.run(injections)
            if len(run.fault_ids) == len(injections) or (run.exit_code != 0 and not first):
                break
        judgment = outcomes.judge(
            self._clean, row, run, may_give_up=fault == OUTAGE, first=first.run if first else None
        )
        output = run.output
        if judgment.outcome is Outcome.COPED and (failed := self._runs.check(run)):
            reason = f"{outcomes.describe_exit(run)}, and {outcomes.describe_exit(failed, 'the check')}"
            judgment = Judgment(Outcome.FAILED, reason)
            output = f"{run.output}\n{failed.output}".strip()
        elif judgment.outcome is Outcome.COPED and run.exit_code == 0:
            output = ""
        return Case(row, fault, judgment, run.exit_code, output), run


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
