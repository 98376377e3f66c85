"""--from accepts a backup's manifest, and explains what is wrong with a location that is not a backup."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from hsm_pool.cli.main import mhsm
from hsm_pool.client import backups
from hsm_pool.client.locations import open_location
from hsm_pool.errors import InvalidField
from tests.support.in_process.pool import InProcessPool


def test_check_and_restore_name_the_cause(
    api_pool: InProcessPool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def backup(*arguments: str) -> Result:
        return CliRunner().invoke(mhsm, ["backup", *arguments, "--data-dir", str(api_pool.directory)])

    monkeypatch.chdir(tmp_path)
    assert backup("create", "--output", "all/monday").exit_code == 0
    Path("empty").mkdir()
    for command in (["check"], ["restore", "--yes"], ["restore-key", "signer"]):
        for location, cause in (
            ("nosuch", "does not exist"),
            ("nosuch/manifest.json", "does not exist"),
            ("empty", "is empty"),
            ("all", "is a parent directory; specify one of the backups in it: all/monday"),
            ("all/monday/part-00000", "is a file"),
            (".", "contains no manifest.json"),
        ):
            ended = backup(*command, "--from", location)
            assert (ended.exit_code, f"{location} {cause}" in ended.stderr) == (1, True), ended.stderr
    assert backup("check", "--from", f"file://{tmp_path}/all/monday/manifest.json").exit_code == 0
    monkeypatch.chdir("all/monday")
    assert backup("restore", "--yes", "--from", "manifest.json").exit_code == 0


def test_backups_are_located_the_same_way_in_an_object_store(tmp_path: Path) -> None:
    root = f"memory://{tmp_path.name}"
    open_location(f"{root}/monday").write("manifest.json", b"{}")
    assert backups.manifest_of(backups.locate(f"{root}/monday/manifest.json")) == b"{}"
    with pytest.raises(InvalidField, match=f"backups in it: {root}/monday$"):
        backups.locate(root)
    with pytest.raises(InvalidField, match="does not exist or is empty"):
        backups.locate(f"{root}/tuesday")
