"""G1: agents whose sandbox rules keep their partition from starting exit one at a time, to restart."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from hsm_pool.common import settings as settings_module
from hsm_pool.common.settings import NodeSettings
from hsm_pool.node.node_agent.renewal import RestartPolicy
from hsm_pool.node.process_control.processes import Child
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.partition.sandbox.confinement import HeldFiles
from tests.support.kernel import needs_landlock
from tests.support.running_pool import until
from tests.unit.node.node_agent.running_agent import AGENT, SECONDS_MAX, RunningAgent, write_fake_etcd

pytestmark = pytest.mark.slow

_SLEEPING = "import time; time.sleep(120)"
_PARTITION = f"import program; print(program.VERSION, flush=True); {_SLEEPING}"
_AGENT_WITH_SHORT_SLOTS = f"""
from hsm_pool.node.node_agent import renewal
renewal._SLOT_SECONDS, renewal._WAITING_SECONDS = 0.1, 0.01
{AGENT}
"""


@pytest.fixture(scope="module")
def settings_file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the settings of a node whose etcd member is an idle script."""
    directory = tmp_path_factory.mktemp("agent")
    member = directory / "member"
    write_fake_etcd(member)
    provision(directory / "data", NewPool(attended=True, recoverable_days=90, etcd_binary=str(member)))
    return directory / "data" / "nodes" / "1" / "node.json"


@pytest.fixture
def settings(settings_file: Path) -> NodeSettings:
    return settings_module.load(NodeSettings, settings_file)


@pytest.fixture
def others(settings: NodeSettings) -> Iterator[ExitStack]:
    """Listen on the other members' ports until the stack is closed."""
    assert settings.store_member
    with ExitStack() as listening:
        for pair in settings.store_member.initial_cluster.split(","):
            name, _, url = pair.partition("=")
            if name != settings.store_member.name:
                host, _, port = url.rpartition("/")[2].rpartition(":")
                listening.enter_context(socket.create_server((host, int(port))))
        yield listening


@pytest.fixture
def member() -> Iterator[Child]:
    """Return a store member that runs."""
    with subprocess.Popen([sys.executable, "-c", _SLEEPING]) as process:
        yield Child("store", (), None, (0.05, 3.0), process=process)
        process.kill()


@pytest.fixture
def held(tmp_path: Path) -> HeldFiles:
    """Return the files that the sandbox rules cover, one of which was replaced."""
    (tmp_path / "held").write_text("old")
    found = HeldFiles([tmp_path / "held", tmp_path, Path("/nowhere")])
    assert found.replaced() == []
    (tmp_path / "new").write_text("new")
    (tmp_path / "new").replace(tmp_path / "held")
    assert found.replaced() == [tmp_path / "held"]
    return found


def ended(failures: int) -> Child:
    """Return a partition that has exited soon after starting, the given number of times."""
    return Child("partition", (), None, (0.05, 3.0), started_at=1.0, failures=failures)


def test_the_agent_exits_only_if_a_replaced_file_blocks_its_partition(
    settings: NodeSettings, held: HeldFiles, tmp_path: Path
) -> None:
    """A partition that crash-loops for other reasons is restarted, and its etcd member left running."""
    restart = RestartPolicy(settings, held)
    assert restart.due(ended(2), None)
    assert not restart.due(ended(1), None)
    assert not RestartPolicy(settings, HeldFiles([tmp_path])).due(ended(1_000), None)
    assert not RestartPolicy(settings, None).due(ended(1_000), None)
    assert restart.wait_seconds(ended(2), 5.0) < restart.wait_seconds(ended(1), 5.0) == 5.0


def test_an_agent_never_exits_while_its_partition_runs(
    settings: NodeSettings, held: HeldFiles, member: Child
) -> None:
    """It may be the last one that has the keys."""
    running = Child("partition", (), None, (0.05, 3.0), started_at=1.0, failures=9, process=member.process)
    assert not RestartPolicy(settings, held).due(running, None)


def test_a_member_stops_only_in_its_time_slot_while_all_others_respond(
    settings: NodeSettings, held: HeldFiles, member: Child, others: ExitStack
) -> None:
    """Two at once would stop the store."""
    at = {
        moment: RestartPolicy(settings, held, lambda now=moment: now)
        for moment in (0.0, 2.0, 2.9, 3.1, 4.0, 8.5)
    }
    assert [moment for moment, restart in at.items() if restart.due(ended(2), member)] == [2.0, 2.9, 8.5]
    others.close()
    assert not at[2.0].due(ended(2), member)
    assert at[2.0].due(ended(2), None), "it has nothing to take away"


def replace(directory: Path, version: str) -> None:
    """Replace the directory with a new one that contains a program."""
    new = directory.with_name("new")
    new.mkdir()
    (new / "program.py").write_text(f"VERSION = {version!r}\n")
    shutil.rmtree(directory, ignore_errors=True)
    new.rename(directory)


@needs_landlock
def test_a_partition_starts_again_after_its_program_is_reinstalled(
    settings_file: Path,
    settings: NodeSettings,
    others: ExitStack,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The old agent cannot see the new files; it exits in its turn and the next one starts the partition."""
    code, log = tmp_path / "code", Path(settings.log_directory) / "partition.log"
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(code), *sys.path[1:]]))
    replace(code, "first")
    command = [sys.executable, "-B", "-c", _PARTITION]
    with RunningAgent(settings_file, command, _AGENT_WITH_SHORT_SLOTS) as agent:
        started = agent.reported(lambda ids: all(ids.values()))
        assert len(started) == 2, "its store member runs, too"
        until(lambda: "first" in log.read_text(), SECONDS_MAX, "the partition starts")
        replace(code, "second")
        agent.child(started["partition"]).signal(signal.SIGKILL)
        assert agent.process.wait(SECONDS_MAX) == 0
    with RunningAgent(settings_file, command) as agent:
        agent.reported(lambda ids: ids["partition"])
        until(lambda: "second" in log.read_text(), SECONDS_MAX, "the partition starts again")
