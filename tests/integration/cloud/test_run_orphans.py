"""A ``mhsm run`` that is killed while it starts a process does not leave that process running."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys

import pytest

from hsm_pool.node.process_control.processes import is_running
from tests.support.running_pool import until

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]

SLOW_SETPRIV = """#!/bin/sh
case "$*" in *{marker}*)
    echo $$ >{directory}/new; mv {directory}/new {directory}/started
    read -r _ <{directory}/continue
esac
exec {setpriv} "$@"
"""


def command(pool, *arguments):
    return [sys.executable, "-m", "hsm_pool.cli", "run", f"--data-dir={pool.directory}", *arguments]


@pytest.mark.parametrize("marker", ["sleep", "hsm_pool.cloud.gateway"])
def test_a_process_ends_although_its_parent_was_killed_before_setpriv_ran(pool, tmp_path, marker):
    setpriv = tmp_path / "setpriv"
    setpriv.write_text(
        SLOW_SETPRIV.format(marker=marker, directory=tmp_path, setpriv=shutil.which("setpriv"))
    )
    setpriv.chmod(0o755)
    os.mkfifo(tmp_path / "continue")
    variables = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    with (tmp_path / "continue").open("r+b", buffering=0) as proceed:
        with subprocess.Popen(
            command(pool, "--allow-host=example.com", "sleep", "600"), env=variables
        ) as run:
            try:
                until((tmp_path / "started").exists, 60, "setpriv")
            finally:
                run.kill()
        child = int((tmp_path / "started").read_text())
        proceed.write(b"\n")
        try:
            until(lambda: not is_running(child), 20, "the end of the child")
        finally:
            if is_running(child):
                os.kill(child, signal.SIGKILL)


def test_the_program_keeps_variables_that_a_shell_would_drop(pool):
    variables = {**os.environ, "Logging:Level": "debug"}
    printed = subprocess.check_output(command(pool, "printenv", "Logging:Level"), env=variables, timeout=120)
    assert printed == b"debug\n"
