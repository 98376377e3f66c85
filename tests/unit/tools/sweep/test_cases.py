"""Which requests a sweep tests, and how it judges a run."""

from __future__ import annotations

from dataclasses import replace

import pytest

from hsm_pool.cli.tools.sweep_summary import summary_lines
from hsm_pool.tools.chaos import Plan, Verdict
from hsm_pool.tools.sweep import report
from hsm_pool.tools.sweep.cases import CleanRuns, Skip, rows_of
from hsm_pool.tools.sweep.outcomes import Judgment, Outcome, judge
from hsm_pool.tools.sweep.plan import SweepPlan
from hsm_pool.tools.sweep.requests import Request, Run
from hsm_pool.tools.sweep.result import Case, SweepResult


def run_of(text, exit_code=0):
    """Parse requests such as "Set:a". The suffix ! means rejected, and ? a lost response."""
    requests = []
    for word in text.split():
        operation, name = word.rstrip("!?").split(":")
        committed = operation != "Get" and not word.endswith("!")
        faulted = word.endswith(("!", "?"))
        requests.append(Request(f"Secret{operation}", "kv", name, committed=committed, faulted=faulted))
    return Run(tuple(requests), exit_code)


def clean_of(text, seeded=()):
    """A bar separates two runs that differ."""
    first, _, second = text.partition("|")
    return CleanRuns(run_of(first), run_of(second or first), frozenset(("kv", name) for name in seeded))


def judged(clean_text, text, exit_code=0, seeded=(), **options):
    clean = clean_of(clean_text, seeded)
    run = run_of(text, exit_code)
    position = run.requests.index(run.faulted) if run.faulted else 0
    return judge(clean, rows_of(clean, 10)[position], run, **options)


@pytest.mark.parametrize(
    ("clean", "run", "reason"),
    [
        ("Set:a Set:b", "Set:a! Set:b", "missing: SecretSet kv/a"),
        ("Set:a Set:a", "Set:a! Set:a", "missing: SecretSet kv/a"),
        ("Get:a Set:b", "Get:a!", "missing: SecretSet kv/b"),
        ("Get:a Set:b", "Get:a! Set:fallback", "missing: SecretSet kv/b"),
        ("Set:p Set:q | Set:r Set:s", "Set:t? Set:t", "missing: SecretSet kv/*"),
        ("Get:a Set:b | Get:a Set:b Set:b", "Get:a!", "missing: SecretSet kv/b"),
        ("Get:a", "Get:a! Set:a", "could not read: SecretSet kv/a"),
        ("Set:a Get:a", "Set:a Get:a! Set:a", "could not read: SecretSet kv/a"),
        ("Get:a Get:b", "Get:a! Get:b Delete:b", "without faults: SecretDelete kv/b"),
    ],
)
def test_wrong_writes_fail_a_run_that_exits_with_0(clean, run, reason):
    judgment = judged(clean, run)
    assert judgment.outcome is Outcome.FAILED
    assert judgment.reason.endswith(reason)


@pytest.mark.parametrize(
    ("clean", "run", "warns"),
    [
        ("Set:a Set:b", "Set:a! Set:b Set:a", False),
        ("Set:a", "Set:a?", True),
        ("Set:a", "Set:a? Get:a", False),
        ("Set:a", "Set:a? Get:b", True),
        ("Get:a Get:b", "Get:a! Get:b", True),
        ("Set:a", "Set:a? Set:a", True),
        ("Set:p Update:p | Set:q Update:q", "Set:r! Set:s Update:s", False),
        ("Set:p Update:p | Set:q Update:q", "Set:r? Set:s Update:s", True),
        ("Set:at-0915", "Set:at-0916! Set:at-0916", False),
        ("Set:a Get:a", "Set:a Get:a! Set:a Get:a", True),
        ("Set:a Get:a", "Set:a Get:a! Delete:a Purge:a Set:a Get:a", True),
        ("Set:a Set:a Set:a | Set:a Set:a", "Set:a! Set:a", False),
        ("Get:a Get:a Get:a | Get:a Get:a", "Get:a!", True),
        ("Update:a", "Update:a? Update:a", False),
    ],
)
def test_retries_and_varying_names_do_not_fail_a_run(clean, run, warns):
    judgment = judged(clean, run)
    assert judgment.outcome is Outcome.COPED
    assert bool(judgment.warning) == warns


@pytest.mark.parametrize(
    ("run", "exit_code", "outcome"),
    [
        ("Get:a!", 1, Outcome.FAILED),
        ("Get:a!", -9, Outcome.FAILED),
        ("Get:a!", None, Outcome.HUNG),
        ("Get:a", 0, Outcome.NOT_REACHED),
        ("", 1, Outcome.NOT_REACHED),
        ("Get:b!", 0, Outcome.NOT_REACHED),
    ],
)
def test_only_a_fault_that_reached_its_request_is_judged(run, exit_code, outcome):
    assert judged("Get:a Get:b", run, exit_code).outcome is outcome


def test_a_program_may_give_up_in_an_outage_but_must_say_so_and_overwrite_nothing():
    def outcome(run, exit_code):
        return judged("Get:a Set:b", run, exit_code, may_give_up=True).outcome

    assert outcome("Get:a! Get:a!", 1) is Outcome.COPED
    assert outcome("Get:a! Get:a!", 0) is Outcome.FAILED
    assert outcome("Get:a! Set:a", 1) is Outcome.FAILED


@pytest.mark.parametrize(
    ("exit_code", "outcome"),
    [(-11, "failed"), (139, "failed"), (134, "failed"), (128, "coped"), (255, "coped")],
)
def test_a_fatal_signal_fails_even_in_an_outage(exit_code, outcome):
    assert judged("Get:a", "Get:a!", exit_code, may_give_up=True).outcome == outcome


@pytest.mark.parametrize(
    ("clean", "run", "exit_code", "write"),
    [
        ("Set:a", "Set:a! Delete:a", 1, "SecretDelete kv/a"),
        ("Get:b Set:key1", "Get:b! Set:key2", 0, "SecretSet kv/key2"),
        ("Set:a", "Set:a? Set:a Update:a", 0, "SecretUpdate kv/a"),
    ],
)
def test_only_the_cleanup_of_a_runs_own_objects_is_excused(clean, run, exit_code, write):
    assert judged(clean, run, exit_code, may_give_up=True).outcome is Outcome.COPED
    judgment = judged(clean, run, exit_code, seeded=("a", "key1", "key2"), may_give_up=True)
    assert judgment.reason.endswith(f"existed before the run: {write}")


def test_a_rollback_is_not_a_duplicate_and_a_retry_with_another_name_is_named():
    assert judged("Set:a Update:b", "Set:a Update:b! Set:a", 1, may_give_up=True).warning == ""
    assert judged("Set:p | Set:q", "Set:r? Set:s").warning.endswith("whose retry used another name")
    assert judged("Set:a", "Set:a? Set:a").warning.endswith("twice: SecretSet kv/a")


@pytest.mark.parametrize("clean_up", ["Delete:a", "Delete:a Purge:a", "Update:a"])
def test_a_program_may_clean_up_only_the_unreadable_object_that_it_created(clean_up):
    def outcome(before, seeded=()):
        return judged(f"{before} Get:a", f"{before} Get:a! {clean_up}", 1, seeded, may_give_up=True).outcome

    assert outcome("Set:a") is Outcome.COPED
    assert outcome("Set:a", seeded=("a",)) is Outcome.FAILED
    assert outcome("Set:b") is Outcome.FAILED
    assert "never got its response" in judged("Set:a Get:a", f"Set:a Get:a! {clean_up}").warning
    assert judged("Set:a Get:a", f"Set:a Get:a! Get:a {clean_up}").outcome is Outcome.FAILED


@pytest.mark.parametrize(
    ("operations", "outcome"),
    [("CreateRoleAssignment DeleteRoleAssignment", "coped"), ("DeleteRoleAssignment", "failed")],
)
def test_a_failed_run_may_delete_only_a_role_assignment_that_it_created(operations, outcome):
    clean = clean_of("Get:a")
    writes = [Request(operation, committed=True) for operation in operations.split()]
    run = Run((*run_of("Get:a!").requests, *writes), 1)
    assert judge(clean, rows_of(clean, 10)[0], run, may_give_up=True).outcome == outcome


@pytest.mark.parametrize(
    ("first", "second", "actual", "difference"),
    [
        ("db\nid 1", "id 2\ndb", "localhost\nid 1", ("- db", "+ localhost")),
        ("a\nb", "a\nb", "a", ("- b",)),
        ("1\n1", "1\n1", "1\n0", ("- 1", "+ 0")),
        ("a\nb", "a\nb", "retrying\nb\r\na", ()),
        ("09:15:01 ok in 0.5s", "09:15:01 ok in 0.5s", "09:15:07 ok in 12.25s", ()),
        ("09:15:01 db", "09:15:02 db", "09:15:07 none", ("- 09:15:01 db", "+ 09:15:07 none")),
    ],
)
def test_missing_output_is_shown_in_a_warning(first, second, actual, difference):
    clean = CleanRuns(*(replace(run_of("Get:a"), stdout=text) for text in (first, second)))
    judgment = judge(clean, rows_of(clean, 10)[0], replace(run_of("Get:a! Get:a"), stdout=actual))
    assert judgment.difference == difference
    assert bool(judgment.warning) == bool(difference)


@pytest.mark.parametrize(
    ("threads", "starts", "warns"),
    [
        (1, [0, 0.02, 0.04, 0.06, 0.08], True),
        (1, [0, 0.02, 0.04, 0.06], False),
        (1, [0, 0.02, 0.04, 0.14, 0.34, 0.74], False),
        (20, [0, 0.02, 0.2, 0.6, 1.4], False),
        (1, [0, 0.01, 0.02, 0.14, 0.15, 0.16, 0.4, 0.41, 0.42], False),
        (1, [0, 0.01, 0.02, 0.03, 0.04, 0.05, 0.4, 0.41, 0.42], True),
    ],
)
def test_retries_without_a_pause_get_a_warning(threads, starts, warns):
    clean = clean_of("Get:a " * threads)
    (faulted,) = run_of("Get:a!").requests
    attempts = [replace(faulted, began=start, seconds=0.01) for start in starts for _ in range(threads)]
    judgment = judge(clean, rows_of(clean, 10)[0], Run(tuple(attempts), 1), may_give_up=True)
    assert ("without a pause" in judgment.warning) == warns


@pytest.mark.parametrize(("count", "gap", "warns"), [(28, 0.36, True), (9, 0.36, False), (28, 0.8, False)])
def test_slow_reconnections_do_not_hide_a_missing_backoff(count, gap, warns):
    clean = clean_of("Get:a")
    (faulted,) = run_of("Get:a!").requests
    attempts = [replace(faulted, began=gap * number, seconds=0.01, over_rest=True) for number in range(count)]
    judgment = judge(clean, rows_of(clean, 10)[0], Run(tuple(attempts), 1), may_give_up=True)
    assert ("little or no pause" in judgment.warning) == warns


def test_a_loop_costs_three_rows_and_hides_no_other_request():
    rows = rows_of(clean_of("Get:a " * 1000 + "Get:b " * 4), 10)
    tested = [row.label.removeprefix("SecretGet kv/") for row in rows if not row.skip]
    assert tested == ["a", "a #2", "a #3", "b", "b #2", "b #3", "b #4"]
    assert [selector["skip"] for selector in rows[-1].selectors] == [3, 1003]


def test_requests_of_only_one_clean_run_are_listed():
    rows = rows_of(clean_of("Get:a Set:a | Get:a Get:a Update:a"), 10)
    assert [row.skip for row in rows] == [None, Skip.VARIES, Skip.REPEAT, Skip.VARIES]


def test_a_selector_counts_what_the_fault_counts():
    """A fault without a vault matches all vaults, and none sees a request that is denied early."""
    in_hsm = Request("KeyGet", "", "k")
    run = Run((replace(in_hsm, injectable=False), replace(in_hsm, vault="kv"), in_hsm))
    denied, _, last = rows_of(CleanRuns(run, run), 10)
    assert denied.skip is Skip.UNSUPPORTED
    assert last.selectors[0] == {"operations": "KeyGet", "vault": "", "name": "k", "skip": 1}


def result_of(outcome, skip=None, text="true"):
    first, second = rows_of(clean_of("Get:a Get:b"), 10)
    plan = SweepPlan(Plan(("program",), (), program=text))
    result = SweepResult(plan, 2, [Case(first, "429", Judgment(outcome), 0, text)])
    if skip:
        result.skip(second, skip)
    return result


@pytest.mark.parametrize(
    ("outcome", "skip", "verdict"),
    [
        (Outcome.COPED, Skip.REPEAT, Verdict.VALID),
        (Outcome.COPED, Skip.LIMIT, Verdict.UNKNOWN),
        (Outcome.COPED, Skip.VARIES, Verdict.UNKNOWN),
        (Outcome.NOT_REACHED, Skip.REPEAT, Verdict.UNKNOWN),
        (Outcome.HUNG, Skip.LIMIT, Verdict.INVALID),
    ],
)
def test_skipped_cases_are_listed_and_not_counted_as_passed(outcome, skip, verdict):
    result = result_of(outcome, skip)
    lines = list(summary_lines(result))
    assert f"{verdict.value}: 2 cases, 1 {outcome}, 1 skipped" in lines
    assert f"skipped: SecretGet kv/b (1 case): {skip.value}" in lines


def test_the_page_escapes_the_command_and_its_output():
    page = report.page(result_of(Outcome.FAILED, text="<script>"))
    assert "<script>" not in page
    assert page.count("&lt;script&gt;") == 3
