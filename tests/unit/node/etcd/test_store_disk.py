"""G1: a store member that has had data never starts without it."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from hsm_pool.common.settings import NodeSettings
from hsm_pool.node.etcd.store_disk import StoreDisk
from tests.unit.node.supervision.node_directory import node


def settings_of(directory: Path) -> NodeSettings:
    return node(directory, 1)


def log_of(directory: Path) -> Path:
    """Return the member's WAL directory, as etcd creates it."""
    return directory / "store" / "member" / "wal"


@pytest.mark.parametrize("admission", [0, 3])
def test_a_member_starts_on_an_empty_disk_once(tmp_path: Path, admission: int) -> None:
    """Including the initial member, which etcd rejects only if it reaches its peers; also after kill -9."""
    settings = settings_of(tmp_path)
    disk = StoreDisk(settings, admission)
    disk.poll()
    assert (disk.may_start(), disk.joining, disk.settled) == (True, admission > 0, False)
    log_of(tmp_path).mkdir(parents=True)
    disk.poll()
    for again in (disk, StoreDisk(settings, admission)):
        assert (again.may_start(), again.joining, again.settled) == (True, False, True)
    shutil.rmtree(tmp_path / "store")
    for again in (disk, StoreDisk(settings, admission)):
        again.poll()
        assert (again.may_start(), again.lost, again.joining) == (False, True, False)


def test_a_new_member_begins_on_an_empty_disk(tmp_path: Path) -> None:
    settings = settings_of(tmp_path)
    log_of(tmp_path).mkdir(parents=True)
    disk = StoreDisk(settings, 0)
    disk.poll()
    shutil.rmtree(tmp_path / "store")
    disk.admit(1)
    for again in (disk, StoreDisk(settings, 1)):
        again.poll()
        assert (again.may_start(), again.lost, again.joining) == (True, False, True)
    log_of(tmp_path).mkdir(parents=True)
    disk.poll()
    shutil.rmtree(tmp_path / "store")
    assert not disk.may_start()
    assert not StoreDisk(settings, 1).may_start()
