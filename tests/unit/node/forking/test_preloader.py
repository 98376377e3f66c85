"""The preloader becomes a supervisor, or a new interpreter does. Each supervisor here exits at once."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from hsm_pool.cli.pool.up.supervisor_launcher import SupervisorLauncher
from hsm_pool.node.process_control.process_facts import process_files, stop_pool
from hsm_pool.node.process_control.processes import is_running
from tests.support.running_pool import until

pytestmark = pytest.mark.slow

RECORD_RANDOM_VALUES = """
import os, random, traceback
from hsm_pool.node import preloader

def record(size, urandom=os.urandom):
    print(*traceback.format_stack(limit=4))
    return urandom(size)

os.urandom = random._urandom = record
for name in preloader._MODULES:
    __import__(name)
"""


def preloader_of(directory):
    def find():
        commands = process_files("cmdline").items()
        return next((process_id for process_id, command in commands if bytes(directory) in command), None)

    return until(find, 10, "the preloader")


def log_of_supervisor(launcher, tmp_path):
    with (tmp_path / "log").open("ab") as log:
        assert launcher.start([], log.fileno(), attached=False).wait(120) == 1
    *warnings, error = (tmp_path / "log").read_text().splitlines()
    assert error == f"supervisor: {tmp_path}/missing/supervisor.lock: No such file or directory"
    return warnings


def test_an_import_error_is_logged_and_a_new_interpreter_takes_over(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text("import sys; sys.modules['hsm_pool.node.__main__'] = None")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    launcher = SupervisorLauncher(tmp_path / "missing", 90)
    with launcher.preloading():
        (warning,) = log_of_supervisor(launcher, tmp_path)
    assert "using a new interpreter" in warning


def test_a_new_interpreter_replaces_a_preloader_that_was_stopped(tmp_path):
    launcher = SupervisorLauncher(tmp_path / "missing", 90)
    with launcher.preloading():
        preloader = preloader_of(tmp_path)
        stop_pool(tmp_path / "missing")
        assert os.waitid(os.P_PID, preloader, os.WEXITED | os.WNOWAIT).si_status == signal.SIGTERM
        assert log_of_supervisor(launcher, tmp_path) == []


def test_an_unused_preloader_has_no_secrets_and_is_discarded(tmp_path, monkeypatch):
    monkeypatch.setenv("AZURE_CLIENT_SECRET", "value")
    with SupervisorLauncher(tmp_path, 90).preloading():
        preloader = preloader_of(tmp_path)
        environment = until(Path(f"/proc/{preloader}/environ").read_text, 10, "its environment")
    assert "MHSM_START_TIMEOUT=90" in environment
    assert "AZURE_CLIENT_SECRET" not in environment
    assert not is_running(preloader)


def test_no_import_generates_a_random_value_that_all_forks_would_share():
    assert subprocess.check_output([sys.executable, "-c", RECORD_RANDOM_VALUES], text=True) == ""
