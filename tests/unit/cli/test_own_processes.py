"""mhsm kill and mhsm status after the supervisor was killed and its recorded PIDs were reused."""

from __future__ import annotations

import fcntl
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from hsm_pool.cli.pool.up.pool_start import NotStarted, PoolStart
from hsm_pool.client.connection import PoolElsewhere
from hsm_pool.node.process_control.process_facts import stop_pool, suspended_process_id
from hsm_pool.node.process_control.processes import state_of
from hsm_pool.tools import chaos
from tests.support.running_pool import until
from tests.unit.tools.ceremony_runner.helpers import make_administrator

pytestmark = pytest.mark.exhaustive

_WAITS = "import signal; print('ready', flush=True); signal.pause()"


@contextmanager
def waiting_process(*, grandchild: bool) -> Iterator[int]:
    """Run an idle process: a grandchild (as a partition is of its supervisor) or an unrelated one."""
    parent = "import subprocess, sys; child = subprocess.Popen([sys.executable, '-c', sys.argv[1]]); "
    parent += "print(child.pid, flush=True)" + ("; child.wait()" if grandchild else "")
    with subprocess.Popen(
        [sys.executable, "-c", parent, _WAITS], stdout=subprocess.PIPE, text=True
    ) as starter:
        assert starter.stdout is not None
        lines = [starter.stdout.readline().strip() for _ in range(2)]
        (process_id,) = (int(line) for line in lines if line != "ready")
        if not grandchild:
            starter.wait()
        try:
            yield process_id
        finally:
            try:
                os.kill(process_id, signal.SIGKILL)
            except ProcessLookupError:
                assert grandchild, "the stranger was killed"


@contextmanager
def left_behind(directory: Path, process_id: int, *, supervised: bool) -> Iterator[Path]:
    """Yield a data directory whose connection file lists a PID, optionally supervised by this process."""
    data_directory = make_administrator(directory).directory
    connection = json.loads((data_directory / "connection.json").read_text())
    plane = "127.0.0.1:1"
    names = ("endpoint", "peer_endpoint", "enclave_endpoint", "node_endpoint", "store_endpoint")
    connection["partitions"] = [
        {
            "index": index,
            **dict.fromkeys(names, plane),
            "data_directory": str(data_directory),
            "log_directory": str(data_directory),
            "process_ids": {"partition": process_id, "store_member": None, "node_agent": process_id},
        }
        for index in range(3)
    ]
    connection["fabric_controller"] = {"process_id": None}
    (data_directory / "connection.json").write_text(json.dumps(connection))
    lock = os.open(data_directory / "supervisor.lock", os.O_RDWR | os.O_CREAT, 0o600)
    try:
        os.write(lock, str(os.getpid()).encode())
        if supervised:
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield data_directory
    finally:
        os.close(lock)


def mhsm(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a command that may fail."""
    command = [sys.executable, "-m", "hsm_pool.cli", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def is_alive(process_id: int) -> bool:
    """Return whether a process runs: neither gone nor waiting to be reaped."""
    try:
        return "State:\tZ" not in Path(f"/proc/{process_id}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return False


@pytest.mark.parametrize("supervised", [True, False])
def test_an_unrelated_process_with_a_recorded_pid_gets_no_signal(tmp_path: Path, supervised: bool) -> None:
    """The kernel reuses PIDs: a process is ours only if the supervisor or a node agent started it."""
    with (
        waiting_process(grandchild=False) as stranger,
        left_behind(tmp_path / "pool", stranger, supervised=supervised) as directory,
    ):
        completed = mhsm("kill", "1", "--data-dir", str(directory))
        assert is_alive(stranger)
        message = "no process of partition 1 is running" if supervised else "its supervisor has exited"
        assert message in completed.stderr
        assert completed.returncode == (1 if supervised else 5)


def test_a_process_of_the_pool_gets_its_signal(tmp_path: Path) -> None:
    with (
        waiting_process(grandchild=True) as partition,
        left_behind(tmp_path / "pool", partition, supervised=True) as directory,
    ):
        completed = mhsm("kill", "1", "--data-dir", str(directory))
        assert completed.returncode == 0, completed.stderr
        until(lambda: not is_alive(partition), 60, "its end")


@pytest.mark.parametrize("command", [("down",), ("kill", "1"), ("up", "--foreground")])
def test_nothing_is_signaled_if_the_lock_is_held_in_another_container(
    tmp_path: Path, command: tuple[str, ...]
) -> None:
    """Here, the recorded id of the supervisor belongs to a process that does not hold the lock."""
    with (
        waiting_process(grandchild=False) as stranger,
        left_behind(tmp_path / "pool", stranger, supervised=True) as directory,
    ):
        (directory / "supervisor.lock").write_text(str(stranger))
        if command[0] == "up":
            with pytest.raises(NotStarted, match="the pool runs in another container"):
                PoolStart(directory, attached=True).begin()
        else:
            completed = mhsm(*command, "--data-dir", str(directory))
            assert completed.returncode == 5
            assert "the pool runs in another container" in completed.stderr
            assert "docker exec" in completed.stderr
        stop_pool(directory)
        with pytest.raises(PoolElsewhere):
            chaos.run(chaos.Plan(), directory)
        assert is_alive(stranger)


@pytest.mark.slow
def test_status_says_that_the_pool_does_not_run_when_its_supervisor_was_killed(tmp_path: Path) -> None:
    """It must not list three unreachable partitions with stale PIDs."""
    with left_behind(tmp_path / "pool", os.getpid(), supervised=False) as directory:
        completed = mhsm("status", "--data-dir", str(directory))
        assert completed.returncode == 5
        assert "mhsm: the pool is not running: its supervisor has exited\n" in completed.stderr
        assert f"next: mhsm up --data-dir {directory}\n" in completed.stderr


@pytest.mark.parametrize("is_of_pool", [False, True])
def test_only_a_suspended_process_of_the_pool_counts(tmp_path: Path, is_of_pool: bool) -> None:
    """Otherwise any local user could prevent the reuse of a pool."""
    with (
        waiting_process(grandchild=is_of_pool) as process_id,
        left_behind(tmp_path / "pool", process_id, supervised=True) as directory,
    ):
        assert suspended_process_id(directory) is None
        os.kill(process_id, signal.SIGSTOP)
        until(lambda: state_of(process_id) == "T", 60, "the suspension")
        assert (suspended_process_id(directory) == process_id) is is_of_pool


@pytest.mark.parametrize("option", ["--data-dir {}", "--data-dir={}"])
def test_stopping_a_pool_ends_only_the_command_that_starts_it(tmp_path: Path, option: str) -> None:
    with ExitStack() as stack:
        starters = []
        for name in ("pool", "pool-2"):
            words = [word.format(tmp_path / name) for word in option.split()]
            command = [sys.executable, "-c", _WAITS, "up", *words]
            starters.append(stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE)))
            stack.callback(starters[-1].kill)
            assert starters[-1].stdout.readline()
        stop_pool(tmp_path / "pool")
        assert starters[0].wait(30) == -signal.SIGTERM
        assert starters[1].poll() is None
