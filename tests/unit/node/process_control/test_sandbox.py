"""The controller's bubblewrap sandbox: what it can read, and when its command does not start."""

import os
import subprocess
from pathlib import Path

import pytest

import fabric_controller
from hsm_pool.node.process_control import sandbox
from hsm_pool.node.process_control.processes import is_running
from hsm_pool.node.process_control.sandbox import await_sandbox, wrap_in_sandbox
from tests.support.kernel import needs_bubblewrap
from tests.support.running_pool import until

pytestmark = [pytest.mark.needs("test"), needs_bubblewrap]


def test_the_command_runs_and_its_process_id_is_reported(tmp_path):
    command = wrap_in_sandbox(["touch", str(tmp_path / "ran")], tmp_path, None)
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert await_sandbox(process.stdout.fileno()) > 1
        assert process.wait(60) == 0
    assert (tmp_path / "ran").exists()


def test_a_sandbox_that_fails_to_start_reports_no_process(tmp_path):
    command = wrap_in_sandbox(["true"], tmp_path, None)
    command.insert(command.index("--info-fd"), "--no-such-option")
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert await_sandbox(process.stdout.fileno()) is None


def test_no_process_survives_if_bubblewrap_is_killed_right_after_the_start(tmp_path):
    command = wrap_in_sandbox(["sleep", "300"], tmp_path, None)
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        process_id = await_sandbox(process.stdout.fileno())
        assert is_running(process_id)
        process.kill()
        until(lambda: not is_running(process_id), 5, "the sandboxed command exits")


def test_linked_modules_are_readable_but_the_rest_of_their_package_is_not(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONPATH", raising=False)  # it would expose the whole checkout
    package = Path(fabric_controller.__file__).parent
    paths = [package / "landlock.py", package / "system_calls.py", package.parent / "hsm_pool" / "limits.py"]
    script = 'for path; do test -r "$path" && echo yes || echo no; done'
    command = ["bwrap", *sandbox._options(tmp_path), "--", "sh", "-c", script, "sh", *paths]
    completed = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)
    assert completed.stdout.split() == ["yes", "yes", "no"]


def test_the_command_does_not_run_if_the_caller_is_gone_before_the_sandbox_is_ready(tmp_path):
    blocked, release = os.pipe()
    command = wrap_in_sandbox(["touch", str(tmp_path / "ran")], tmp_path, None)
    position = command.index("--info-fd")
    command[position:position] = ["--block-fd", str(blocked)]  # holds the sandbox just before it is ready
    with subprocess.Popen(command, stdout=subprocess.PIPE, pass_fds=[blocked]) as process:
        assert any(line.strip().endswith(b"}") for line in process.stdout)
        process.stdout.close()  # as the supervisor's death would
        os.close(release)
        assert process.wait(60) != 0
    os.close(blocked)
    assert not (tmp_path / "ran").exists()
