"""A node reports a curable condition only if it can finish the replacement, and only while it lasts."""

from __future__ import annotations

import itertools
import os
import shutil
import threading
from dataclasses import replace
from types import SimpleNamespace

import pytest

from hsm_pool.common.health.node_condition import LocalState, NodeCondition, NodeReport, ObstacleKind
from hsm_pool.data_directory import node_settings
from hsm_pool.node.etcd.disk_rule import Disk, Record, State
from hsm_pool.node.node_agent import condition_rule, condition_watch, repair_obstacles
from hsm_pool.node.node_agent.condition_rule import Facts
from hsm_pool.node.node_agent.condition_watch import ConditionWatch
from hsm_pool.node.node_agent.repair_obstacles import ObstacleCheck
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.partition.sandbox import node_paths
from hsm_pool.partition.sandbox.confinement import HeldFiles
from tests.support.file_systems import mounted, protected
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
    free.free = (272 + 3 * database_mib + 80 * neighbors) * MIB
    assert check.find() is None
    free.free -= 1
    assert check.find().kind == ObstacleKind.NO_SPACE


def test_a_node_without_a_member_needs_little_space(directory, free):
    free.free = 20 * MIB
    assert ObstacleCheck(replace(node(directory, 1), store_member=None)).find() is None


@needs_mounts
@pytest.mark.parametrize(("size", "is_obstacle"), [("1g", False), ("200m", True)])
def test_a_store_on_its_own_volume_needs_the_space_there(directory, size, is_obstacle):
    check = ObstacleCheck(node(directory, 1))
    with mounted(directory / "store", "tmpfs", f"size={size}"):
        obstacle = check.find()
    full = (ObstacleKind.NO_SPACE, "the disk of nodes/0/store has less than 272 MiB free")
    assert obstacle == (full if is_obstacle else None)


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


@pytest.mark.parametrize(
    ("total", "available", "is_obstacle"),
    [(1000, 100, False), (1000, 99, True), (1000, 0, True), (0, 0, False), (5000, -1, False)],
)
def test_a_replacement_needs_inodes(directory, free, monkeypatch, total, available, is_obstacle):
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_files=total, f_favail=available))
    assert (ObstacleCheck(node(directory, 1)).find() is not None) is is_obstacle


@needs_mounts
@pytest.mark.parametrize("attribute", ["immutable", "append-only"])
@pytest.mark.parametrize("name", [".", "store", "partition", "admission.json"])
def test_a_protected_file_or_directory_is_an_obstacle(directory, free, name, attribute):
    check = ObstacleCheck(node(directory, 1))
    (directory / "admission.json").touch()
    with protected(directory / name, attribute):
        assert check.find().kind == ObstacleKind.NOT_WRITABLE
    assert check.find() is None


def test_the_check_removes_neither_an_empty_directory_nor_a_link(directory, free):
    check = ObstacleCheck(node(directory, 1))
    (directory / "admission.json").touch()
    (directory / "store/left-behind").unlink()
    (directory / "partition").rename(directory / "elsewhere")
    (directory / "partition").symlink_to("elsewhere")
    before = set(directory.rglob("*"))
    assert check.find() is None
    assert set(directory.rglob("*")) == before


@pytest.mark.slow
@pytest.mark.parametrize("name", ["pki/store-peer.key", "pki/peer.crt", "platform/platform.key"])
@pytest.mark.parametrize("is_older_than_agent", [False, True])
def test_an_invalid_identity_is_an_obstacle_until_it_is_restored(tmp_path, free, name, is_older_than_agent):
    provision(tmp_path / "pool", NewPool(attended=False, recoverable_days=7, etcd_binary="/bin/true"))
    settings = node_settings.agent(tmp_path / "pool", 1)
    files = node_paths.find(
        node_paths.Purpose.NEEDED_TO_START, node_settings.partition(tmp_path / "pool", 1), settings
    )
    file = tmp_path / "pool/nodes/1" / name
    intact = file.read_bytes()
    check = ObstacleCheck(settings, files)
    file.write_text("garbage")
    if is_older_than_agent:
        check = ObstacleCheck(settings, files)
    check.check_identity([None], is_needed=is_older_than_agent)
    assert check.find().message.startswith(f"nodes/1/{name} is invalid: ")
    file.write_bytes(intact)
    check.check_identity([None], is_needed=False)
    assert check.find() is None


@pytest.mark.parametrize("outputs", [[None], ["", None], [None, ""]])
def test_a_check_that_fails_is_an_obstacle_until_it_succeeds(directory, free, monkeypatch, outputs):
    monkeypatch.setattr(repair_obstacles, "_QUERY_INTERVAL_SECONDS", 0)
    monkeypatch.setattr(repair_obstacles.processes, "output_of", lambda _, user, __: outputs[user])
    users = range(len(outputs))
    check = ObstacleCheck(node(directory, 1))
    check.check_identity(users, is_needed=True)
    assert check.find().kind == ObstacleKind.CHECK_FAILED
    outputs = [""] * len(outputs)
    check.check_identity(users, is_needed=False)
    assert check.find() is None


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
