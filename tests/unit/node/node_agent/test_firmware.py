"""G5: an image that crashes or hangs before it serves is rolled back, and the agent logs it."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from hsm_pool.common import settings as settings_module
from hsm_pool.common.settings import NodeSettings
from hsm_pool.node.node_agent import agent
from hsm_pool.node.process_control.processes import Child, minimal_environment
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.partition.firmware.failures import Failure
from hsm_pool.partition.firmware.running import running
from hsm_pool.partition.firmware.slots import INSTALLED, STARTS_MAX, Slots
from tests.unit.node.node_agent.running_agent import SECONDS_MAX, Lines, write_fake_etcd
from tests.unit.partition.firmware.publisher import Publisher

pytestmark = pytest.mark.slow

AGENT = """
import sys
from hsm_pool.node import __main__
from hsm_pool.node.node_agent import agent
agent.START_SECONDS, agent._LOOP_SECONDS = float(sys.argv[2]), 0.1
agent._PARTITION_BACKOFF_SECONDS = 0.05, 0.05
sys.argv = ["node_agent", "--settings", sys.argv[1]]
sys.exit(__main__.main())
"""
"""The real agent, with short timeouts."""
HANGS = "import time\ntime.sleep(120)\n"
ENDS = "import sys\nsys.exit(3)\n"


@pytest.fixture
def node(tmp_path: Path) -> Path:
    """A node of a pool with a firmware repository, whose etcd member is an idle script."""
    (tmp_path / "publisher").mkdir()
    publisher = Publisher(tmp_path / "publisher")
    member = tmp_path / "member"
    write_fake_etcd(member)
    new_pool = NewPool(
        attended=True,
        recoverable_days=90,
        etcd_binary=str(member),
        firmware_repository=publisher.directory,
    )
    provision(tmp_path / "data", new_pool)
    return tmp_path / "data" / "nodes" / "0"


def image(node: Path, version: int, program: str) -> None:
    """Install an image whose partition is a test program; it is not measured here."""
    package = node / "firmware" / "images" / str(version) / "hsm_pool" / "partition"
    package.mkdir(parents=True)
    for directory in (package.parent, package):
        (directory / "__init__.py").write_text("")
    (package / "__main__.py").write_text(program)


@pytest.mark.parametrize(("program", "exit_code"), [(ENDS, 3), (HANGS, -9)], ids=["ends", "hangs"])
def test_an_image_that_does_not_serve_is_rolled_back(node: Path, program: str, exit_code: int) -> None:
    """After one hang or three exits the previous image starts instead; each exit is in the agent's log."""
    image(node, 7, program)
    slots = Slots(node / "firmware")
    slots.activate(7, running().measurement)
    reader, writer = os.pipe()
    # A program that exits by itself gets a long startup timeout.
    start_seconds = "0.2" if program is HANGS else "600"
    command = [sys.executable, "-c", AGENT, str(node / "node.json"), start_seconds]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=writer) as process:
        os.close(writer)
        try:
            lines, seen = Lines(reader), []
            deadline = time.monotonic() + SECONDS_MAX
            while not seen or seen[-1]["event"] != "firmware given up":
                assert time.monotonic() < deadline, "it is not given up"
                seen.append(json.loads(lines.next()))
        finally:
            process.kill()
            os.close(reader)
            process.wait()
    exits = [event for event in seen if event["event"] == "exited" and event["name"] == "partition"]
    assert [(event["exit_code"], event["firmware_version"]) for event in exits] == [(exit_code, 7)] * (
        1 if program is HANGS else STARTS_MAX
    )
    timeouts = [event for event in seen if event["event"] == "firmware start timed out"]
    assert len(timeouts) == (program is HANGS)
    last = seen[-1]
    assert (last["version"], last["starts"], last["back_to"]) == (7, STARTS_MAX, INSTALLED)
    assert (slots.active().version, slots.active().failed) == (INSTALLED, 7)
    assert slots.failure() is (Failure.TIMED_OUT if program is HANGS else Failure.CRASHED)


def test_a_partition_hangs_only_if_it_neither_serves_nor_waits_in_time(node: Path) -> None:
    """A locked or drained partition, or one without a store, is left alone however long that takes."""
    settings = settings_module.load(NodeSettings, node / "node.json")
    image(node, 7, HANGS)
    slots = Slots(node / "firmware")
    child = Child("partition", [sys.executable, "-c", HANGS], None, (0.05, 3.0))
    slots.activate(7, running().measurement)
    assert not agent.hangs(settings, child), "it does not run"
    child.start()
    try:
        slots.starting()
        assert not agent.hangs(settings, child), "it is still starting"
        child.started_at -= agent.START_SECONDS
        assert agent.hangs(settings, child)
        slots.note_waiting()
        assert not agent.hangs(settings, child)
        slots.starting()
        assert agent.hangs(settings, child)
        slots.confirm(7)
        assert not agent.hangs(settings, child)
    finally:
        child.kill()


def test_the_age_of_the_previous_process_does_not_count_against_a_new_image(node: Path) -> None:
    settings = settings_module.load(NodeSettings, node / "node.json")
    image(node, 7, HANGS)
    slots = Slots(node / "firmware")
    child = Child("partition", [sys.executable, "-c", HANGS], None, (0.05, 3.0))
    child.start()
    try:
        child.started_at -= agent.START_SECONDS
        slots.activate(7, running().measurement)
        agent._kill_if_hung(settings, child, INSTALLED)
        assert not child.reap()
        assert slots.starting() == slots.path(7)
    finally:
        child.kill()


def test_a_lost_firmware_directory_does_not_undo_a_patch(node: Path) -> None:
    settings = settings_module.load(NodeSettings, node / "node.json")
    image(node, 7, ENDS)
    Slots(node / "firmware").activate(7, running().measurement)
    patched = agent.partition_command(settings)
    shutil.rmtree(node / "firmware")
    assert agent.partition_command(settings) == patched
    assert Slots(node / "firmware").installed_measurement() == running().measurement


@pytest.mark.parametrize(
    ("value", "expected"), [("360", "240 360000 6"), ("1", "60 90000 4"), ("x", "60 90000 4")]
)
def test_the_start_timeout_extends_the_limits_of_child_processes(monkeypatch, value, expected) -> None:
    monkeypatch.setenv("MHSM_START_TIMEOUT", value)
    program = (
        "from fabric_controller import planner; from hsm_pool.node.node_agent import agent;"
        "print(round(agent.START_SECONDS), planner.STALL_TIMEOUT_MS, planner.ATTEMPTS_MAX, end='')"
    )
    assert (
        subprocess.check_output([sys.executable, "-c", program], env=minimal_environment(), text=True)
        == expected
    )
