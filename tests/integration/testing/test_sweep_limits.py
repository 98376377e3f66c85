"""Sweeps of programs that loop, hang, fail by themselves or never call the pool."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path

import pytest

from hsm_pool import limits
from hsm_pool.client.tokens import development_token
from hsm_pool.node.process_control.processes import is_running
from hsm_pool.tools.chaos import Plan
from hsm_pool.tools.chaos.plan import PlanRefused
from hsm_pool.tools.sweep import service
from hsm_pool.tools.sweep.plan import SweepPlan
from hsm_pool.tools.sweep.program_runs import UnsuitableProgram
from hsm_pool.tools.sweep.run import run_on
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
        return run_on([pool.directory], plan, say).as_document()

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


@pytest.mark.full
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


def test_a_lasting_fault_exposes_an_error_that_is_swallowed_after_the_retries(sweep):
    cases = sweep("send keys || send keys || true", ("503", "403", "outage", "unreachable"))["cases"]
    assert [case["outcome"] for case in cases] == ["coped", "failed", "failed", "failed"]


@pytest.mark.full
def test_an_outage_outlasts_any_number_of_retries_until_its_time_limit(sweep):
    loop = "for attempt in 1 2 3 4 5 6 7 8; do create a && exit; done; true"
    assert outcomes(sweep(loop, ("outage",))) == {"KeyCreate a": "failed"}
    result = sweep("until create a; do sleep 0.2; done", ("outage",), timeout_seconds=3)
    assert result["verdict"] == "unknown"
    assert result["reasons"][0].startswith("the retries of KeyCreate a outlasted the faults")


@pytest.mark.full
def test_a_slow_request_is_reached_although_the_client_has_gone(sweep):
    assert outcomes(sweep("send keys --max-time 2", ("slow",))) == {"KeyList": "failed"}


def test_a_thorough_sweep_finds_an_abandoned_clean_up_and_can_repeat_or_accept_it(sweep):
    script = "create a || create a; send keys/a >/dev/null || { send keys/a -X DELETE --max-time 2; exit 1; }"
    name = "KeyDelete a after outage at KeyGet a"
    (repeated,) = sweep(script, ("lost-request",), request=name)["cases"]
    assert repeated["reason"].endswith("after the first fault alone: KeyDelete a")
    assert repeated["replay"].endswith(f"--request '{name}' --faults lost-request")
    accepted = (f"lost-request at {name}", f"503 at {name}")
    result = sweep(script, ("outage",), thorough=True, request="KeyGet a", cases_max=2, accepted=accepted)
    assert outcomes(result) == {"KeyGet a": "coped", name: "accepted"}
    assert result["skipped"] == [{"request": name, "cases": 2, "reason": "the sweep reached --max-cases"}]


@pytest.mark.full
def test_a_late_response_shows_a_blind_retry_and_a_missing_deadline(sweep):
    script = """send keys/a/create --json '{"kty": "EC"}' --max-time 2 || create a"""
    create, listing = sweep(f"{script}; send keys", ("late-response",))["cases"]
    assert create["warning"] == "a write happened twice"
    assert "still waiting after 35 s" in listing["warning"]


def test_the_check_reads_the_output_and_exit_code_and_gets_no_faults(sweep):
    script = "if send keys >/dev/null; then echo right; else echo wrong; echo note >&2; exit 3; fi"
    check = 'echo "$(cat) $MHSM_EXIT_CODE $(tail -n 1 "$MHSM_STDERR")" >>seen; grep -q right "$MHSM_STDOUT"'
    check = f"{shlex.quote(sys.executable)} -m hsm_pool.cli key list </dev/null && {{ {check}; }}"
    (case,) = sweep(script, ("outage",), check=check)["cases"]
    assert case["reason"] == "the program exited with 3, and the check exited with 1"
    assert Path("seen").read_text().splitlines() == ["right 0 ", "right 0 ", "wrong 3 note"]
    with pytest.raises(UnsuitableProgram, match="without faults, the check exited with 1"):
        sweep(script, check="false")


def test_only_the_named_cell_is_accepted(sweep):
    result = sweep("create a; create b; true", accepted=("503 at keycreate a",))
    assert outcomes(result) == {"KeyCreate a": "accepted", "KeyCreate b": "failed"}
    assert sweep("create a", ("429", "503"), accepted=("all at KeyCreate a",))["verdict"] == "valid"
    with pytest.raises(PlanRefused, match="did not send the request 'KeyCreate c'"):
        sweep("create a", accepted=("503 at KeyCreate c",))


def test_a_passing_check_excuses_a_missing_response(sweep):
    assert sweep("send keys; true", check="true")["verdict"] == "valid"


def test_a_program_may_ignore_the_403_that_it_gets_without_faults(sweep):
    script = """
    send keys/off/create --json '{"kty": "RSA", "attributes": {"enabled": false}}' || exit
    send keys/off/encrypt --json '{"alg": "RSA-OAEP-256", "value": "AA"}' || true"""
    result = sweep(script, ("403",))
    assert result["verdict"] == "valid"
    assert [each["request"] for each in result["skipped"]] == ["KeyEncrypt off"]


def test_a_poll_that_ends_sooner_than_in_the_clean_runs_is_no_gap(sweep):
    script = "echo >>runs; send keys || send keys; if [ $(wc -l <runs) -le 2 ]; then send keys; fi"
    result = sweep(script)
    assert result["verdict"] == "valid"
    assert [each["request"] for each in result["skipped"]] == ["KeyList #2"]


def test_an_interruption_ends_the_run_in_progress(sweep):
    def interrupt(progress):
        if progress.startswith("case 1"):
            until(Path("child").exists, 30, "the second case")
            raise KeyboardInterrupt

    script = "create a; create b || { sleep 600 & echo $! >pid; mv pid child; wait; }"
    assert sweep(script, say=interrupt, timeout_seconds=3600)["counts"]["skipped"] == 1
    until(lambda: not is_running(int(Path("child").read_text())), 10, "the program's exit")


def test_a_service_that_does_not_start_or_is_not_probed_gets_an_error(pool):
    def run(command, probe):
        plan = SweepPlan(
            Plan(("program",), (), program=probe), ("outage",), timeout_seconds=1, service=command
        )
        with pytest.raises(UnsuitableProgram) as raised:
            service.run_on(pool.directory, plan, print)
        return str(raised.value), raised.value.output

    assert run("echo no port; exit 3", "false") == (
        "the service did not start: the service exited with 3",
        "no port",
    )
    assert "must stay in the foreground" in run("sleep 600 &", "false")[0]
    assert "did not pass 3 times in a row within 4 s" in run("sleep 600", "false")[0]
    assert "passes before the service has started" in run("sleep 600", "true")[0]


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
