"""Runs the cases of a sweep on a temporary pool, which it resets before each run of the program."""

from __future__ import annotations

import difflib
import tempfile
import threading
import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from http.client import HTTPException
from pathlib import Path
from typing import Final

from hsm_pool import limits, seed
from hsm_pool.client import audit_calls, region_pair
from hsm_pool.client.audit_records import read_records
from hsm_pool.client.builders import testing_calls
from hsm_pool.client.builders.testing_calls import FaultFields
from hsm_pool.client.pool import Pool
from hsm_pool.client.waiting import attempts
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.errors import MHSMError
from hsm_pool.seed.policies import follow_reset
from hsm_pool.tools.chaos.plan import PlanRefused
from hsm_pool.tools.chaos.program_process import ProgramProcess
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.operator_command import mhsm
from hsm_pool.tools.harness.pending_writes import await_writes
from hsm_pool.tools.harness.program_runner import STDERR, STDOUT
from hsm_pool.tools.harness.temporary_data import temporary_data_directory
from hsm_pool.tools.sweep import outcomes, requests
from hsm_pool.tools.sweep.cases import CleanRuns, Row, Skip, rows_of
from hsm_pool.tools.sweep.outcomes import Judgment, Outcome
from hsm_pool.tools.sweep.plan import FAULTS, LOST_RESPONSE, OUTAGE, SweepPlan
from hsm_pool.tools.sweep.requests import Request, Run
from hsm_pool.tools.sweep.result import Case, SweepResult
from hsm_pool.tools.sweep.table import FAILURES, accept

Say = Callable[[str], None]

_BACKOFF_SECONDS: Final = 60.0
"""How long a program may wait before it retries. Azure's older Go libraries wait for 30 s."""
_SLOWDOWN: Final = 3
_RECORD_SECONDS: Final = 10.0
"""How long a delayed request may lack its audit record after the program has exited."""
_KEEPS_STATE: Final = (
    "it may depend on files of an earlier run, or on something that a reset keeps (mhsm help reset)"
)


class UnsuitableProgram(Exception):
    """The program fails without faults or sends too many requests, or a service does not start."""

    def __init__(self, message: str, output: str = "") -> None:
        super().__init__(message)
        self.output = output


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
        return _Sweep(plan, pool, process, Path(output), say).run()


def log_sizes(pool: Pool) -> list[int]:
    return [pool.call(audit_calls.get_checkpoint(), index).size for index in range(limits.PARTITIONS)]


def records_since(pool: Pool, starts: list[int]) -> Iterator[AuditRecord]:
    """Yield the record of each request once, although a write is in every partition's log."""
    for index, start in enumerate(starts):
        for record in read_records(pool, index, start, warnings.warn):
            if record.partition == index:
                yield record


class _Sweep:
    def __init__(self, plan: SweepPlan, pool: Pool, process: ProgramProcess, output: Path, say: Say) -> None:
        self._plan = plan
        self._pool = pool
        self._nodes = PoolUnderTest(Path(pool.connection.data_directory))
        self._process = process
        self._output = output
        """The directory with the output of the latest run."""
        self._say = say
        self._result = SweepResult(plan)
        self._timeout_seconds: float = plan.timeout_seconds or limits.CHAOS_PROGRAM_SECONDS

    def run(self) -> SweepResult:
        result = self._result
        clean = CleanRuns(
            self._run_clean("a sweep needs a program that succeeds"),
            self._run_clean(f"its first run succeeded, so {_KEEPS_STATE}"),
            _seeded(self._plan.chaos.seed_file),
        )
        if self._plan.timeout_seconds is None:
            self._timeout_seconds = _BACKOFF_SECONDS + _SLOWDOWN * max(result.run_seconds)
        rows = rows_of(clean, self._plan.repeats_max)
        result.requests = len(rows)
        accepted = {_find_case(name, rows) for name in self._plan.accepted}
        planned = self._choose_cases(rows)
        try:
            self._run_cases(clean, planned, accepted)
        except KeyboardInterrupt:
            result.was_interrupted = True
            for row, _ in planned[len(result.cases) :]:
                result.skip(row, Skip.INTERRUPTED)
        if any(self._nodes.directory.glob("hsms/*")):
            result.doubts.append("the requests to additional Managed HSMs were not tested")
        return result

    def _run_cases(
        self, clean: CleanRuns, planned: list[tuple[Row, str]], accepted: set[tuple[str, str]]
    ) -> None:
        result = self._result
        for number, (row, fault) in enumerate(planned, start=1):
            case = self._run_case(clean, row, fault)
            if (row.label, fault) in accepted:
                case = replace(case, judgment=accept(case.judgment))
            result.cases.append(case)
            self._say(f"case {number} of {len(planned)}: {case}: {case.cell}")
        # One failure may have caused the others, for example by leaving a lock file.
        if len(result.with_outcome(*FAILURES)) > 1 and self._run_program().exit_code != 0:
            result.doubts.append(
                f"the program now fails without faults too, so trust only the first failure; {_KEEPS_STATE}"
            )

    def _run_clean(self, advice: str) -> Run:
        run = self._run_program()
        if run.exit_code is None:
            advice = "raise --timeout if it needs longer"
        if run.exit_code != 0:
            raise UnsuitableProgram(f"without faults, {outcomes.describe_exit(run)}; {advice}", run.output)
        if failed := self._check(run):
            message = f"without faults, {outcomes.describe_exit(failed, 'the check')}; it must pass then"
            raise UnsuitableProgram(message, failed.output)
        self._say(f"the program ran without faults in {run.seconds:.1f} s; requests: {len(run.requests)}")
        return run

    def _choose_cases(self, rows: list[Row]) -> list[tuple[Row, str]]:
        """Return the cases to run, and record the others as skipped."""
        if self._plan.request:
            rows = [_find(self._plan.request, rows)]
        planned: list[tuple[Row, str]] = []
        for row in rows:
            for fault in self._plan.faults:
                if row.skip:
                    self._result.skip(row, row.skip)
                elif fault == LOST_RESPONSE and not (row.request.succeeded or row.request.over_rest):
                    self._result.skip(row, Skip.UNSUPPORTED)  # gRPC delivers an error despite this fault
                elif len(planned) == self._plan.cases_max:
                    self._result.skip(row, Skip.LIMIT)
                else:
                    planned.append((row, fault))
        return planned

    def _run_case(self, clean: CleanRuns, row: Row, fault: str) -> Case:
        for selector in row.selectors:
            run = self._run_program({"count": 1, **FAULTS[fault].fields, **selector}, lasts=fault == OUTAGE)
            if run.faulted or run.exit_code != 0:
                break
        judgment = outcomes.judge(clean, row, run, may_give_up=fault == OUTAGE)
        if judgment.outcome is Outcome.COPED and (failed := self._check(run)):
            reason = f"{outcomes.describe_exit(run)}, and {outcomes.describe_exit(failed, 'the check')}"
            output = f"{run.output}\n{failed.output}".strip()
            return Case(row, fault, Judgment(Outcome.FAILED, reason), run.exit_code, output)
        if judgment.outcome is Outcome.COPED and run.exit_code == 0:
            return Case(row, fault, judgment, run.exit_code)
        return Case(row, fault, judgment, run.exit_code, run.output)

    def _check(self, run: Run) -> Run | None:
        """Run the user's check of the latest run, and return the check's own run if it fails."""
        if not self._plan.check:
            return None
        self._pool.clear_faults()
        variables = {
            "MHSM_EXIT_CODE": str(run.exit_code),
            "MHSM_STDOUT": str(self._output / STDOUT),
            "MHSM_STDERR": str(self._output / STDERR),
        }
        command = f'exec <"$MHSM_STDOUT"; {self._plan.check}'
        seconds = self._plan.timeout_seconds or limits.CHAOS_PROGRAM_SECONDS
        exit_code, output = self._process.run(command, seconds, kill_leftovers=True, variables=variables)
        if exit_code == 0:
            return None
        return Run((), exit_code, output, seconds)

    def _run_program(self, fault: FaultFields | None = None, *, lasts: bool = False) -> Run:
        """A fault that ``lasts`` ends at the time limit. The program then gets the same time again."""
        pool = self._pool
        self._reset()
        if fault:
            pool.add_fault(**fault)
        starts = self._nodes.retry_while_unavailable(partial(log_sizes, pool))
        timeout_seconds = self._timeout_seconds
        end_of_fault = threading.Timer(timeout_seconds, self._end_fault)
        if lasts:
            end_of_fault.start()
            timeout_seconds *= 2
        began = time.monotonic()
        try:
            exit_code, output = self._process.run(
                self._plan.chaos.program, timeout_seconds, kill_leftovers=True, output_directory=self._output
            )
        finally:
            end_of_fault.cancel()
        seconds = time.monotonic() - began
        if lasts:
            end_of_fault.join()  # it must not end the next run's fault
        self._result.run_seconds.append(seconds)
        if not self._await_writes():
            raise UnsuitableProgram("the program has exited, but one of its processes keeps writing", output)
        read = partial(self._read_requests, starts, may_truncate=exit_code != 0)
        sent = self._nodes.retry_while_unavailable(read)
        faulted = sum(request.faulted for request in sent)
        if fault and not faulted and any(each.injected for each in pool.list_faults()):
            sent = self._await_faulted_request(read)
        outage_ended = lasts and (
            seconds > self._timeout_seconds or faulted >= limits.SWEEP_OUTAGE_ATTEMPTS_MAX
        )
        return Run(sent, exit_code, output, seconds, self._read_stdout(), outage_ended)

    def _end_fault(self) -> None:
        with suppress(MHSMError):  # the case then ends at its time limit
            self._pool.clear_faults()

    def _await_faulted_request(self, read: Callable[[], tuple[Request, ...]]) -> tuple[Request, ...]:
        """A delayed request gets its record only when the partition notices that its caller has gone."""
        for _ in attempts(_RECORD_SECONDS):
            sent = self._nodes.retry_while_unavailable(read)
            if any(request.faulted for request in sent):
                break
        return sent

    def _read_stdout(self) -> str:
        content = (self._output / STDOUT).read_bytes()
        doubt = (
            f"only the first {limits.SWEEP_OUTPUT_BYTES_MAX >> 20} MiB of the program's output were compared"
        )
        if len(content) == limits.SWEEP_OUTPUT_BYTES_MAX and doubt not in self._result.doubts:
            self._result.doubts.append(doubt)
        return content.decode(errors="replace")

    def _await_writes(self) -> bool:
        """The program may have left a request in flight, which must not change the state of the next run."""
        with suppress(OSError, HTTPException):  # a partition is down
            if await_writes([self._pool.connection]):
                return True
        self._nodes.wait_until_healthy()
        return await_writes([self._nodes.connection])

    def _reset(self) -> None:
        # Otherwise a program with fixed request IDs would get stored responses instead of new writes.
        calls = 0
        while self._pool.call(testing_calls.reset(forget_request_ids=True)):
            calls += 1
            testing_calls.check_reset_progress(calls)
        region_pair.settle(self._pool.connection)
        follow_reset(self._pool.connection)

    def _read_requests(self, starts: list[int], *, may_truncate: bool) -> tuple[Request, ...]:
        """A failed run is not compared, so an endless retry loop need not end the sweep."""
        records: list[AuditRecord] = []
        for record in filter(requests.is_from_program, records_since(self._pool, starts)):
            if len(records) < limits.SWEEP_REQUESTS_MAX:
                records.append(record)
            elif not may_truncate:
                raise UnsuitableProgram(
                    f"a run sent more than {limits.SWEEP_REQUESTS_MAX:,} requests; sweep only a part"
                )
            elif "injectedFault" in record.properties:
                records.append(record)
        return requests.in_order(records)


def _seeded(seed_file: Path | None) -> frozenset[tuple[str, str]]:
    if not seed_file:
        return frozenset()
    with warnings.catch_warnings(action="ignore", category=seed.SeedWarning):  # mhsm up has printed them
        loaded = seed.load(seed_file)
    vaults = {(vault.name.lower(), "") for vault in loaded.vaults}
    objects = {(each.entry.vault.lower(), each.entry.name.lower()) for each in loaded.objects}
    return frozenset(vaults | objects)


def _find_case(name: str, rows: list[Row]) -> tuple[str, str]:
    """Return the row's label and the fault of the case that ``--accept`` names."""
    fault, _, label = name.partition(" at ")
    return _find(label, rows).label, fault


def _find(label: str, rows: list[Row]) -> Row:
    for row in rows:
        if row.label.lower() == label.lower().removesuffix(" #1"):
            if row.skip is Skip.UNSUPPORTED:
                return row
            return replace(row, skip=None)
    similar = difflib.get_close_matches(label, [row.label for row in rows], cutoff=0)
    known = ", ".join(map(repr, similar)) or "none"
    raise PlanRefused(f"the program did not send the request {label!r}; its closest requests are: {known}")
