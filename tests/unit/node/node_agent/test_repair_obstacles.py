"""A node reports a curable condition only if it can finish the replacement, and only while it lasts."""

from __future__ import annotations

import itertools
import shutil
import subprocess
import threading
from dataclasses import replace
from types import SimpleNamespace

import pytest

from hsm_pool.common.health.node_condition import LocalState, NodeCondition, NodeReport, ObstacleKind
from hsm_pool.node.etcd.disk_rule import Disk, Record, State
from hsm_pool.node.node_agent import condition_rule, condition_watch, repair_obstacles
from hsm_pool.node.node_agent.condition_rule import Facts
from hsm_pool.node.node_agent.condition_watch import ConditionWatch
from hsm_pool.node.node_agent.repair_obstacles import ObstacleCheck
from hsm_pool.partition.sandbox.confinement import HeldFiles
from tests.support.kernel import needs_mounts
from tests.support.running_pool import until
from tests.unit.node.node_agent.node_directory import node

MIB = 1024 * 1024
INTACT = Disk(State.TRUSTED, 0, Record(0, 5), has_own_machine=False)


@pytest.fixture
def directory(tmp_path):
    directory = tmp_path / "with space/nodes/0"
    directory.mkdir(parents=True)
    return directory


@pytest.fixture
def free(monkeypatch):
    usage = SimpleNamespace(free=10_000 * MIB)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    return usage


@pytest.mark.parametrize(("neighbors", "database_mib"), list(itertools.product((0, 2), (1, 40, 4096))))
def test_the_space_covers_the_others_database_and_the_neighbors(
    directory, free, monkeypatch, neighbors, database_mib
):
    for index in range(neighbors):
        directory.with_name(str(index + 1)).mkdir()
    monkeypatch.setattr(repair_obstacles.processes, "output_of", lambda *_: str(database_mib * MIB))
    check = ObstacleCheck(node(directory, 1))
    check.note_database(0)  # the failed member's own file says nothing
    check.query_database()
    free.free = (144 + database_mib + 80 * neighbors) * MIB
    assert check.find() is None
    free.free -= 1
    assert check.find().kind == ObstacleKind.NO_SPACE


def test_a_node_without_a_member_needs_little_space(directory, free):
    free.free = 20 * MIB
    assert ObstacleCheck(replace(node(directory, 1), store_member=None)).find() is None


@needs_mounts
@pytest.mark.parametrize(("name", "is_obstacle"), [("store", True), ("partition", True), (".", False)])
def test_a_bind_mount_cannot_be_moved_aside(directory, free, name, is_obstacle):
    check = ObstacleCheck(node(directory, 1))
    subprocess.run(["mount", "--bind", directory / name, directory / name], check=True)
    try:
        obstacle = check.find()
    finally:
        subprocess.run(["umount", directory / name], check=True)
    assert (obstacle and obstacle.kind) == (ObstacleKind.MOUNT_POINT if is_obstacle else None)
    assert check.find() is None


def test_a_deleted_directory_is_named_and_needs_a_new_agent_once_it_is_back(directory, free, tmp_path):
    settings = node(directory, 1)
    key = directory / "peer.key"
    key.write_text("key")
    check = ObstacleCheck(settings, [str(key)], HeldFiles([directory]))
    assert check.find() is None
    moved = directory.rename(tmp_path / "moved")
    assert check.find() == (
        ObstacleKind.FILE_MISSING,
        "nodes/0/peer.key, which the node's settings name, is missing or empty",
    )
    shutil.copytree(moved, directory)
    assert check.find().kind == ObstacleKind.AGENT_OUTDATED
    assert ObstacleCheck(settings, [str(key)], HeldFiles([directory])).find() is None


@pytest.fixture
def start_watch(directory, free, monkeypatch):
    monkeypatch.setattr(condition_watch.inner_channels, "credentials", lambda _: None)
    channel = SimpleNamespace(unary_unary=lambda *_, **__: None, close=lambda: None)
    monkeypatch.setattr(condition_watch.inner_channels, "open_channel", lambda *_: channel)
    monkeypatch.setattr(condition_watch, "_ROUND_SECONDS", 0.01)
    watches = []

    def start(collect):
        monkeypatch.setattr(ConditionWatch, "_collect", lambda _: collect())
        settings = replace(node(directory, 1), store_member=None)
        watches.append(ConditionWatch(settings, "", None, ObstacleCheck(settings)))
        return watches[-1]

    yield start
    for watch in watches:
        watch.close()


def await_condition(watch, condition):
    until(lambda: watch.current().condition is condition, 10, condition.name)


def test_the_repair_is_offered_once_the_obstacle_has_gone(start_watch, free):
    free.free = 0
    watch = start_watch(lambda: Facts(INTACT, LocalState.LOST))
    await_condition(watch, NodeCondition.NEEDS_OPERATOR)
    assert watch.current().obstacle.kind == ObstacleKind.NO_SPACE
    free.free = 1000 * MIB
    await_condition(watch, NodeCondition.DATA_LOST)


@pytest.mark.parametrize("fault", ["raises", "blocks"])
def test_a_report_does_not_outlive_its_checks(start_watch, monkeypatch, fault):
    is_faulty = threading.Event()
    released = threading.Event()

    def collect():
        if is_faulty.is_set():
            if fault == "raises":
                raise RuntimeError
            released.wait()
        return Facts(INTACT, LocalState.LOST)

    watch = start_watch(collect)
    await_condition(watch, NodeCondition.DATA_LOST)
    is_faulty.set()
    if fault == "blocks":
        monkeypatch.setattr(condition_rule, "EVIDENCE_SECONDS", 0.05)
    try:
        until(lambda: watch.current() == NodeReport(), 10, "an empty report")
    finally:
        released.set()
