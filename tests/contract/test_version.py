"""The version has one source, so that a release changes one line."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

from click.testing import CliRunner

from hsm_pool import __version__
from hsm_pool.cli.main import mhsm
from tests.support.running_pool import ROOT


def test_the_command_line_shows_the_version() -> None:
    assert CliRunner().invoke(mhsm, ["--version"]).output == f"mhsm, version {__version__}\n"


def test_the_changelog_has_the_version() -> None:
    """A release candidate uses the section of its final version."""
    assert f"\n## {__version__.partition('rc')[0]}\n" in (ROOT / "CHANGELOG.md").read_text()


def test_setup_reinstalls_the_project_when_the_version_changes(tmp_path: Path) -> None:
    """Otherwise the metadata in .venv would keep the old version."""
    for name in ("scripts/setup", "pyproject.toml", "hsm_pool/__init__.py", "requirements/run.txt"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    for name in (".venv/bin/python", ".etcd/etcd"):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text('#!/bin/sh\necho "$@"\n')
        (tmp_path / name).chmod(0o755)

    def reinstalls() -> bool:
        ended = subprocess.run([tmp_path / "scripts/setup"], capture_output=True, text=True, check=True)
        return "--editable" in ended.stderr

    assert [reinstalls(), reinstalls()] == [True, False]
    source = tmp_path / "hsm_pool/__init__.py"
    source.write_text(re.sub(r"(?m)^__version__ = .*", '__version__ = "99.1.0"', source.read_text()))
    assert [reinstalls(), reinstalls()] == [True, False]
