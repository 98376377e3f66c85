"""A user's pytest run aims a fault at an Azure SDK client, and learns of a miss."""

from __future__ import annotations

import sys
import zipfile
from pathlib import Path

import pytest

from tests.support.azure_programs import documented_program
from tests.support.light_plugin import build_wheel
from tests.support.unprivileged_machine import Machine, unprivileged_machine

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.timeout(900)]

PYTEST = (sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "no:hypothesispytest")
OTHER_TESTS = """
import pytest

@pytest.fixture
def signer(managed_hsm):
    keys = KeyClient(managed_hsm.url, managed_hsm.credential, read_timeout=2, retry_total=0)
    signer = keys.get_cryptography_client(keys.create_ec_key("other").name)
    sign(signer, 5)
    return signer

def test_without_retries(signer, managed_hsm_chaos):
    with pytest.raises(ServiceResponseError), managed_hsm_chaos.hold("pause-partition", "last-used"):
        sign(signer, 1)

def test_not_entered(managed_hsm_chaos):
    managed_hsm_chaos.hold("kill-partition")

def test_elsewhere(signer, managed_hsm_chaos, mhsm_calls):
    sign(signer, 5)
    used = mhsm_calls.find("KeySign")[-1].record["properties"]["partition"]
    with managed_hsm_chaos.hold("pause-partition", (used + 1) % 3):
        sign(signer, 5)
"""


@pytest.fixture
def machine(tmp_path):
    guide = documented_program("guides/testing/chaos.md", "## Test a client's failover")
    (tmp_path / "test_user.py").write_text(guide + OTHER_TESTS)
    with unprivileged_machine() as enter:
        yield Machine([*enter, f"--wd={tmp_path}"], tmp_path)


@pytest.fixture
def light_pytest(machine, tmp_path):
    with zipfile.ZipFile(build_wheel(tmp_path)) as wheel:
        wheel.extractall(tmp_path / "light")
    machine.variables["PYTHONPATH"] = str(tmp_path / "light")
    machine.variables["PATH"] = f"{Path(sys.executable).parent}:{machine.variables['PATH']}"
    return (*PYTEST, "-p", "no:managed-hsm")


def check_summary(output):
    notes = [line for line in output.splitlines() if line.startswith("mhsm: test_user.py")]
    assert len(notes) == 3, output
    assert "paused_partition: chaos: KeySign signer met pause-partition at partition" in notes[0]
    assert "test_not_entered: chaos: missed" in notes[1]
    assert "test_elsewhere: chaos: possibly missed: the clients were using partition" in notes[2]


def test_only_a_certain_miss_fails_and_the_failed_run_leaves_only_its_logs(machine, tmp_path):
    output = machine.run(*PYTEST, "--junitxml=junit.xml", "test_user.py", code=1).stdout
    assert "4 passed, 1 error" in output
    assert "ERROR test_user.py::test_not_entered" in output
    named = '<property name="mhsm_fault" value="pause-partition at partition'
    assert (tmp_path / "junit.xml").read_text().count(named) == 3
    (logs,) = machine.temporary.glob("mhsm-*")
    assert f"mhsm: the pool's logs are in {logs}" in output
    assert {file.suffix for file in logs.rglob("*") if file.is_file()} == {".log"}
    check_summary(output)


@pytest.mark.full
def test_the_option_fails_them_through_pytest_mhsm(machine, light_pytest):
    output = machine.run(*light_pytest, "--mhsm-fail-on-miss", "test_user.py", code=1).stdout
    assert "FAILED test_user.py::test_elsewhere" in output
    assert "ERROR test_user.py::test_not_entered" in output
    assert "1 failed, 3 passed" in output, output
    check_summary(output)
