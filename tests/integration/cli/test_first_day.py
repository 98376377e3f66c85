"""Problems that a new user meets: an interrupted start, a moved or copied pool, a port that is in use.

The processes are real. Each command that fails must name the cause and the next step.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from hsm_pool.cli.pool import status_command
from hsm_pool.client.connection import load_connection
from hsm_pool.node.process_control.process_facts import supervisor_process_id
from hsm_pool.status import inspection
from tests.support.interrupted_command import start_module
from tests.support.running_pool import mhsm, until
from tests.unit.node.node_agent.running_agent import write_fake_etcd

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.timeout(600)]


def starting(directory: Path) -> int:
    """Wait until a pool's supervisor begins to start processes, and return its process ID."""

    def supervisor() -> int | None:
        return supervisor_process_id(directory) if (directory / "connection.json").exists() else None

    return until(supervisor, 120, "a pool that is starting")


@pytest.fixture
def workspace(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A parent directory for pools, which are stopped after the test."""
    directory = tmp_path_factory.mktemp("first-day")
    yield directory
    for pool in directory.iterdir():
        mhsm("down", "--data-dir", str(pool), check=False)


@pytest.fixture
def running(workspace: Path) -> Path:
    """The data directory of a running pool."""
    directory = workspace / "running"
    mhsm("up", "--attended", "--data-dir", str(directory))
    return directory


@pytest.fixture
def endless_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Provide an etcd that never responds, so that a pool stays in the starting state."""
    programs = tmp_path / "programs"
    programs.mkdir()
    write_fake_etcd(programs / "etcd")
    (programs / "etcd").chmod(0o755)
    monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")


@contextlib.contextmanager
def silent_partitions(directory: Path) -> Iterator[None]:
    """Pause a pool's partitions (SIGSTOP) as soon as they run, until the block ends."""

    def found() -> list[int] | None:
        ids = [entry.process_ids["partition"] for entry in load_connection(directory).partitions]
        return [number for number in ids if number] if all(ids) else None

    stopped = until(found, 120, "three partitions")
    for number in stopped:
        os.kill(number, signal.SIGSTOP)
    try:
        yield
    finally:
        for number in stopped:
            os.kill(number, signal.SIGCONT)


def processes_of(directory: Path) -> list[str]:
    """Return the command lines of the processes that mention a directory."""
    found = []
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):  # the process has just exited
            found.append(file.read_bytes().replace(b"\0", b" ").decode(errors="replace"))
    return [line for line in found if str(directory) in line]


@pytest.mark.usefixtures("endless_start")
def test_an_interrupted_start_stops_its_processes_and_keeps_the_directory(
    workspace: Path, monkeypatch
) -> None:
    created = workspace / "made"
    command = start_module("hsm_pool.cli", "up", "--data-dir", str(created))
    starting(created)
    with silent_partitions(created):
        paused = mhsm("status", "--data-dir", str(created), check=False)
        # Partitions that are still starting are just as silent, but are not paused.
        monkeypatch.setattr(inspection, "process_state", lambda _: "running")
        slow = CliRunner().invoke(status_command.status, ["--data-dir", str(created)])
    assert len(processes_of(created)) > 3
    assert "the pool is starting" in slow.stdout
    assert "the pool is starting" not in paused.stdout
    assert "mhsm kill 0 --signal CONT" in paused.stdout + paused.stderr
    command.send_signal(signal.SIGINT)
    _, stderr = command.communicate(timeout=120)
    assert command.returncode == 130, stderr
    assert "interrupted: the pool is stopped; no data is lost" in stderr
    assert f"next: mhsm up --data-dir {created}" in stderr
    assert processes_of(created) == []
    assert (created / "pool.json").is_file()


@pytest.mark.full
def test_a_moved_pool_starts_without_its_original_paths(running: Path) -> None:
    """The original directory and the checkout with its etcd are gone; new options are not ignored."""
    original, moved = running, running.with_name("moved")
    mhsm("down", "--data-dir", str(original))
    original.rename(moved)
    for file in moved.glob("nodes/*/node.json"):
        node = json.loads(file.read_text())
        node["store_member"]["binary"] = "/gone/.etcd/etcd"
        file.write_text(json.dumps(node))
    first = start_module(
        "hsm_pool.cli", "up", "--audit-failure", "continue", "--data-dir", str(moved), "--json"
    )
    supervisor = starting(moved)
    joined = start_module("hsm_pool.cli", "up", "--data-dir", str(moved))
    assert json.loads(first.communicate(timeout=200)[0])["states"] == ["PROVISIONED"] * 3
    _, stderr = joined.communicate(timeout=200)
    assert joined.returncode == 0, stderr
    assert supervisor_process_id(moved) == supervisor
    assert not original.exists(), "nothing is written into the old place"
    for file in moved.glob("nodes/*/partition.json"):
        assert json.loads(file.read_text())["audit_failure"] == "continue"
    fixed = mhsm("up", "--keys-max", "7", "--data-dir", str(moved), check=False)
    assert "--keys-max: this pool was created with 5000; create a new pool to change that" in fixed.stderr
    runs = mhsm("up", "--traces", "127.0.0.1:4317", "--data-dir", str(moved), check=False)
    assert "the pool is running: stop it to change its settings" in runs.stderr


@pytest.mark.full
def test_starting_a_copied_pool_names_the_pool_that_uses_its_ports(running: Path) -> None:
    copy = running.with_name("copy")
    # The controller's temporary files may vanish before they are copied.
    shutil.copytree(running, copy, symlinks=True, ignore=shutil.ignore_patterns("*.new"))
    refused = mhsm("up", "--data-dir", str(copy), check=False)
    assert refused.returncode == 5
    assert f"is taken by the pool in {running}: a copied pool has the same ports" in refused.stderr
    assert supervisor_process_id(copy) is None
    result = mhsm("key", "list", "--data-dir", str(copy), check=False)
    assert (result.returncode, "it is a copy of" in result.stderr) == (5, True)


@pytest.mark.full
def test_commands_report_at_once_that_a_crashed_pool_is_not_running(running: Path) -> None:
    """If another process has since taken a port, up names both before it starts anything."""
    connection = json.loads((running / "connection.json").read_text())
    supervisor = supervisor_process_id(running)
    assert supervisor
    os.kill(supervisor, signal.SIGKILL)
    until(lambda: supervisor_process_id(running) is None, 60, "the end of the supervisor")
    result = mhsm("key", "list", "--data-dir", str(running), check=False)
    assert (result.returncode, "its supervisor has exited" in result.stderr) == (5, True)
    port = int(connection["partitions"][1]["endpoint"].rpartition(":")[2])

    def taken() -> socket.socket | None:
        try:
            return socket.create_server(("127.0.0.1", port))
        except OSError:  # the killed partition is still exiting
            return None

    with until(taken, 60, "the port of the killed partition"):
        refused = mhsm("up", "--data-dir", str(running), check=False)
    assert refused.returncode == 5
    assert f"port 127.0.0.1:{port} is taken by process {os.getpid()}" in refused.stderr
    assert supervisor_process_id(running) is None


@pytest.mark.full
@pytest.mark.usefixtures("endless_start")
@pytest.mark.parametrize(("module", "number"), [("demo", signal.SIGINT), ("rehearsal", signal.SIGTERM)])
def test_a_demo_that_is_interrupted_before_its_pool_runs_leaves_no_process(
    tmp_path: Path, module: str, number: signal.Signals
) -> None:
    kept = tmp_path / "kept"
    command = start_module(f"hsm_pool.tools.{module}", "--keep", str(kept))
    starting(kept / ("pool" if module == "demo" else "pool-a"))
    assert len(processes_of(kept)) > 2
    command.send_signal(number)
    _, stderr = command.communicate(timeout=200)
    assert command.returncode == 130, stderr
    assert f"{module}: stopped, and so" in stderr
    assert processes_of(kept) == []


@pytest.mark.full
@pytest.mark.usefixtures("endless_start")
@pytest.mark.sampled("module", "keep")
@pytest.mark.parametrize("keep", [False, True])
@pytest.mark.parametrize(("module", "pool"), [("demo", "pool"), ("rehearsal", "pool-a")])
def test_a_demo_that_is_killed_leaves_no_process_and_no_temporary_file(
    tmp_path_factory, monkeypatch, module, pool, keep
):
    root = tmp_path_factory.mktemp("killed")
    monkeypatch.setenv("TMPDIR", str(root))
    kept = root / "kept"
    with start_module(f"hsm_pool.tools.{module}", *(["--keep", str(kept)] if keep else [])) as command:
        starting(until(lambda: next(root.glob(f"*/{pool}"), None), 120, "a data directory"))
        command.kill()
    until(lambda: not processes_of(root), 120, "the end of the pool")
    assert not list(root.glob(f"mhsm-{module}-*"))
    assert (kept / pool).exists() == keep
