"""Which requests a sweep tests, and how it judges a run."""

from __future__ import annotations

from dataclasses import replace
from xml.etree import ElementTree as ET

import pytest

from hsm_pool.cli.tools.sweep_summary import summary_lines
from hsm_pool.common.audit.audited_operations import Effect
from hsm_pool.tools.chaos import Plan, Verdict
from hsm_pool.tools.sweep import report
from hsm_pool.tools.sweep.cases import CleanRuns, Skip, rows_of
from hsm_pool.tools.sweep.judging import judge
from hsm_pool.tools.sweep.outcomes import Judgment, Outcome
from hsm_pool.tools.sweep.plan import SweepPlan
from hsm_pool.tools.sweep.requests import Request, Run
from hsm_pool.tools.sweep.result import Case, SweepResult
from hsm_pool.tools.sweep.table import accept


def run_of(text, exit_code=0):
    """Parse requests such as "Set:a". The suffix ! means rejected, and ? a lost response, and - not found."""
    requests = []
    for word in text.split():
        operation, name = word.rstrip("!?-").split(":")
        operation = operation if operation.startswith(("Key", "Vault")) else f"Secret{operation}"
        succeeded = not word.endswith(("!", "-"))
        request = Request(operation, "kv", name, succeeded, faulted=word.endswith(("!", "?")))
        requests.append(replace(request, committed=succeeded and request.traits.effect is not Effect.NONE))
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
        ("Set:a", "Set:a? Get:a", False),
        ("Set:a", "Set:a? Set:a", True),
        ("Set:p Update:p | Set:q Update:q", "Set:r! Set:s Update:s", False),
        ("Set:p Update:p | Set:q Update:q", "Set:r? Set:s Update:s", True),
        ("Set:at-0915", "Set:at-0916! Set:at-0916", False),
        ("Set:a Get:a", "Set:a Get:a! Set:a Get:a", True),
        ("Set:a Get:a", "Set:a Get:a! Delete:a Purge:a Set:a Get:a", True),
        ("Set:a Set:a Set:a | Set:a Set:a", "Set:a! Set:a", False),
        ("Update:a", "Update:a? Update:a", False),
    ],
)
def test_retries_and_varying_names_do_not_fail_a_run(clean, run, warns):
    judgment = judged(clean, run)
    assert judgment.outcome is Outcome.COPED
    assert bool(judgment.warning) == warns


@pytest.mark.parametrize(
    ("clean", "run", "unanswered"),
    [
        ("Get:a", "Get:a! Get:a!", "SecretGet kv/a"),
        ("Get:a Get:b", "Get:a! Get:b", "SecretGet kv/a"),
        ("Get:a-", "Get:a!", "SecretGet kv/a"),
        ("Get:a Get:a Get:a | Get:a Get:a", "Get:a!", "SecretGet kv/a"),
        ("Get:a GetDeleted:a-", "Get:a! GetDeleted:a-", "SecretGet kv/a"),
        ("Get:a List:", "Get:a! List:", "SecretGet kv/a"),
        ("List: Get:a", "List: Get:a!", "SecretGet kv/a"),
        ("List: KeyList:", "List:! KeyList:", "SecretList kv"),
        ("Set:a", "Set:a?", "SecretSet kv/a"),
        ("Set:a", "Set:a? Get:b", "SecretSet kv/a"),
        ("KeyCreate:a KeySign:a", "KeyCreate:a KeySign:a!", "KeySign kv/a"),
        ("KeyRecover:a KeyGet:a KeySign:a", "KeyRecover:a KeyGet:a KeySign:a!", "KeySign kv/a"),
        ("Delete:b GetDeleted:a", "Delete:b GetDeleted:a!", "SecretGetDeleted kv/a"),
        ("Get:a- GetDeleted:a", "Get:a- GetDeleted:a!", "SecretGetDeleted kv/a"),
    ],
)
@pytest.mark.parametrize("is_lasting", [False, True])
def test_success_without_a_response_fails_unless_a_check_decides(clean, run, unanswered, is_lasting):
    reason = judged(clean, run, is_lasting=is_lasting).reason
    assert reason == f"the program exited with 0, but a request never got its response: {unanswered}"
    checked = judged(clean, run, is_lasting=is_lasting, has_check=True)
    assert checked == Judgment(Outcome.COPED, reached_handler=True)


@pytest.mark.parametrize(
    ("clean", "run"),
    [
        pytest.param("KeyGet:a KeySign:a", "KeyGet:a! KeySign:a", id="optional read"),
        pytest.param("KeyGet:a", "KeyGet:a! KeyEncrypt:a KeyGet:a!", id="remote instead of local"),
        pytest.param("GetDeleted:a- Set:a", "GetDeleted:a! Set:a", id="probe"),
        pytest.param("List: Get:a", "List:! Get:a", id="get without the list"),
        pytest.param("VaultGet: Get:a", "VaultGet:! Get:a", id="optional read of the vault"),
        pytest.param("Get:a Get:a Get:a-", "Get:a! Get:a-", id="poll until it is gone"),
        pytest.param("Delete:a GetDeleted:a", "Delete:a GetDeleted:a!", id="poller of a deletion"),
        pytest.param("Recover:a Get:a- Get:a", "Recover:a Get:a- Get:a!", id="poller of a recovery"),
    ],
)
def test_a_harmless_fallback_gets_no_failure_and_no_warning(clean, run):
    assert judged(clean, run, is_lasting=True) == Judgment(Outcome.COPED, reached_handler=True)


def test_a_rejection_without_a_name_is_judged_as_its_row():
    assert judged("Backup:a", "Backup:!").reason.endswith("never got its response: SecretBackup kv/a")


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
        return judged("Get:a Set:b", run, exit_code, is_lasting=True).outcome

    assert outcome("Get:a! Get:a!", 1) is Outcome.COPED
    assert outcome("Get:a! Get:a!", 0) is Outcome.FAILED
    assert outcome("Get:a! Set:a", 1) is Outcome.FAILED


@pytest.mark.parametrize(
    ("exit_code", "outcome"),
    [(-11, "failed"), (139, "failed"), (134, "coped"), (-6, "coped"), (128, "coped"), (255, "coped")],
)
def test_a_fatal_signal_fails_even_in_an_outage(exit_code, outcome):
    """SIGABRT is how .NET reports an uncaught exception."""
    assert judged("Get:a", "Get:a!", exit_code, is_lasting=True).outcome == outcome


@pytest.mark.parametrize(
    ("clean", "run", "exit_code", "write"),
    [
        ("Set:a", "Set:a! Delete:a", 1, "SecretDelete kv/a"),
        ("Get:b Set:key1", "Get:b! Get:b Set:key2", 0, "SecretSet kv/key2"),
        ("Set:a", "Set:a? Set:a Update:a", 0, "SecretUpdate kv/a"),
    ],
)
def test_only_the_cleanup_of_a_runs_own_objects_is_excused(clean, run, exit_code, write):
    assert judged(clean, run, exit_code, is_lasting=True).outcome is Outcome.COPED
    judgment = judged(clean, run, exit_code, seeded=("a", "key1", "key2"), is_lasting=True)
    assert judgment.reason.endswith(f"existed before the run: {write}")


def test_a_rollback_is_not_a_duplicate_and_a_retry_with_another_name_is_named():
    assert judged("Set:a Update:b", "Set:a Update:b! Set:a", 1, is_lasting=True).warning == ""
    assert judged("Set:p | Set:q", "Set:r? Set:s").warning.endswith("its retry used another name")
    assert judged("Set:a", "Set:a? Set:a").warning == "a write happened twice"
    assert judged("Set:a Get:a", "Set:a Get:a! Set:a Get:a").warning.endswith("twice: SecretSet kv/a")


@pytest.mark.parametrize("clean_up", ["Delete:a", "Delete:a Purge:a", "Update:a"])
def test_a_program_may_clean_up_only_the_unreadable_object_that_it_created(clean_up):
    def outcome(before, seeded=()):
        return judged(f"{before} Get:a", f"{before} Get:a! {clean_up}", 1, seeded, is_lasting=True).outcome

    assert outcome("Set:a") is Outcome.COPED
    assert outcome("Set:a", seeded=("a",)) is Outcome.FAILED
    assert outcome("Set:b") is Outcome.FAILED
    assert judged("Set:a Get:a", f"Set:a Get:a! Get:a {clean_up}").outcome is Outcome.FAILED


@pytest.mark.parametrize("kind", ["RoleAssignment", "RoleDefinition"])
@pytest.mark.parametrize("clean_runs_delete", [False, True])
@pytest.mark.parametrize("deleted", ["", "own", "seeded", "own seeded"])
def test_a_failed_run_may_delete_only_the_role_that_it_created(kind, clean_runs_delete, deleted):
    def run(text, own, deleted):
        deletions = [Request(f"Delete{kind}", committed=True, role_id=each) for each in deleted]
        return (*run_of(text).requests, Request(f"Create{kind}", committed=True, role_id=own), *deletions)

    clean = CleanRuns(*(Run(run("Get:a", own, [own] * clean_runs_delete)) for own in ("one", "two")))
    judgment = judge(
        clean, rows_of(clean, 10)[0], Run(run("Get:a!", "own", deleted.split()), 1), is_lasting=True
    )
    assert judgment.reason.endswith(f"existed before the run: Delete{kind}") == ("seeded" in deleted)


def test_a_failed_run_must_not_change_a_setting():
    clean = clean_of("Get:a")
    run = Run((*run_of("Get:a!").requests, Request("ManagedHsmSettingsUpdate", committed=True)), 1)
    assert "existed before the run" in judge(clean, rows_of(clean, 10)[0], run, is_lasting=True).reason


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
    judgment = judge(clean, rows_of(clean, 10)[0], Run(tuple(attempts), 1), is_lasting=True)
    assert ("without a pause" in judgment.warning) == warns


@pytest.mark.parametrize(("count", "gap", "warns"), [(28, 0.36, True), (9, 0.36, False), (28, 0.8, False)])
def test_slow_reconnections_do_not_hide_a_missing_backoff(count, gap, warns):
    clean = clean_of("Get:a")
    (faulted,) = run_of("Get:a!").requests
    attempts = [replace(faulted, began=gap * number, seconds=0.01, over_rest=True) for number in range(count)]
    judgment = judge(clean, rows_of(clean, 10)[0], Run(tuple(attempts), 1), is_lasting=True)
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


@pytest.mark.parametrize("handled", ["", "a", "b"])
@pytest.mark.parametrize("accepted", [False, True])
def test_retries_that_outlast_a_fault_prove_nothing_unless_another_reached_the_handler(handled, accepted):
    clean = clean_of("Get:a Get:b")
    rows = dict(zip("ab", rows_of(clean, 10), strict=True))
    run = replace(run_of("Get:a! Get:a! Get:a Get:b"), fault_ended=True)
    judgment = judge(clean, rows["a"], run, is_lasting=True)
    result = result_of(Outcome.COPED)
    result.cases = [Case(rows["a"], "outage", accept(judgment) if accepted else judgment)]
    if handled:
        denied = judge(clean, rows[handled], run_of(f"Get:{handled}!", 1), is_lasting=True)
        result.cases.append(Case(rows[handled], "403", denied))
    assert result.verdict is (Verdict.VALID if handled == "a" or accepted else Verdict.UNKNOWN)


def test_equal_warnings_are_printed_once_and_all_are_counted():
    result = result_of(Outcome.COPED)
    clean = clean_of("Set:a Set:b")
    for row, run in zip(rows_of(clean, 10), ("Set:a? Set:a Set:b", "Set:a Set:b? Set:b"), strict=True):
        result.cases.append(Case(row, "lost-response", judge(clean, row, run_of(run))))
    lines = list(summary_lines(result, ["report.html"]))
    assert [line for line in lines if line.startswith("warning")] == [
        "warning: lost-response at SecretSet kv/a and 1 more case: a write happened twice"
    ]
    assert lines[-1] == "valid: 3 cases, 3 coped, 2 warnings"
    assert result.as_document()["counts"]["warnings"] == 2


@pytest.mark.parametrize("outcome", list(Outcome))
@pytest.mark.parametrize("skip", [None, Skip.LIMIT])
def test_the_junit_report_agrees_with_the_verdict_whatever_the_program_prints(tmp_path, outcome, skip):
    result = result_of(outcome, skip, text="<a>\x1b[31m\x00red\udcff ]]>")
    result.run_seconds = [1.25, 0.5]
    assert "junit.xml" in report.write(result, tmp_path)
    (suite,) = ET.parse(tmp_path / "junit.xml").getroot()  # noqa: S314
    assert float(suite.get("time")) == sum(float(case.get("time")) for case in suite) == 1.75
    failures = suite.findall("testcase[@name='429 at SecretGet kv/a']/failure")
    assert len(failures) == int(suite.get("failures")) == (result.verdict is Verdict.INVALID)
    assert all(failure.text.startswith("<a>red ]]>\nto reproduce: mhsm chaos") for failure in failures)
    assert len(suite.findall("*/error")) == int(suite.get("errors")) == any(result.gaps())


def test_the_page_escapes_the_command_and_its_output():
    page = report.page(result_of(Outcome.FAILED, text="<script>"))
    assert "<script>" not in page
    assert page.count("&lt;script&gt;") == 3
