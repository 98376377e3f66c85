"""A power cut on a pool's own disk loses unsynced data, and nothing else."""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from hsm_pool.tools.chaos import own_disk
from hsm_pool.tools.chaos.faults import FAULTS
from hsm_pool.tools.chaos.own_disk import OwnDisk
from hsm_pool.tools.chaos.under_test import PoolUnderTest


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[OwnDisk]:
    if lacking := own_disk.why_unavailable():
        pytest.skip(lacking)
    disk = OwnDisk(tmp_path)
    disk.create()
    yield disk
    disk.unmount()


def _free_bytes(disk: OwnDisk) -> int:
    found = os.statvfs(disk.directory)
    return found.f_bavail * found.f_frsize


def test_a_disk_that_was_full_has_room_after_a_power_cut(disk: OwnDisk) -> None:
    before = _free_bytes(disk)
    data = disk.directory / "data"
    data.mkdir()
    active = FAULTS["full-disk"].inject(PoolUnderTest(data), random.Random(1))
    assert _free_bytes(disk) < 1024**2
    assert active.was_observed()
    with pytest.raises(OSError, match="No space left"):  # even for root
        (data / "file").write_bytes(bytes(2 * 1024**2))
    os.sync()  # the pool does so all the time
    assert active.revert
    active.revert()
    disk.lose_power()
    disk.mount_again()
    assert _free_bytes(disk) > before / 2


def test_a_power_cut_loses_unsynced_data(disk: OwnDisk) -> None:
    (disk.directory / "synced").write_text("text")
    os.sync()
    (disk.directory / "not-synced").write_text("text")
    disk.lose_power()
    disk.mount_again()
    assert (disk.directory / "synced").read_text() == "text"
    assert not (disk.directory / "not-synced").exists()
