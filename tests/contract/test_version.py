"""The version has one source, so that a release changes one line."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner

from hsm_pool import __version__
from hsm_pool.cli.main import mhsm
from tests.support.running_pool import ROOT


def test_the_command_line_shows_the_version() -> None:
    assert CliRunner().invoke(mhsm, ["--version"]).output == f"mhsm, version {__version__}\n"


def test_the_changelog_has_the_version() -> None:
    """A release candidate uses the section of its final version."""
    assert f"\n## {__version__.partition('rc')[0]}\n" in (ROOT / "CHANGELOG.md").read_text()


@pytest.fixture
def setup(tmp_path: Path) -> Callable[..., str]:
    """Runs scripts/setup in a new clone whose Python only prints its arguments."""
    shutil.copytree(ROOT / "requirements", tmp_path / "requirements")
    for name in ("scripts/setup", "scripts/lib/install_locked.sh", "pyproject.toml", "hsm_pool/__init__.py"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    for name in (".venv/bin/python", ".etcd/etcd"):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text('#!/bin/sh\necho "$@"\n')
        (tmp_path / name).chmod(0o755)
    script = tmp_path / "scripts/setup"
    return lambda *group: subprocess.run([script, *group], capture_output=True, text=True, check=True).stderr


def test_setup_installs_the_run_requirements_before_an_additional_group(setup: Callable[..., str]) -> None:
    """They include hatchling, which builds the project."""
    assert re.findall(r"--requirement .*/(\w+)\.txt", setup("azure")) == ["run", "azure"]


def test_setup_reinstalls_the_project_when_the_version_changes(
    setup: Callable[..., str], tmp_path: Path
) -> None:
    """Otherwise the metadata in .venv would keep the old version."""

    def reinstalls() -> bool:
        return "--editable" in setup()

    assert [reinstalls(), reinstalls()] == [True, False]
    source = tmp_path / "hsm_pool/__init__.py"
    source.write_text(re.sub(r"(?m)^__version__ = .*", '__version__ = "99.1.0"', source.read_text()))
    assert [reinstalls(), reinstalls()] == [True, False]
