"""``mhsm backup check`` fails for a backup that a restore would reject."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest
from click.testing import CliRunner

from hsm_pool.cli import main
from tests.selection import full_only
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


def test_a_file_is_compared_with_a_backup_offline(api_pool, tmp_path):
    backup = tmp_path / "backup"
    mhsm("backup", "create", "--output", str(backup), "--data-dir", str(api_pool.directory))

    def check(**changes):
        file = tmp_path / "domain.json"
        file.write_text(json.dumps(json.loads(api_pool.file) | changes))
        options = [f"--from={backup}", f"--security-domain={file}", "--offline", "--json"]
        return CliRunner().invoke(main.mhsm, ["backup", "check", *options])

    matched = check()
    assert matched.exit_code == 0, matched.stderr
    assert json.loads(matched.stdout)["recovery_verified"] is False
    assert "were not verified" in matched.stderr
    failures = {"of generation 9": check(generation=9), "of pool other": check(pool_id="other")}
    (backup / "part-00000").write_bytes(b"changed")
    failures["does not match its digest"] = check()
    (backup / "manifest.json").write_text("{}")
    failures["the backup was changed"] = check()
    for message, result in failures.items():
        assert result.exit_code == 1
        assert message in result.stderr


@pytest.mark.parametrize("has_new_pool", [False, full_only(True)])
def test_without_an_active_pool_the_check_fails_and_prints_the_partial_one(
    api_pool, make_api_pool, tmp_path, has_new_pool
):
    def run(*words):
        return CliRunner().invoke(main.mhsm, words)

    backup = tmp_path / "backup"
    run("backup", "create", f"--output={backup}", f"--data-dir={api_pool.directory}")
    (tmp_path / "domain.json").write_bytes(api_pool.file)
    directory = make_api_pool().directory if has_new_pool else tmp_path / "none"
    command = ("backup", "check", f"--from={backup}")
    failed = run(*command, f"--security-domain={tmp_path}/domain.json", f"--data-dir={directory}")
    assert failed.exit_code == (3 if has_new_pool else 5)
    assert run(*shlex.split(failed.stderr.rpartition("next: mhsm ")[2])).exit_code == 0
    assert run(*command, "--offline").exit_code == 2
