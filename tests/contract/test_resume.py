"""``--full --resume`` runs each test once on a commit, and hides no failure."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys

import pytest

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
            [sys.executable, "-m", "pytest", *plugins, "--full", *options],
            cwd=self.directory,
            env={**ENVIRONMENT, "PYTHONPATH": str(ROOT), "BROKEN": "yes" if broken else ""},
            capture_output=True,
            text=True,
            check=False,
        )
        self.output = completed.stdout
        return completed.returncode, log.read_text().split()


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
