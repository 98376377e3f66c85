"""A chaos test counts a program's requests, and proves nothing without them or with an unfinished check."""

from __future__ import annotations

import time
from contextlib import suppress

import pytest

from hsm_pool.cli.tools.chaos_command import _summary_lines
from hsm_pool.client.pool import Pool
from hsm_pool.common import timestamps
from hsm_pool.errors import DisallowedByPolicy, InternalError, KeyNotFound
from hsm_pool.tools.chaos import Plan, Verdict, invariants, run
from hsm_pool.tools.chaos.arrivals import count_arrivals
from hsm_pool.tools.chaos.checkers.committed import Committed
from hsm_pool.tools.chaos.report import page
from hsm_pool.tools.chaos.result import FaultRecord
from hsm_pool.tools.chaos.run import _Run
from hsm_pool.tools.chaos.workloads.program import Program

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_hedging")]
PLAN = Plan(("program",), (), program="true", seed=1, isolate=False)


def get_key(target, name="absent", partition=0):
    with target.client(partition=partition) as client, suppress(KeyNotFound):
        client.get_key(f"keys/{name}")


@pytest.fixture
def run_once(target, monkeypatch):
    """Run a chaos test in which the program runs once, and a function sends its requests."""
    monkeypatch.setattr("hsm_pool.tools.harness.operator_command.mhsm", lambda *_: {})
    step = Program.step

    def start(send):
        def only_step(program, *arguments):
            step(program, *arguments)
            send(target)
            program.context.stop.set()

        monkeypatch.setattr(Program, "step", only_step)
        return run(PLAN, target.directory)

    return start


def test_a_program_that_never_calls_the_pool_proves_nothing(run_once):
    result = run_once(lambda _: None)
    assert result.details["program"]["checker_writes"]
    assert result.verdict is Verdict.UNKNOWN
    assert result.reasons[0].startswith("no request of the program arrived")


def test_the_requests_are_in_the_text_the_json_and_the_page(run_once):
    result = run_once(get_key)
    document = result.as_document()
    assert result.verdict is Verdict.VALID
    assert document["program_requests"] == {"arrived": 1, "during_faults": 0, "gaps": []}
    assert "the program's requests: 1 arrived, 0 during a fault" in _summary_lines(document, result)
    assert "<dt>Requests during a fault</dt><dd>0 of 1</dd>" in page(result)
    result.faults = [
        FaultRecord("kill-node", "node agent 0", 1),
        FaultRecord("cut-link", "", 2, had_victims=False),
    ]
    assert {"the program's requests during a fault", "recovery from cut-link"} <= set(result.not_checked)


def test_a_run_whose_check_for_lost_writes_gave_up_proves_nothing(run_once, monkeypatch):
    monkeypatch.setattr(Committed, "add", lambda log, _: setattr(log, "has_gap", True))
    result = run_once(get_key)
    assert result.verdict is Verdict.UNKNOWN
    assert result.reasons == ["the check for lost writes did not finish: no audit log is complete"]


def test_the_final_key_check_does_not_end_silently(target, monkeypatch):
    def fail(*_, **__):
        raise error

    monkeypatch.setattr(Pool, "create_key", fail)
    monkeypatch.setattr(Pool, "import_key", fail)
    chaos = _Run(PLAN, target, print)
    checks = invariants.Invariants(target, chaos._findings)
    error = DisallowedByPolicy("text")
    chaos._write_keys(checks)
    assert checks.not_checked == ["key attributes and signatures"]
    error = InternalError("text")
    with pytest.raises(InternalError):
        chaos._write_keys(checks)


def test_each_request_counts_once_and_only_observed_faults_have_requests(target):
    since = timestamps.now()
    with target.client() as client, target.client("administrator") as administrator:
        client.create_key("in-every-log", key_type="EC", curve="P-256")
        list(administrator.list_role_assignments(""))
    get_key(target, "absent", 1)
    get_key(target, "Chaos-of-a-workload", 2)

    def count(*faults, **options):
        records = [FaultRecord("kill-partition", *fault) for fault in faults]
        arrivals = count_arrivals(target, since, records, time.time() - 1000, **options)
        return arrivals.total, arrivals.during_faults

    before = ("partition 0", 1, 2, 3)
    after = ("partition 0", 3000, 3001, 3002)
    assert count(before, after) == (4, 0)
    assert count(before, ("partition 0", 4, 5, 2000), after) == (4, 4)
    assert count(("", 4, 5, 2000, False)) == (4, 0)
    assert count(beside_workloads=True) == (2, 0)
