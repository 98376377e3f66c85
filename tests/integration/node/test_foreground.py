"""The ways in which ``mhsm up --foreground`` ends. test_container.py covers SIGTERM for a ready pool."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from hsm_pool.node.process_control.process_facts import supervisor_process_id
from tests.support.running_pool import SECONDS_MIN, mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.full]

Start = Callable[..., subprocess.Popen[str]]


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("foreground") / "pool"


@pytest.fixture
def start(directory: Path, tmp_path: Path) -> Iterator[Start]:
    """Starts the command, and checks afterwards that the pool has ended with it."""
    with ExitStack() as stack:

        def run(*options: str) -> subprocess.Popen[str]:
            command = [sys.executable, "-m", "hsm_pool.cli", "up", "--data-dir", str(directory), *options]
            log = stack.enter_context((tmp_path / "log").open("w"))
            variables = {**os.environ, "MHSM_FOREGROUND": "true", "MHSM_ACTIVATE": "true"}
            process = subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, stderr=log, text=True)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield run
    until(lambda: supervisor_process_id(directory) is None, SECONDS_MIN, "the supervisor's exit")


def test_sigterm_during_the_start_is_a_clean_stop(start: Start, directory: Path) -> None:
    process = start()
    until(lambda: supervisor_process_id(directory), SECONDS_MIN, "the supervisor's start")
    process.terminate()
    assert process.wait(SECONDS_MIN) == 0


@pytest.mark.parametrize(("event", "exit_code"), [("down", 0), ("supervisor killed", 1), ("killed", -9)])
def test_the_command_and_the_pool_end_together(
    start: Start, directory: Path, event: str, exit_code: int
) -> None:
    process = start()
    assert "serving" in process.stdout.readline()
    if event == "down":
        mhsm("down", "--data-dir", str(directory))
    else:
        os.kill(process.pid if event == "killed" else supervisor_process_id(directory), signal.SIGKILL)
    assert process.wait(SECONDS_MIN) == exit_code


def test_a_failure_after_the_start_stops_the_pool(start: Start, directory: Path, tmp_path: Path) -> None:
    (tmp_path / "certs/mhsm-ca.crt").mkdir(parents=True)
    assert start("--export-ca", str(tmp_path / "certs")).wait(3 * SECONDS_MIN) == 1
    assert supervisor_process_id(directory) is None
    assert "mhsm-ca.crt" in (tmp_path / "log").read_text()
