"""A backup that fails leaves its snapshot on the partition. That must not block later backups."""

from __future__ import annotations

import pytest

from hsm_pool.client import backups
from hsm_pool.client.builders import backup_calls
from hsm_pool.client.locations import open_location
from hsm_pool.errors import RestoreState


def test_abandoned_backups_block_no_later_one(api_pool, tmp_path):
    def take(name, progress=lambda *_: None):
        return backups.take(administrator, open_location(str(tmp_path / name)), progress)

    def fail(*_):
        raise OSError("the upload failed")

    with api_pool.client("administrator") as administrator:
        for number in range(5):
            with pytest.raises(OSError, match="the upload failed"):
                take(f"failed-{number}", fail)
        take("next")
        manifest = backups.manifest_of(open_location(str(tmp_path / "next")))
        administrator.call(backup_calls.check_restore(manifest))
        take("failed-2")  # the newest snapshots can still be resumed
        with pytest.raises(RestoreState, match="no longer holds"):
            take("failed-1")
