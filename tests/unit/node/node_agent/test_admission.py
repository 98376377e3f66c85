"""G6: an admission is applied exactly once and completely."""

from __future__ import annotations

import os
import stat
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from hsm_pool.common.settings import FirmwareSettings
from hsm_pool.node.etcd import store_member
from hsm_pool.node.etcd.disk_rule import Admitted
from hsm_pool.node.etcd.store_disk import StoreDisk
from hsm_pool.node.node_agent import partition_admission as admission
from hsm_pool.node.node_agent.partition_admission import Admission
from hsm_pool.partition.firmware.slots import Slots
from tests.support import member_logs
from tests.unit.node.node_agent.node_directory import node

NEW = Admission(1, 4, done=False)


def check(directory: Path, incarnation: int) -> None:
    """Check that the old state is moved aside and the new one holds only the incarnation."""
    assert [path.name for path in (directory / "partition").iterdir()] == ["incarnation"]
    assert (directory / "partition" / "incarnation").read_text() == str(incarnation)
    assert list((directory / "store").iterdir()) == []
    for name in ("partition", "store"):
        assert stat.S_IMODE((directory / name).stat().st_mode) == 0o700
        assert (directory / f"{name}.replaced-1" / "left-behind").read_text() == name


@pytest.mark.parametrize(("last", "next_"), [(2, 3), (17, 17)])
def test_old_state_is_moved_aside_and_the_incarnation_increases(
    tmp_path: Path, last: int, next_: int
) -> None:
    """It exceeds both the highest that this node knows and the highest that its peers have seen."""
    settings = node(tmp_path, last)
    assert admission.read(settings) == Admission(0, 0, done=True)
    admission.apply(settings, NEW)
    check(tmp_path, next_)
    assert admission.read(settings) == Admission(1, 4, done=True)


def test_deeply_nested_directories_do_not_block_a_node_start(tmp_path: Path) -> None:
    """G8: a faulty partition created them before it was replaced. At worst they are left in place."""
    settings = node(tmp_path, 1)
    inner = os.open(tmp_path / "partition", os.O_RDONLY)
    for _ in range(2 * sys.getrecursionlimit()):
        os.mkdir("d", dir_fd=inner)
        above, inner = inner, os.open("d", os.O_RDONLY, dir_fd=inner)
        os.close(above)
    os.close(inner)
    try:
        for number in range(1, 4):
            admission.apply(settings, Admission(number, 4, done=False))
        assert admission.read(settings).done
        assert (tmp_path / "partition" / "incarnation").exists()
        if sys.version_info < (3, 12):  # later versions of shutil.rmtree may remove a tree of any depth
            assert (tmp_path / "partition.replaced-1").exists()
    finally:  # pytest could not remove it
        subprocess.run(["rm", "-rf", tmp_path / "partition.replaced-1"], check=True)


def test_only_the_newest_two_replaced_directories_are_retained(tmp_path: Path) -> None:
    """G5: otherwise a controller that keeps replacing a partition fills the disk of three members."""
    settings = node(tmp_path, 1)
    (tmp_path / "store.replaced-notes").mkdir()  # not the agent's
    for number in range(1, 13):  # beyond 9, to check numeric ordering
        for name in ("partition", "store"):
            (tmp_path / name / "member" / "wal").mkdir(parents=True)
            (tmp_path / name / "member" / "wal" / "0.wal").touch(mode=0o400)
        admission.apply(settings, Admission(number, 4, done=False))
        kept = {f"{name}.replaced-{n}" for name in ("partition", "store") for n in (number - 1, number) if n}
        found = {path.name for path in tmp_path.glob("*.replaced-*")}
        assert found == kept | {"store.replaced-notes"}
        assert all((tmp_path / name / "member" / "wal" / "0.wal").exists() for name in kept)


def test_replacements_of_an_empty_disk_keep_the_last_copy_with_a_log(tmp_path: Path) -> None:
    settings = node(tmp_path, 1)
    for number in range(1, 8):
        if number <= 2:
            member_logs.create(tmp_path / "store")
        admission.apply(settings, Admission(number, 4, done=False))
    kept = {f"{name}.replaced-{number}" for name in ("partition", "store") for number in (2, 6, 7)}
    assert {path.name for path in tmp_path.glob("*.replaced-*")} == kept


def test_a_new_partition_proves_its_image_again(tmp_path: Path) -> None:
    """The image may be why the old partition died; without a new trial, replacement could never succeed."""
    settings = replace(
        node(tmp_path, 17), firmware=FirmwareSettings("repository", "root", str(tmp_path / "firmware"))
    )
    slots = Slots(tmp_path / "firmware")
    (tmp_path / "firmware" / "images" / "1").mkdir(parents=True)
    slots.activate(1, b"before")
    slots.confirm(1)
    admission.apply(settings, NEW)
    assert (slots.active().version, slots.active().confirmed) == (1, False)
    (tmp_path / "firmware" / "active.json").write_text("{")
    admission.apply(settings, replace(NEW, number=2))
    assert admission.read(settings).done, "an agent that ends would bring nothing back"


def test_a_member_joins_only_in_place_of_a_dead_one(tmp_path: Path) -> None:
    settings = node(tmp_path, 1).store_member
    assert settings is not None
    assert "--initial-cluster-state=new" in store_member.command(settings, joining=False)
    assert "--initial-cluster-state=existing" in store_member.command(settings, joining=True)


def test_a_member_has_joined_once_it_has_persisted_its_id(tmp_path: Path) -> None:
    """The new partition starts only then; if visible earlier, it could be replaced again meanwhile."""
    settings = node(tmp_path, 1)
    disk = StoreDisk(settings, 0)
    disk.apply(Admitted(1))
    member_logs.create(tmp_path / "store")
    log = tmp_path / "store" / "member" / "wal"
    log.rename(log.with_suffix(".tmp"))
    disk.poll()
    assert disk.joining, "the log is not whole yet"
    log.with_suffix(".tmp").rename(log)
    disk.poll()
    assert not disk.joining
    assert not StoreDisk(replace(settings, store_member=None), 2).joining, "with an external store"
