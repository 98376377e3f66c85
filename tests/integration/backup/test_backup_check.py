"""``mhsm backup check`` fails for a backup that a restore would reject."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.in_process.pool import InProcessPool
from tests.support.running_pool import mhsm

pytestmark = pytest.mark.slow


def test_the_check_fails_for_a_changed_or_missing_part(api_pool: InProcessPool, tmp_path: Path) -> None:
    where = ("--data-dir", str(api_pool.directory))
    backup = tmp_path / "backup"
    mhsm("backup", "create", "--output", str(backup), *where)
    check = ("backup", "check", "--from", str(backup), *where)
    assert "can be restored" in mhsm(*check).stdout

    part = backup / "part-00000"
    part.write_bytes(part.read_bytes()[:-1])
    changed = mhsm(*check, check=False)
    assert (changed.returncode, changed.stdout) == (1, "")
    assert "part-00000 does not match its digest" in changed.stderr

    part.unlink()
    missing = mhsm(*check, check=False)
    assert (missing.returncode, missing.stdout) == (1, "")
    assert "part-00000 is missing" in missing.stderr
