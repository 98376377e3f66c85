"""A service test finds each planted bug at its event, on real pools and a machine that has only loopback."""

from __future__ import annotations

import json
import shlex
import sys
from pathlib import Path

import pytest

from hsm_pool.node.process_control.processes import is_running
from hsm_pool.tools.harness.program_runner import EVENT_START
from hsm_pool.tools.sweep.events import DEFAULT_EVENTS
from tests.support.azure_programs import documented_program
from tests.support.running_pool import until
from tests.support.unprivileged_machine import MHSM, Machine, unprivileged_machine

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.independent, pytest.mark.timeout(3600)]

PLANTED = Path(__file__).with_name("planted") / "service.py"
PROBE = "curl -sSf http://127.0.0.1:8080/"
EXAMPLE = documented_program("guides/testing/service-tests.md", "## An example")
ONE_TOKEN = """
class OneToken:
    token = DefaultAzureCredential().get_token("https://managedhsm.azure.net/.default")

    def get_token(self, *scopes, **options):
        return self.token


keys = KeyClient("https://contoso.managedhsm.azure.net", OneToken(), read_timeout=5)
signer ="""


@pytest.fixture
def machine(tmp_path):
    (tmp_path / "seed.yaml").write_text("keys: {signer: P-256}")
    with unprivileged_machine() as enter:
        yield Machine([*enter, f"--wd={tmp_path}"], tmp_path)


def python(*arguments):
    return shlex.join([sys.executable, *map(str, arguments)])


def chaos(machine, service, *options, code):
    options = ("--service", service, "--program", PROBE, "--seed-file=seed.yaml", "--json", *options)
    return json.loads(machine.run(*MHSM, "chaos", *options, code=code, timeout=1500).stdout)


def outcomes(result):
    return {case["event"]: case["outcome"] for case in result["cases"]}


def test_a_failure_is_reported_and_the_restarted_service_passes_the_next_event(machine, tmp_path):
    options = ("--faults=rotate-keys,disable-old-versions,kill-partition,expire-tokens", "--timeout=3")
    result = chaos(machine, python(PLANTED, "stale-public-key"), *options, "--accept=rotate-keys", code=1)
    assert outcomes(result) == {
        "expire-tokens": "skipped",
        "kill-partition": "coped",
        "rotate-keys": "accepted",
        "disable-old-versions": "failed",
    }
    failure = result["cases"][-1]
    assert failure["probes"] > 3
    assert "InvalidSignature" in failure["output"]
    assert failure["replay"].endswith("--timeout 3 --faults disable-old-versions")
    page = (tmp_path / "chaos-service/report.html").read_text()
    assert "InvalidSignature" in page
    assert page.count('<rect class="band"') == 3
    assert '<rect class="outage"' in page
    assert list(machine.temporary.glob("mhsm-sweep-*")) == []


@pytest.mark.full
@pytest.mark.sampled("outcome")
@pytest.mark.parametrize(
    ("bug", "event", "outcome"),
    [
        ("no-retries", "kill-partition", "failed"),
        ("pinned-address", "kill-partition", "failed"),
        ("dead-stream", "kill-partition", "failed"),
        ("no-deadline", "stall", "hung"),
        ("cached-error", "stall", "failed"),
        ("leaked-slot", "outage", "hung"),
        ("stale-public-key", "rotate-keys", "failed"),
    ],
)
def test_a_bug_fails_at_its_event_and_not_before(machine, bug, event, outcome):
    events = ["kill-partition", "stall", "outage", "restart", "rotate-keys"]
    events = events[: events.index(event) + 1]
    result = chaos(machine, python(PLANTED, bug), f"--faults={','.join(events)}", "--timeout=5", code=1)
    failure = next(case for case in result["cases"] if case["outcome"] != "coped")
    assert (failure["event"], failure["outcome"]) == (event, outcome)
    if outcome == "failed":
        assert "probe: curl: (22)" in failure["output"]
    if bug == "no-deadline":  # it prints nothing while it hangs, so the report shows its earlier lines
        assert EVENT_START in failure["output"]


@pytest.mark.full
def test_a_token_that_is_never_renewed_fails_only_its_own_event(machine):
    service = python("-c", EXAMPLE.replace("\nsigner =", ONE_TOKEN))
    result = chaos(machine, service, "--faults=expire-tokens,rotate-keys", "--timeout=5", code=1)
    assert outcomes(result) == {"expire-tokens": "failed", "rotate-keys": "coped"}


@pytest.mark.full
@pytest.mark.longer_with_soak
@pytest.mark.sampled
@pytest.mark.parametrize("client", ["grpc_stub", "azure_sdk"])
def test_a_sound_service_passes_all_default_events(machine, client, soak):
    expected = dict.fromkeys(DEFAULT_EVENTS, "coped")
    if client == "grpc_stub":
        service = python(PLANTED, "none")
        expected["expire-tokens"] = "skipped"
    else:
        service = python("-c", EXAMPLE)
    for _ in range(5 if soak else 1):
        assert outcomes(chaos(machine, service, "--isolate", code=0)) == expected


@pytest.mark.full
def test_no_process_of_the_service_survives_a_killed_command(machine, tmp_path):
    service = "setsid sh -c 'trap \"\" TERM; echo $$ >daemon; exec sleep 600' & sleep 600; true"
    daemon = tmp_path / "daemon"
    with machine.started(*MHSM, "chaos", "--service", service, "--program", "false"):
        until(lambda: daemon.exists() and daemon.read_text(), 120, "the service's start")
    until(lambda: not is_running(int(daemon.read_text())), 30, "the daemon's exit")
    until(lambda: not any(machine.temporary.glob("mhsm-sweep-*")), 60, "the pool's removal")
