"""``--full --resume`` runs each test once on a commit, and hides no failure from a release."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys

import pytest

from tests.support.run_record import DURATIONS, RECORDS, Record, append
from tests.support.running_pool import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("git"), reason="requires Git")]

MODULE = """
import os, pytest
BROKEN = bool(os.environ["BROKEN"])

@pytest.fixture(autouse=True)
def logged(request):
    with open("ran.log", "a") as log: print(request.node.name.removeprefix("test_"), file=log)
@pytest.fixture
def cleanup(): yield; assert not BROKEN

def test_passes(): pass
def test_call(): assert not BROKEN
def test_teardown(cleanup): pass
def test_skipped():
    if BROKEN: pytest.skip()
def test_interrupted():
    if BROKEN: raise KeyboardInterrupt
"""
FULL_MINUTES_MAX = 150
ALL = ["passes", "call", "teardown", "skipped", "interrupted"]
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
"""In a Git hook, those variables name the real repository."""


class Project:
    """A Git repository with one test module."""

    def __init__(self, directory):
        self.directory = directory
        self.output = ""
        (directory / ".gitignore").write_text("build\n__pycache__\n*.log\n")
        (directory / "pytest.ini").touch()
        (directory / "test_a.py").write_text(MODULE)
        for name in ("scripts/release", "tests/support/run_record.py", DURATIONS):
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, directory / name)
        self.commit()

    def commit(self):
        git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.invalid"]
        for arguments in ("init", "add .", "commit --no-gpg-sign --no-verify --message=test"):
            subprocess.run([*git, *arguments.split()], cwd=self.directory, env=ENVIRONMENT, check=True)

    def run(self, *options, broken=False):
        """Return pytest's exit code and the tests that started."""
        log = self.directory / "ran.log"
        log.write_text("")
        plugins = ["--disable-plugin-autoload", "-ptests.selection", "-ptests.support.resume"]
        completed = subprocess.run(
            [sys.executable, "-P", "-m", "pytest", *plugins, "--full", *options],
            cwd=self.directory,
            env={**ENVIRONMENT, "PYTHONPATH": str(ROOT), "BROKEN": "yes" if broken else ""},
            capture_output=True,
            text=True,
            check=False,
        )
        self.output = completed.stdout
        return completed.returncode, log.read_text().split()

    def release(self, step="check"):
        """Return whether ``scripts/release`` succeeds."""
        completed = subprocess.run(
            [self.directory / "scripts/release", step],
            env={**ENVIRONMENT, "PYTHON": sys.executable},
            capture_output=True,
            text=True,
            check=False,
        )
        self.output = completed.stderr
        return completed.returncode == 0

    def follow_advice(self):
        """Run the commands that a failing check prints, and return the tests that started in each."""
        assert not self.release()
        commands = [shlex.split(line) for line in self.output.splitlines() if line.startswith("next: ")]
        assert all(command[1:3] == ["./scripts/test", "--full"] for command in commands)
        return [self.run(*command[3:])[1] for command in commands]


def test_a_failure_counts_until_it_is_retried_explicitly_and_stays_listed(tmp_path):
    project = Project(tmp_path)
    resume = ("--resume", "-pxdist.plugin", "-n1")
    assert project.run(broken=True) == (pytest.ExitCode.INTERRUPTED, ALL)
    assert project.run(*resume) == (pytest.ExitCode.TESTS_FAILED, ["skipped", "interrupted"])
    assert "failed: test_a.py::test_call\nfailed: test_a.py::test_teardown\n" in project.output
    assert project.run("-k", "call or teardown") == (pytest.ExitCode.OK, ["call", "teardown"])
    assert project.run(*resume) == (pytest.ExitCode.OK, [])
    assert "failed, then passed: test_a.py::test_call" in project.output


def test_results_count_only_for_an_unchanged_commit(tmp_path):
    project = Project(tmp_path)
    assert project.run("--resume") == (pytest.ExitCode.OK, ALL)
    assert project.run("--resume", "-k", "misspelled") == (pytest.ExitCode.NO_TESTS_COLLECTED, [])
    (tmp_path / "new.py").touch()
    assert project.run("--resume") == (pytest.ExitCode.USAGE_ERROR, [])
    project.commit()
    assert project.run("--resume") == (pytest.ExitCode.OK, ALL)


def test_a_release_demands_every_result_of_an_interrupted_run_on_its_commit(tmp_path):
    project = Project(tmp_path)
    assert not project.release("build")
    assert "next: ./scripts/test --full --resume\n" in project.output
    project.run("--seed=7", "-pxdist.plugin", "-n1", "-k", "passes")
    assert not project.release()
    assert "1 passed, 0 failed, 4 without a result" in project.output
    project.run("--seed=7", "--resume", broken=True)
    assert not project.release("durations")
    assert "skipped: test_a.py::test_skipped" in project.output
    assert "not run: test_a.py::test_interrupted" in project.output
    assert project.follow_advice() == [["call", "teardown"], ["skipped", "interrupted"]]
    assert project.release()
    assert "5 passed" in project.output and "min in 4 runs" in project.output
    assert "failed, then passed: test_a.py::test_call" in project.output
    assert project.release("durations")
    assert (tmp_path / DURATIONS).read_text() != (ROOT / DURATIONS).read_text()
    project.commit()
    assert not project.release()


@pytest.mark.full
@pytest.mark.parametrize(
    "options",
    [
        "-k passes",
        "--shard=1/2",
        "--shard=2/2",
        "test_a.py",
        "--ignore=test_a.py",
        "--deselect=test_a.py",
        "--co",
    ],
)
def test_a_partial_run_proves_a_release_only_with_the_remainder(tmp_path, options):
    project = Project(tmp_path)
    (tmp_path / "test_other_shard.py").write_text("def test_b(): pass")
    project.commit()
    _, first = project.run(*options.split())
    (second,) = project.follow_advice()
    assert sorted(first + second) == sorted(ALL)
    assert project.release()


@pytest.mark.full
@pytest.mark.parametrize("action", ["pytest.skip(allow_module_level=True)", "raise ImportError"])
def test_a_module_that_is_not_collected_prevents_a_release(tmp_path, action):
    project = Project(tmp_path)
    (tmp_path / "test_b.py").write_text(
        f"import os, pytest\nif os.environ['BROKEN']: {action}\ndef test_b(): pass"
    )
    project.commit()
    project.run("--continue-on-collection-errors", "-k", "passes", broken=True)
    project.run("test_a.py")
    assert project.follow_advice() == [[]]
    assert project.release()


@pytest.mark.full
def test_no_result_is_recorded_while_the_checkout_differs(tmp_path):
    project = Project(tmp_path)
    (tmp_path / "conftest.py").write_text(
        "from tests.support import resume\nresume._CHECK_SECONDS = 0\n"
        "def pytest_runtest_call(item):\n    if item.name == 'test_skipped': open('new.py', 'w').close()\n"
    )
    project.commit()
    assert project.run() == (pytest.ExitCode.OK, ALL)
    assert not project.release()
    assert "3 passed, 0 failed, 2 without a result" in project.output


def test_the_duration_includes_a_killed_run_and_each_group_counts_its_latest_results(tmp_path):
    first, second = (tmp_path / RECORDS / name for name in ("1.jsonl", "2.jsonl"))
    append(first, test="a", outcome="failed", group="module", seconds=50, elapsed=55)
    append(first, test="b", outcome="passed", group="module", seconds=4, elapsed=60)
    first.write_text(first.read_text() + '{"test": "c", "outc')
    append(second, test="a", outcome="passed", group="module", seconds=20, elapsed=30)
    record = Record.read(first.parent)
    assert "1.5 min in 2 runs" in record.summary()
    assert record.slowest_groups() == "    24 s  module\n"


@pytest.mark.xfail(strict=True, raises=AssertionError, reason="--full exceeds its limit; see testing.md")
def test_the_recorded_durations_of_a_full_run_fit_its_limit():
    """Two processes run the pools. The groups with two pools block both, about as long as the third runs."""
    seconds = sum(int(line.split()[0]) for line in (ROOT / DURATIONS).read_text().splitlines())
    assert seconds / 2 / 60 <= FULL_MINUTES_MAX, "mark the largest tables as sampled"
