"""Every command that opens a data directory rejects a pool from a newer version, and names the format."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from hsm_pool import __version__
from tests.upgrade.released import CURRENT, RELEASES

NEWEST = max(release.pool_format for release in RELEASES)
OPEN_A_DIRECTORY = ("up", "up --attended", "up --purge-protection", "client create reports")


@pytest.mark.exhaustive
@pytest.mark.parametrize("json_option", ["", " --json"])
def test_a_pool_in_a_newer_format_is_rejected_with_its_format_number(
    tmp_path: Path, json_option: str
) -> None:
    """Only the format number is read, so other differences do not matter; nothing is written."""
    (tmp_path / "mhsm").mkdir()
    pool = tmp_path / "mhsm" / "pool.json"
    pool.write_text(json.dumps({"format": NEWEST + 90}))
    lines = [f"1 mhsm {command}{json_option}" for command in OPEN_A_DIRECTORY]
    for ended in CURRENT.commands(*lines, home=tmp_path):
        assert f"made by a newer version: format {NEWEST + 90}, this program knows up to" in ended.errors
        assert "Traceback" not in ended.errors
    assert list(pool.parent.iterdir()) == [pool]


def test_the_error_names_the_version_that_last_ran_the_pool(tmp_path: Path) -> None:
    data = tmp_path / "mhsm"
    data.mkdir()
    for name in ("pool.json", "connection.json"):
        (data / name).write_text(json.dumps({"format": NEWEST + 90}))
    (data / "last-version").write_text("99.1.0\n")
    for ended in CURRENT.commands("1 mhsm up", "5 mhsm status", home=tmp_path):
        assert f"(mhsm 99.1.0 last ran this pool; this is mhsm {__version__})" in ended.errors
    assert (data / "last-version").read_text() == "99.1.0\n"
