"""Which second faults a thorough sweep injects, and how it judges a late response and two faults."""

from __future__ import annotations

import itertools
from dataclasses import replace

import pytest

from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.model import Fault
from hsm_pool.tools.chaos import Plan
from hsm_pool.tools.chaos.plan import PlanRefused
from hsm_pool.tools.sweep import second_faults
from hsm_pool.tools.sweep.cases import CleanRuns, Skip, rows_of
from hsm_pool.tools.sweep.judging import judge
from hsm_pool.tools.sweep.outcomes import Outcome
from hsm_pool.tools.sweep.plan import DEFAULT_FAULTS, FAULTS, SweepPlan, fault_names
from hsm_pool.tools.sweep.requests import Delay, Request, Run, in_order
from hsm_pool.tools.sweep.second_faults import FirstFault, caused_rows

MARKS = {
    "!": {"committed": False},
    "?": {},
    "~": {"delay": Delay.RESPONSE, "was_cancelled": True},
    "=": {"delay": Delay.RESPONSE},
}
"""Rejected, lost response, late response that the caller gave up on, and late response that it waited for."""


def run_of(text, exit_code=0):
    """Parse requests such as "Set:a". A mark and a number, as in "Set:a?1", add a fault with that ID."""
    requests = []
    for position, word in enumerate(text.split()):
        operation, name = word.split(":")
        request = Request(f"Secret{operation}", "kv", name[0], committed=operation != "Get", began=position)
        if name[1:]:
            request = replace(request, faulted=True, fault_id=int(name[2]), **MARKS[name[1]])
        requests.append(request)
    return Run(tuple(requests), exit_code)


def first_fault(clean_text, text, fault="503", exit_code=0):
    clean = CleanRuns(run_of(clean_text), run_of(clean_text))
    run = run_of(text, exit_code)
    return clean, FirstFault(rows_of(clean, 10)[run.requests.index(run.faulted)], fault, run)


def test_the_default_omits_only_the_delays_and_all_means_all():
    assert fault_names(()) == DEFAULT_FAULTS
    assert fault_names(("all",)) == (*DEFAULT_FAULTS, "slow", "late-response") == tuple(FAULTS)
    assert fault_names((), thorough=True) == fault_names(("all",), thorough=True) == tuple(FAULTS)
    assert fault_names(("503",), thorough=True) == ("503",)


@pytest.mark.parametrize(
    ("run", "exit_code", "outcome", "message"),
    [
        ("Set:a~1", 1, Outcome.COPED, ""),
        ("Set:a~1 Get:a", 0, Outcome.COPED, ""),
        ("Set:a~1", 0, Outcome.FAILED, "never got its response"),
        ("Set:a~1 Set:a", 0, Outcome.COPED, "a write happened twice"),
        ("Set:a=1", 0, Outcome.COPED, "no useful deadline"),
        ("Set:a~1 Get:a Delete:a", 1, Outcome.COPED, ""),
        ("Set:a~1 Set:a", 1, Outcome.FAILED, "exited with 1"),
        ("Set:a~1", -11, Outcome.FAILED, "signal 11"),
    ],
)
def test_a_caller_may_give_up_on_a_late_response_but_must_say_so(run, exit_code, outcome, message):
    clean, first = first_fault("Set:a", run, exit_code=exit_code)
    judgment = judge(clean, first.row, first.run)
    assert judgment.outcome is outcome
    said = judgment.reason + judgment.warning
    assert message in said
    assert bool(said) == bool(message)


@pytest.mark.parametrize("is_write", [False, True])
@pytest.mark.parametrize("gave_up", [False, True])
@pytest.mark.parametrize("run_seconds", [3, 100])
def test_a_late_response_arrived_only_if_the_caller_stayed_for_it(is_write, gave_up, run_seconds):
    operation = Operation("KeyCreate", "spiffe://pool/client/application", time_ms=0)
    operation.fault = Fault(fault_id=7, response_latency_ms=35_000)
    lines = [operation.record(sequence=5, transaction_records=1)] if is_write else []
    if gave_up:
        operation.refused("CANCELLED", "COMMIT_UNKNOWN" if is_write else "REQUEST_LOST")
    if gave_up or not is_write:
        lines.append(operation.record())
    for ordered in itertools.permutations(lines):
        (request,) = in_order(map(AuditRecord.parse, ordered), {7: Delay.RESPONSE}, run_seconds)
        assert request.committed == is_write
        assert request.has_response == (run_seconds > 35 and not gave_up)


@pytest.mark.parametrize(
    ("clean", "run", "exit_code", "caused"),
    [
        ("Get:a Set:b", "Get:a!1 Get:a Set:b", 0, {"SecretGet kv/a": 0}),
        ("Get:a Get:a Get:a", "Get:a Get:a!1 Get:a Get:a", 0, {"SecretGet kv/a": 1}),
        ("Get:a Set:a Get:b", "Get:a Set:a?1 Get:a Get:b", 0, {"SecretGet kv/a": 1}),
        ("Set:a Get:a Delete:a", "Set:a Get:a!1 Get:a!1 Delete:a", 1, {"SecretDelete kv/a": 0}),
        ("Set:a Get:b", "Set:a?1 Get:b", 0, {}),
    ],
)
def test_the_retry_the_check_and_the_clean_up_are_selected_by_their_position(clean, run, exit_code, caused):
    rows = caused_rows(*first_fault(clean, run, exit_code=exit_code))
    assert {str(row.pattern): row.selectors[0]["skip"] for row in rows} == caused


def test_a_fault_that_causes_many_requests_is_limited():
    clean_ups = " ".join(f"{operation}:{name}" for name in "abcd" for operation in ("Delete", "Purge"))
    rows = caused_rows(*first_fault("Get:a Get:b Get:c Get:d", f"Get:a!1 {clean_ups}", exit_code=1))
    assert [row.skip for row in rows] == [None] * 5 + [Skip.CAUSED_LIMIT]


def test_a_retry_is_tested_once_for_each_error_that_its_caller_can_tell_apart():
    faults = [name for name in FAULTS if not FAULTS[name].is_lasting]
    for order in itertools.islice(itertools.permutations(faults), 0, None, 37):
        cases = [first_fault("Get:a", "Get:a!1 Get:a", fault) for fault in order]
        clean, first = cases[0]
        coped = [each for _, each in cases]
        planned = [(each.first.fault, each.fault) for each in second_faults.plan(clean, coped, [])]
        assert planned == [(fault, "late-response") for fault in ("lost-response", "late-response", "429")]
        assert list(second_faults.plan(clean, coped, [first.row])) == []


CLEAN_UP = ("Set:a Get:a", "Set:a Get:a!1 Delete:a Purge:a", 1)
RESTART = ("Set:a", "Set:a?1 Delete:a Set:a", 0)
CHECK = ("Set:a Set:b", "Set:a?1 Get:a Set:b", 0)
RETRY = ("Get:a Set:b", "Get:a!1 Get:a Set:b", 0)


@pytest.mark.parametrize(
    ("history", "run", "exit_code", "message"),
    [
        (CLEAN_UP, "Set:a Get:a!1 Delete:a!2 Delete:a Purge:a", 1, ""),
        (CLEAN_UP, "Set:a Get:a!1 Delete:a~2", 1, ""),
        (CLEAN_UP, "Set:a Get:a!1 Delete:a!2", 1, "alone: SecretDelete kv/a, SecretPurge kv/a"),
        (CLEAN_UP, "Set:a Get:a!1 Delete:a!2 Delete:a", 1, "alone: SecretPurge kv/a"),
        (CLEAN_UP, "Set:a Get:a!1 Delete:a Purge:a", 1, "the fault did not reach this request"),
        (RESTART, "Set:a?1 Delete:a!2", 1, "alone: SecretDelete kv/a"),
        (CHECK, "Set:a?1 Get:a!2", 1, ""),
        (CHECK, "Set:a?1 Get:a!2 Get:a Set:b", 0, ""),
        (CHECK, "Set:a?1 Get:a!2 Set:a Set:b", 0, "wrote an object that it could not read"),
        (CHECK, "Set:a?1 Get:a!2 Set:b", 0, "never got its response: SecretGet kv/a"),
        (RETRY, "Get:a!1 Get:a~2", 1, ""),
        (RETRY, "Get:a!1 Get:a~2 Get:a", 1, "exited with 1"),
        (RETRY, "Get:a!1 Get:a=2 Set:b", 0, "no useful deadline"),
    ],
)
def test_two_faults_are_judged_against_the_run_with_the_first(history, run, exit_code, message):
    clean_text, first_text, first_exit_code = history
    clean, first = first_fault(clean_text, first_text, exit_code=first_exit_code)
    judgment = judge(clean, caused_rows(clean, first)[0], run_of(run, exit_code), first=first.run)
    said = judgment.reason + judgment.warning
    assert message in said
    assert bool(said) == bool(message)


def test_a_case_with_two_faults_must_name_a_known_first_fault():
    with pytest.raises(PlanRefused, match="must name a case"):
        SweepPlan(Plan(("program",), (), program="true"), request="KeyDelete a after 404 at KeySign a")
