"""``mhsm backup check`` fails for a backup that a restore would reject."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from hsm_pool.cli import main
from hsm_pool.node.provisioning.layout import NewPool, provision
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


@pytest.mark.parametrize("has_new_pool", [False, full_only(True)])
def test_a_file_is_compared_with_a_backup_without_an_active_pool(
    api_pool, make_api_pool, tmp_path, has_new_pool
):
    backup = tmp_path / "backup"
    mhsm("backup", "create", "--output", str(backup), "--data-dir", str(api_pool.directory))
    directory = make_api_pool().directory if has_new_pool else tmp_path / "empty"
    directory.mkdir(exist_ok=True)

    def check(**changes):
        file = tmp_path / "domain.json"
        file.write_text(json.dumps(json.loads(api_pool.file) | changes))
        options = [f"--from={backup}", f"--security-domain={file}", f"--data-dir={directory}", "--json"]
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


@pytest.mark.parametrize("offline", [False, True])
def test_only_the_absence_of_any_pool_implies_the_partial_check(api_pool, tmp_path, offline):
    backup = tmp_path / "backup"
    CliRunner().invoke(
        main.mhsm, ["backup", "create", f"--output={backup}", f"--data-dir={api_pool.directory}"]
    )
    (tmp_path / "domain.json").write_bytes(api_pool.file)
    (tmp_path / "empty").mkdir()
    provision(tmp_path / "home/mhsm", NewPool(True, 90, "etcd"))
    cases = [
        ({"XDG_STATE_HOME": "empty"}, 0),
        ({"XDG_STATE_HOME": "home"}, 5),
        ({"MHSM_DATA_DIR": "empty"}, 0),
        ({"MHSM_DATA_DIR": "home/mhsm"}, 5),
        ({"MHSM_DATA_DIR": "mistyped"}, 5),
        ({"MHSM_DATA_DIR": "backup"}, 5),
    ]
    command = ["backup", "check", f"--from={backup}", *["--offline"] * offline]
    for variables, code in cases:
        env = {"MHSM_DATA_DIR": None} | {name: str(tmp_path / path) for name, path in variables.items()}
        done = CliRunner().invoke(main.mhsm, [*command, f"--security-domain={tmp_path}/domain.json"], env=env)
        assert done.exit_code == (0 if offline else code), (variables, done.stderr)
    assert CliRunner().invoke(main.mhsm, command, env=env).exit_code == (2 if offline else 5)
