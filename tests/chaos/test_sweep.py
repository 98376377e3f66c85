"""A sweep finds each planted bug at its request, on real pools and a machine that has only loopback."""

from __future__ import annotations

import json
import shlex
import sys
from pathlib import Path

import pytest

from hsm_pool.tools.sweep.plan import DEFAULT_FAULTS
from tests.selection import default_cases
from tests.support.unprivileged_machine import MHSM, Machine, unprivileged_machine

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.independent, pytest.mark.timeout(1800)]

PLANTED = Path(__file__).with_name("planted")
REJECTIONS = ("429", "503", "lost-request")
BUGS = {
    "SecretSet kv1/*": ((*REJECTIONS, "lost-response"), "exited with 1"),
    "SecretSet kv1/token": (DEFAULT_FAULTS, ": SecretSet kv1/token"),
    "SecretGet kv1/password": (DEFAULT_FAULTS, "could not read: SecretSet kv1/password"),
    "SecretDelete kv1/obsolete": (("lost-response",), "exited with 1"),
}
"""For each request, the faults that expose its bug, and the end of the reason."""
CLIENTS = ("grpc_stub", "azure_sdk")


@pytest.fixture
def machine(tmp_path):
    with unprivileged_machine() as enter:
        yield Machine([*enter, f"--wd={tmp_path}"], tmp_path)


def sweep(machine, client, form, *options, code):
    program = shlex.join([sys.executable, str(PLANTED / f"{client}.py"), form])
    options = ("--program", program, "--sweep", f"--seed-file={PLANTED}/seed.yaml", "--json", *options)
    return json.loads(machine.run(*MHSM, "chaos", *options, code=code).stdout)


@pytest.mark.longer_with_soak
@pytest.mark.parametrize("client", default_cases(CLIENTS, "grpc_stub"))
def test_planted_bugs_are_found_at_their_requests(machine, client, soak):
    """Each fault runs at every request before the next does."""
    expected = [(request, fault) for fault in DEFAULT_FAULTS for request in BUGS if fault in BUGS[request][0]]
    for _ in range(10 if soak else 1):
        found = [case for case in sweep(machine, client, "planted", code=1)["cases"] if case["reason"]]
        assert [(case["request"], case["fault"]) for case in found] == expected
        for case in found:
            assert case["outcome"] == "failed"
            assert case["reason"].endswith(BUGS[case["request"]][1])


@pytest.mark.full
@pytest.mark.longer_with_soak
@pytest.mark.sampled
@pytest.mark.parametrize(("client", "warnings"), [("grpc_stub", 0), ("azure_sdk", 2)])
def test_corrected_programs_pass(machine, client, warnings, soak):
    """The SDK repeats a write whose response was lost. With a request ID, gRPC does not."""
    for _ in range(10 if soak else 1):
        result = sweep(machine, client, "corrected", code=0)
        assert result["counts"] == dict.fromkeys(result["counts"], 0) | {"coped": 28, "warnings": warnings}
        assert [case["fault"] for case in result["cases"] if case["warning"]] == ["lost-response"] * warnings


@pytest.mark.full
@pytest.mark.pool(count=2)
def test_two_jobs_give_the_result_of_one(machine):
    """The program prints a version ID, which differs between the pools."""

    def result(jobs):
        document = sweep(machine, "grpc_stub", "planted", f"--jobs={jobs}", code=1)
        return (
            [{**case, "output": "", "difference": len(case["difference"])} for case in document["cases"]],
            document["counts"],
            document["reasons"],
        )

    assert result(2) == result(1)
    assert list(machine.temporary.glob("mhsm-sweep-*")) == []


@pytest.mark.full
@pytest.mark.pool(count=2)
def test_a_name_that_differs_between_pools_does_not_fail_two_jobs(machine, tmp_path):
    (tmp_path / "seed.yaml").write_text("keys: {kek: P-256}")
    program = (
        "import os; from hsm_pool.client.pool import Pool; "
        "pool = Pool.connect(os.environ['MHSM_DATA_DIR'], timeout_seconds=60); "
        "pool.create_key(pool.get_key('kek').name[-32:], key_type='oct', size_bits=256)"
    )
    options = ("--sweep", "--seed-file=seed.yaml", "--faults=429,503", "--jobs=2", "--json")
    ended = machine.run(*MHSM, "chaos", "--program", shlex.join([sys.executable, "-c", program]), *options)
    assert {case["outcome"] for case in json.loads(ended.stdout)["cases"]} == {"coped"}


@pytest.mark.full
def test_the_printed_command_repeats_one_case(machine, tmp_path):
    options = ("--isolate", "--as=development", "--name=contoso", "--faults=lost-response")
    case = sweep(machine, "azure_sdk", "planted", *options, code=1)["cases"][-1]
    printed = machine.run(*MHSM, *shlex.split(case["replay"])[1:], code=1).stdout
    assert "invalid: 1 case, 1 failed" in printed
    assert "ResourceNotFoundError" in printed
    assert "ResourceNotFoundError" in (tmp_path / "chaos-sweep-2/report.html").read_text()
    assert list(machine.temporary.glob("mhsm-sweep-*")) == []


@pytest.mark.full
def test_a_sweep_waits_for_a_killed_partition(machine):
    mhsm = shlex.join(map(str, MHSM))
    program = f"{mhsm} key list && if mkdir killed; then {mhsm} kill 0; fi"
    printed = machine.run(*MHSM, "chaos", "--sweep", "--program", program, "--faults=503").stdout
    assert "valid: 1 case, 1 coped" in printed
