"""Sweeps of programs that loop, hang, fail by themselves or never call the pool."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from hsm_pool import limits
from hsm_pool.client.tokens import development_token
from hsm_pool.node.supervision.processes import is_running
from hsm_pool.tools.chaos import Plan
from hsm_pool.tools.chaos.plan import PlanRefused
from hsm_pool.tools.sweep.plan import SweepPlan
from hsm_pool.tools.sweep.run import UnsuitableProgram, run_on
from tests.support.running_pool import until

pytestmark = pytest.mark.slow

FUNCTIONS = """
send() {
    path=$1; shift
    curl -sSf --noproxy '*' --cacert "$SSL_CERT_FILE" --oauth2-bearer "$token" "$@" \\
        "$AZURE_MANAGEDHSM_URL/$path?api-version=7.5"
}
create() { send "keys/$1/create" --json '{"kty": "EC"}'; }
"""


@pytest.fixture(scope="module")
def pool(make_api_pool, officers):
    testing_pool = make_api_pool(testing=True)
    testing_pool.activate(officers, 2)
    return testing_pool


@pytest.fixture
def sweep(pool, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    token = development_token(pool.connection, "development")["access_token"]

    def run(script, faults=("503",), say=print, **options):
        program = f"token={shlex.quote(token)}{FUNCTIONS}{script}"
        plan = SweepPlan(Plan(("program",), (), program=program), faults, **options)
        return run_on(pool.directory, plan, say).as_document()

    return run


def outcomes(result):
    return {case["request"]: case["outcome"] for case in result["cases"]}


@pytest.mark.full
def test_a_loop_of_1000_requests_costs_three_cases(sweep):
    result = sweep("send 'keys?api-version=7.5#[1-1000]'")
    assert list(outcomes(result)) == ["KeyList", "KeyList #2", "KeyList #3"]
    assert [(each["request"], each["cases"]) for each in result["skipped"]] == [("KeyList #4 to #1000", 997)]


def test_a_request_is_found_although_the_order_changes(sweep):
    script = """
    if rm flipped; then create b; create a || create a; else touch flipped; create a || create a; create b; fi
    true"""
    assert outcomes(sweep(script)) == {"KeyCreate a": "coped", "KeyCreate b": "failed"}


def test_a_name_that_changes_after_the_clean_runs_is_still_tested(sweep):
    script = "echo >>runs; name=day-$(($(wc -l <runs) / 3)); create $name || create $name"
    assert outcomes(sweep(script)) == {"KeyCreate day-0": "coped"}


def test_a_hung_program_and_its_children_are_killed(sweep):
    script = "sleep 600 & echo $! >>children; create a || { echo waiting; wait; }"
    (case,) = sweep(script, timeout_seconds=5)["cases"]
    assert case["outcome"] == "hung"
    assert case["output"].endswith("waiting")
    children = [int(word) for word in Path("children").read_text().split()]
    until(lambda: not any(map(is_running, children)), 10, "the children's exit")


def test_an_outage_exposes_an_error_that_is_swallowed_after_the_retries(sweep):
    cases = sweep("create a || create a || true", ("503", "outage"))["cases"]
    assert [case["outcome"] for case in cases] == ["coped", "failed"]


def test_cases_past_the_limit_make_the_verdict_unknown(sweep):
    result = sweep("create a || create a; create b", cases_max=1)
    assert result["verdict"] == "unknown"
    assert [each["request"] for each in result["skipped"]] == ["KeyCreate b"]


def test_an_interrupted_sweep_keeps_its_results_but_is_not_valid(sweep):
    def interrupt(progress):
        if progress.startswith("case 1"):
            raise KeyboardInterrupt

    result = sweep("create a || create a; create b", say=interrupt)
    assert result["verdict"] == "unknown"
    assert outcomes(result) == {"KeyCreate a": "coped"}
    assert result["counts"]["skipped"] == 1


def test_a_program_that_never_calls_the_pool_proves_nothing(sweep):
    result = sweep("true")
    assert result["verdict"] == "unknown"
    assert "no request of the program reached the pool" in result["reasons"][0]


def test_failures_that_an_earlier_case_caused_are_doubted(sweep):
    result = sweep("create a || touch broken; create b || create b; test ! -e broken")
    assert "trust only the first failure" in result["reasons"][-1]


@pytest.mark.parametrize(
    ("script", "message", "output"),
    [
        ("head -c 50000000 /dev/zero; echo end; exit 3", "without faults, the program exited with 3", "end"),
        ("mkdir state", "its first run succeeded", "File exists"),
        ("create a; create b", "more than 1 requests", ""),
    ],
)
def test_an_unsuitable_program_gets_an_error(sweep, monkeypatch, script, message, output):
    monkeypatch.setattr(limits, "SWEEP_REQUESTS_MAX", 1)
    with pytest.raises(UnsuitableProgram, match=message) as raised:
        sweep(script)
    assert raised.value.output.endswith(output)
    assert len(raised.value.output) < 20_000


def test_an_unknown_request_names_the_known_ones(sweep):
    with pytest.raises(PlanRefused, match="closest requests are: 'KeyCreate a'"):
        sweep("create a", request="CreateKey a")
