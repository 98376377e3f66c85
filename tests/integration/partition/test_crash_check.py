"""A test or a chaos run fails if a partition's thread fails, although the pool heals itself."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest

from tests.support.running_pool import ROOT

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]

_SITECUSTOMIZE = """
import pathlib, sys, threading, time

def fail_on_request():
    request = pathlib.Path(sys.orig_argv[-1]).with_name("partition") / "crash"
    while not request.exists():
        time.sleep(0.05)
    request.unlink()
    raise ZeroDivisionError

def start_after(thread, start=threading.Thread.start):
    start(thread)
    if thread.name == "lifecycle":
        threading.Thread(target=fail_on_request, name="planted", daemon=True).start()

threading.Thread.start = start_after
"""
_TESTS = """
import shutil

import pytest

from hsm_pool.tools.chaos import Plan, Verdict, run
from tests.support.running_pool import RunningPool, until

pytestmark = pytest.mark.pool

@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    pool = RunningPool(tmp_path_factory.mktemp("pool") / "data", attended=False, options=("--activate",))
    yield pool
    pool.down()
    shutil.rmtree(pool.directory)

def crash(pool):
    pool.await_states(["SERVING"] * 3)
    before = pool.process_id(1, "partition")
    (pool.directory / "nodes/1/partition/crash").touch()
    until(lambda: pool.process_id(1, "partition") not in (before, None), 60, "the restart")

def test_unexpected(pool):
    crash(pool)

def test_after_an_earlier_crash(pool):
    pass

@pytest.mark.failed_thread("planted failed with ZeroDivisionError")
def test_expected_during_a_chaos_run(pool):
    plan = Plan(("cryptography",), (), seconds=1)
    result = run(plan, pool.directory, say=lambda text: "final checks" in text and crash(pool))
    assert result.verdict is Verdict.INVALID
    (reason,) = result.reasons
    assert "a partition crashed: thread planted failed with ZeroDivisionError" in reason

@pytest.mark.failed_thread("KeyError")
def test_other_failure_in_a_deleted_pool(pool):
    crash(pool)
"""


def test_only_an_unexpected_crash_fails_a_test(tmp_path):
    (tmp_path / "site").mkdir()
    (tmp_path / "site/sitecustomize.py").write_text(_SITECUSTOMIZE)
    (tmp_path / "test_crashes.py").write_text(_TESTS)
    options = ["-c", ROOT / "pyproject.toml", "--rootdir=.", "--basetemp=temporary", "-p", "tests.conftest"]
    output = subprocess.run(
        [sys.executable, "-m", "pytest", *options, "test_crashes.py"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": f"{tmp_path / 'site'}:{ROOT}"},
        capture_output=True,
        text=True,
        check=False,
    ).stdout
    assert "4 passed" in output, output
    failed = re.findall(r"^ERROR \S*::(\w+)", output, re.MULTILINE)
    assert failed == ["test_unexpected", "test_other_failure_in_a_deleted_pool"], output
    assert "nodes/1/logs: thread planted failed with ZeroDivisionError at " in output
