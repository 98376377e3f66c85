"""Each check behind a guarantee has a test that fails without it, or a reason to stay."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

from tests.mutants.checks import ledger, rules
from tests.support.running_pool import ROOT

_SECONDS = 5400
_SAMPLE = 5
pytestmark = pytest.mark.slow

FILE = "security_domain/limits.py"
SOURCE = """
def check(number):
    if number < 0 or number > 9:
        raise ValueError
    if number == 5:
        raise ValueError
"""
TESTS = """
import pytest
from security_domain.limits import check

@pytest.fixture
def rejected():
    with pytest.raises(ValueError):
        check(10)

def test_negative():
    with pytest.raises(ValueError):
        check(-1)

def test_ignores_the_result():
    try:
        check(10)
    except ValueError:
        pass

def test_always_fails():
    test_ignores_the_result()
    assert False

def test_fails_in_setup(rejected):
    pass
"""


def run(*arguments, root=ROOT):
    """Use a new process, because the runner forks and pytest's process has threads."""
    command = [sys.executable, "-m", "tests.mutants.checks", "--json", *arguments]
    environment = os.environ if root == ROOT else os.environ | {"PYTHONPATH": str(ROOT)}
    done = subprocess.run(
        command, cwd=root, env=environment, capture_output=True, text=True, timeout=_SECONDS, check=False
    )
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    assert done.returncode == bool(report["survivors"] or report["outdated"])
    return report


@pytest.fixture
def project(tmp_path):
    for directory in (ledger.KILLED, ledger.KEPT, "security_domain"):
        (tmp_path / directory).mkdir(parents=True)
    (tmp_path / "security_domain/__init__.py").touch()
    (tmp_path / FILE).write_text(SOURCE)
    (tmp_path / "test_limits.py").write_text(TESTS)
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = --disable-plugin-autoload -p pytest_timeout\n")
    return tmp_path


def record(directory, condition, text):
    (directory / "security_domain.toml").write_text(f'["{FILE}"]\n"check: {condition}" = "{text}"\n')


@pytest.mark.parametrize(
    ("condition", "mutants"),
    [
        ("a and b", ["a and b"]),
        ("a or not b", ["a", "not b"]),
        ("not (a and b)", ["not a", "not b"]),
        ("c and (a or b)", ["a", "b"]),
        ("a or a", ["a", "a #2"]),
    ],
)
def test_each_reason_for_a_rejection_is_a_mutant(project, condition, mutants):
    (project / FILE).write_text(f"def f():\n  if d: return\n  if {condition}: raise ValueError")
    assert [check.name for check in rules.Module(project, FILE).lines] == [f"f: {each}" for each in mutants]


def test_the_covered_sources_exist():
    assert [path for path in rules.PACKAGES + rules.DISK_RULE if not (ROOT / path).exists()] == []


def test_a_search_records_only_a_test_that_needs_the_check(project):
    record(project / ledger.KEPT, "number == 5", "A reason.")
    report = run("--find", "test_limits.py", root=project)
    assert (report["mutants"], report["killed"], report["kept_with_a_reason"]) == (3, 1, 1)
    assert report["survivors"] == [f"{FILE}:3: check: number > 9"]
    assert list(ledger.read(project / ledger.KILLED).values()) == ["test_limits.py::test_negative"]


@pytest.mark.parametrize(
    "test", ["negative", "ignores_the_result", "always_fails", "fails_in_setup", "is_gone"]
)
def test_a_recorded_test_must_fail_because_of_the_mutant(project, test):
    record(project / ledger.KILLED, "number > 9", f"test_limits.py::test_{test}")
    assert f"{FILE}:3: check: number > 9" in run(root=project)["survivors"]


def test_a_reason_whose_check_is_gone_fails(project):
    record(project / ledger.KEPT, "number == 6", "A reason.")
    assert run(root=project)["outdated"] == [f"{FILE}: check: number == 6"]


def test_every_check_is_listed_and_a_sample_is_killed(seed):
    report = run(f"--sample={_SAMPLE}", f"--seed={seed}")
    assert report["survivors"] + report["outdated"] == [], "see tests/mutants/checks/README.md"
    assert report["killed"] == _SAMPLE


@pytest.mark.soak
@pytest.mark.timeout(_SECONDS + 100)
def test_no_mutant_of_a_check_survives():
    report = run()
    assert report["survivors"] + report["outdated"] == []
    assert report["killed"] + report["kept_with_a_reason"] == report["mutants"]
