"""Keeps a user's service running through the events, and probes it during and after each."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Final

from hsm_pool import limits
from hsm_pool.client import tokens
from hsm_pool.client.pool import Pool
from hsm_pool.errors import MHSMError
from hsm_pool.partition.services.testing import fault_targets
from hsm_pool.tools.chaos.faults.fault import ActiveFault
from hsm_pool.tools.chaos.gate import Gate
from hsm_pool.tools.chaos.observations import Findings, Observations
from hsm_pool.tools.chaos.program_process import ProgramProcess
from hsm_pool.tools.chaos.result import FaultRecord
from hsm_pool.tools.chaos.timeline import Timeline
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.chaos.watch import Watch
from hsm_pool.tools.harness.local_pool import RecoveryTimeout
from hsm_pool.tools.sweep.events import (
    EVENTS,
    EXPIRE_TOKENS,
    SHORT_TOKEN_SECONDS,
    Event,
    Requirement,
    Subject,
)
from hsm_pool.tools.sweep.outcomes import Judgment, Outcome, describe_exit
from hsm_pool.tools.sweep.plan import SweepPlan
from hsm_pool.tools.sweep.probing import PASSES_IN_A_ROW, Phase
from hsm_pool.tools.sweep.program_runs import UnsuitableProgram, log_sizes, records_since
from hsm_pool.tools.sweep.requests import Run
from hsm_pool.tools.sweep.run import Say, temporary_pool
from hsm_pool.tools.sweep.service_result import EventCase, ServiceResult
from hsm_pool.tools.sweep.table import FAILURES, accept, cell_of

_RECOVERY_TIMEOUTS: Final = 2
_START_TIMEOUTS: Final = 4
"""The time limits of a recovery and of a start, as multiples of the probe's."""
_PAUSE_SECONDS: Final = 0.25
_PROGRESS_SECONDS: Final = 10.0
_PROBE_LINES: Final = 5


class _Failed(Exception):
    def __init__(self, outcome: Outcome, reason: str) -> None:
        super().__init__(reason)
        self.judgment = Judgment(outcome, reason)


def run(plan: SweepPlan, say: Say) -> ServiceResult:
    """Start a temporary pool, and test the service on it. ``say`` receives the progress.

    Raises:
        ChildProcessError: ``mhsm run`` failed, and has printed the cause.
        RuntimeError: The pool did not start.
        UnsuitableProgram: The service did not start, or the probe does not need it.
    """
    with temporary_pool(plan, say) as directory:
        return run_on(directory, plan, say)


def run_on(directory: Path, plan: SweepPlan, say: Say) -> ServiceResult:
    """Test the service on a running testing pool, which the events may patch and whose keys they rotate."""
    pool = PoolUnderTest(directory)
    with closing(ProgramProcess(pool.connection, plan.chaos.run_options())) as process:
        return _ServiceTest(plan, pool, process, say).run()


class _ServiceTest:
    def __init__(self, plan: SweepPlan, pool: PoolUnderTest, process: ProgramProcess, say: Say) -> None:
        self._plan = plan
        self._pool = pool
        self._process = process
        self._say = say
        self._timeout_seconds = plan.timeout_seconds or limits.PROBE_SECONDS_DEFAULT
        self._subject = Subject(pool, self._timeout_seconds)
        self._result = ServiceResult(plan)
        self._last_probe = Run(())
        self._observations = Observations()
        self._faults: list[FaultRecord] = []
        self._read_until: list[int] = []
        """The position in each partition's audit log up to which the requests have been counted."""

    def run(self) -> ServiceResult:
        result = self._result
        if self._probe().exit_code == 0:
            raise UnsuitableProgram(
                "the probe passes before the service has started; it must use the service, "
                "and no other instance may be running"
            )
        with self._pool.client("administrator") as client:
            self._read_until = log_sizes(client)
        if EXPIRE_TOKENS in self._plan.faults:
            tokens.set_token_lifetime(self._pool.connection, SHORT_TOKEN_SECONDS)
        self._start_service()
        self._observations = Observations()  # the probes that awaited the start have not failed
        findings = Findings(threading.Event())
        watch = Watch(self._pool, self._observations, findings, Gate())
        result.timeline = Timeline(self._observations, self._faults, watch.samples)
        try:
            with watch:
                self._run_events()
        except KeyboardInterrupt:
            result.was_interrupted = True
            result.doubts.append("the test was interrupted")
        except UnsuitableProgram as error:
            result.doubts.append(f"after the last failure, {error}")
        except (RecoveryTimeout, RuntimeError, MHSMError, tokens.NoIssuer) as error:
            result.doubts.append(f"an event failed or could not be reverted: {error}")
        result.doubts += findings.texts + watch.errors
        for name in self._plan.faults[len(result.cases) :]:
            result.cases.append(EventCase(name, Judgment(Outcome.SKIPPED, "the test ended early")))
        return result

    def _run_events(self) -> None:
        has_failed = False
        for number, name in enumerate(self._plan.faults, start=1):
            if has_failed:
                self._start_service()
            self._say(f"event {number} of {len(self._plan.faults)}: {name}: {EVENTS[name].description}")
            case = self._run_event(EVENTS[name])
            has_failed = case.judgment.outcome in FAILURES
            if name in self._plan.accepted:
                case = replace(case, judgment=accept(case.judgment))
            self._result.cases.append(case)
            self._say(f"{name}: {cell_of(case.judgment)}")

    def _start_service(self) -> None:
        """Start or restart the service, and wait until the probe passes."""
        began = time.monotonic()
        self._process.start_service(self._plan.service)
        try:
            self._probe_until_steady(Phase(began), "after the start", _START_TIMEOUTS)
        except _Failed as failure:
            raise UnsuitableProgram(f"the service did not start: {failure}", self._output()) from None
        self._say(f"the service passes the probe after {time.monotonic() - began:.1f} s")
        self._count_requests(0, 0)

    def _run_event(self, event: Event) -> EventCase:
        self._process.mark_event_start()
        injected_at = self._observations.now()
        active = event.inject(self._subject)
        if not active.was_injected:
            return EventCase(event.name, Judgment(Outcome.SKIPPED, active.victims))
        record = FaultRecord(event.name, active.victims, injected_at)
        self._faults.append(record)
        during = Phase(time.monotonic())
        began = time.time()
        failure = None
        try:
            self._probe_during(event, active, during)
        except _Failed as error:
            failure = error.judgment
        output = self._output()
        ended = time.time()
        was_observed = active.was_observed()
        if active.revert:
            active.revert()
        self._pool.wait_until_healthy()
        record.recovered = self._observations.now()
        after = Phase(time.monotonic())
        if not failure:
            try:
                self._probe_after(event, after)
            except _Failed as error:
                failure = error.judgment
                output = self._output()
        probes = during.probes + after.probes
        failed = during.failures + after.failures
        if event.requirement is Requirement.FAIL_OVER:
            requests = self._count_requests(began, ended)
            recovery_seconds = max(during.recovery_seconds, after.recovery_seconds)
        else:
            requests = self._count_requests(ended, time.time())
            recovery_seconds = after.recovery_seconds
        if failure:
            return EventCase(event.name, failure, probes, failed, output=output)
        judgment = Judgment(Outcome.COPED)
        if not (was_observed and requests):
            reason = "the probe passed, but the service sent no request that the event affected"
            judgment = Judgment(Outcome.NOT_REACHED, reason)
        return EventCase(event.name, judgment, probes, failed, round(recovery_seconds, 2))

    def _probe_during(self, event: Event, active: ActiveFault, phase: Phase) -> None:
        def is_over() -> bool:
            if active.is_running:
                return not active.is_running()
            return time.monotonic() - phase.began >= event.seconds

        if event.requirement is Requirement.FAIL_OVER:
            self._probe_without_failure(phase, is_over)
        while not is_over():
            self._record_probe(phase)
            if event.requirement is Requirement.RETURN and self._last_probe.exit_code is None:
                raise _Failed(Outcome.HUNG, describe_exit(self._last_probe, "during the event, the probe"))

    def _probe_after(self, event: Event, phase: Phase) -> None:
        if event.requirement is Requirement.FAIL_OVER:
            self._probe_without_failure(phase)
        else:
            self._probe_until_steady(phase, "after the event", _RECOVERY_TIMEOUTS)

    def _probe_without_failure(self, phase: Phase, is_over: Callable[[], bool] = lambda: True) -> None:
        while not (phase.is_steady and is_over()):
            self._record_probe(phase)
            if phase.failures:
                subject = "although at least two partitions served, the probe"
                raise _Failed(Outcome.FAILED, describe_exit(self._last_probe, subject))

    def _probe_until_steady(self, phase: Phase, when: str, timeouts: int) -> None:
        seconds_max = timeouts * self._timeout_seconds
        while not phase.is_steady:
            self._record_probe(phase)
            if phase.failing_seconds(time.monotonic()) > seconds_max:
                raise _Failed(
                    Outcome.FAILED,
                    f"{when}, the probe did not pass {PASSES_IN_A_ROW} times in a row "
                    f"within {seconds_max} s; {describe_exit(self._last_probe, 'the last one')}",
                )

    def _record_probe(self, phase: Phase) -> None:
        paused_at = time.monotonic()
        if phase.probes:
            time.sleep(_PAUSE_SECONDS)
        began = time.monotonic()
        passed = self._probe().exit_code == 0
        ended = time.monotonic()
        phase.record(began, ended, passed=passed)
        if passed:
            self._observations.record_success("program", began)
        else:
            self._observations.record_failure("program", "probe")
        exit_code, _ = self._process.service_state()
        if exit_code is not None:
            advice = "; it must stay in the foreground" if exit_code == 0 else ""
            raise _Failed(Outcome.FAILED, describe_exit(Run((), exit_code), "the service") + advice)
        if (ended - phase.began) // _PROGRESS_SECONDS > (paused_at - phase.began) // _PROGRESS_SECONDS:
            self._say(
                f"  {phase.failures} of {phase.probes} probes have failed in {ended - phase.began:.0f} s"
            )

    def _probe(self) -> Run:
        seconds = self._timeout_seconds
        exit_code, output = self._process.run(self._plan.chaos.program, seconds, kill_leftovers=True)
        self._last_probe = Run((), exit_code, output, seconds)
        return self._last_probe

    def _output(self) -> str:
        _, output = self._process.service_state()
        probe = [f"probe: {line}" for line in self._last_probe.output.splitlines()[-_PROBE_LINES:]]
        return "\n".join([*output.splitlines(), *probe])

    def _count_requests(self, began: float, ended: float) -> int:
        """Note what the service has used since the last call. Return its requests between two Unix times."""
        with self._pool.client("administrator") as client:
            return self._pool.retry_while_unavailable(partial(self._read_requests, client, began, ended))

    def _read_requests(self, client: Pool, began: float, ended: float) -> int:
        sizes = log_sizes(client)
        total = 0
        between = 0
        for record in records_since(client, self._read_until):
            if record.operation not in fault_targets.OBJECT_OPERATIONS or not record.principal:
                continue
            total += 1
            between += began <= datetime.fromisoformat(record.time).timestamp() <= ended
            self._subject.uses_tokens |= record.has_token
            if record.succeeded and record.object_id and not record.vault:
                self._subject.keys.add(f"keys/{record.object_id}")
            elif record.succeeded and record.object_id.startswith(f"{record.vault}/keys/"):
                self._subject.keys.add(f"vaults/{record.object_id}")
        self._read_until = sizes
        self._result.requests += total
        return between
