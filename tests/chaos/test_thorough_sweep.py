"""A thorough sweep names the bug of each mutant of two clients, and has no warning for the correct ones."""

from __future__ import annotations

import json
import shlex
import sys
from pathlib import Path

import pytest

from hsm_pool.tools.sweep.plan import FAULTS
from tests.support.unprivileged_machine import MHSM, Machine, unprivileged_machine

pytestmark = [
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.full,
    pytest.mark.independent,
    pytest.mark.needs("azure"),
    pytest.mark.timeout(1800),
]

PLANTED = Path(__file__).with_name("planted")
BOTH = ("grpc", "azure")
PASSWORD = "SecretGet kv1/password"
OBSOLETE = "SecretDelete kv1/obsolete"
BUGS = [
    (BOTH, "no-deadline", "KeySign new", "late-response", "has no useful deadline"),
    (BOTH, "no-retry", "KeySign new", "503", "did not retry KeySign new"),
    (BOTH, "no-backoff", PASSWORD, "outage", "pause"),
    (BOTH, "swallowed-error", "KeySign new", "outage", "never got its response: KeySign new"),
    (BOTH, "failed-read-is-missing", PASSWORD, "outage", "wrote an object that it could not read"),
    (BOTH, "cached-error", PASSWORD, "slow", "after its retry had succeeded"),
    (BOTH, "retry-without-deadline", PASSWORD, f"late-response at {PASSWORD} after", "no useful deadline"),
    (
        BOTH,
        "clean-up-not-retried",
        "KeySign new",
        "slow at KeyDelete new after outage",
        "abandoned a clean-up",
    ),
    (("grpc",), "new-request-id", "KeyCreate new", "late-response", "its retry had a new request ID"),
    (("grpc",), "new-request-id", OBSOLETE, "late-response", "retry with the same request ID"),
    (("grpc",), "ignored-stream-error", "KeySign signer", "503", "never got its response: KeySign signer"),
    (("grpc",), "stream-not-reopened", "KeySign signer", "slow", "did not retry KeySign signer"),
    (("grpc",), "endless-retries", PASSWORD, "outage", "its retries outlasted the fault"),
    (("azure",), "blind-retry", "KeyCreate new", "lost-response", "a write happened twice"),
    (("azure",), "404-after-delete", OBSOLETE, "lost-response", "had already been applied"),
    (("azure",), "429-is-final", "KeyCreate new", "429", "did not retry KeyCreate new"),
    (("azure",), "failed-check-is-missing", "KeyCreate new", "outage at KeyGet new after", "could not read"),
]
"""The clients, the bug, its request, the start of a case that exposes it, and what the sweep says there."""


@pytest.fixture
def machine(tmp_path):
    with unprivileged_machine() as enter:
        yield Machine([*enter, f"--wd={tmp_path}"], tmp_path)


def chaos(machine, *arguments):
    """The JSON has the verdict, so the exit code is ignored."""
    command = shlex.join([*MHSM, "chaos", *arguments, "--json"])
    printed = machine.run("sh", "-c", f"{command} || true", timeout=1500)
    assert printed.stdout, printed.stderr
    return json.loads(printed.stdout)


def sweep(machine, client, bug, *options):
    program = shlex.join([sys.executable, str(PLANTED / f"provision_{client}.py"), bug])
    seed = f"--seed-file={PLANTED}/provision.yaml"
    return chaos(machine, "--program", program, "--sweep", "--thorough", seed, *options)


def findings(result):
    said = {
        f"{case['fault']} at {case['request']}": [case["reason"], case["cause"], case["warning"]]
        for case in result["cases"]
    }
    return {name: "; ".join(filter(None, texts)) for name, texts in said.items() if any(texts)}


@pytest.mark.sampled
@pytest.mark.parametrize("client", BOTH)
def test_a_correct_client_gets_no_failure_and_no_warning(machine, client, soak):
    """The whole sweep takes five minutes, so --full has only the faults at one request."""
    result = sweep(machine, client, "none", *(() if soak else ("--request", "KeySign new")))
    assert findings(result) == {}
    assert result["verdict"] == "valid"
    second_requests = {
        case["request"].partition(" after ")[0] for case in result["cases"] if case["first_fault"]
    }
    further = {PASSWORD, "KeyCreate new", OBSOLETE} if soak else set()
    assert second_requests >= {"KeySign new", "KeyDelete new", *further}


@pytest.mark.sampled("client", count=3)
@pytest.mark.parametrize(
    ("client", "bug", "row", "case", "message"),
    [
        pytest.param(client, bug, row, *expected, id=f"{client}-{bug}-{row.split()[0]}")
        for clients, bug, row, *expected in BUGS
        for client in clients
    ],
)
def test_a_bug_is_named(machine, client, bug, row, case, message):
    """The other rows only take time. So do the other faults, unless they decide which second faults run."""
    faults = case if case in FAULTS else "all"
    found = findings(sweep(machine, client, bug, "--request", row, "--faults", faults))
    assert any(name.startswith(case) and message in text for name, text in found.items()), found


def test_the_printed_command_repeats_a_case_with_two_faults(machine):
    result = sweep(machine, "azure", "clean-up-not-retried", "--request=KeySign new", "--faults=outage")
    failed = next(case for case in result["cases"] if case["reason"])
    (repeated,) = chaos(machine, *shlex.split(failed["replay"])[2:])["cases"]
    assert repeated["request"] == "KeyDelete new after outage at KeySign new"
    assert repeated["reason"] == failed["reason"]
