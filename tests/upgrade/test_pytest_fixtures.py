"""A test suite written for the pytest fixtures of a release passes with the current ones."""

from __future__ import annotations

import ast
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.upgrade.released import CURRENT, WITH_VAULTS, Program, Release

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(1200)]


def test_the_suite_of_the_release_passes(program_of: Callable[[Release], Program], tmp_path: Path) -> None:
    """The suite is the example that the release tested its own plugin with."""
    source = (program_of(WITH_VAULTS).tree / "tests/integration/test_pytest_plugin.py").read_text()
    assignments = (node for node in ast.parse(source).body if isinstance(node, ast.Assign))
    (suite,) = (
        ast.literal_eval(node.value) for node in assignments if ast.unparse(node.targets[0]) == "SUITE"
    )
    (tmp_path / "test_suite.py").write_text(suite)
    options = ("-q", "-p", "no:cacheprovider", "--basetemp", str(tmp_path / "temporary"))
    printed = CURRENT.python("-m", "pytest", *options, directory=tmp_path)
    assert printed.splitlines()[-1].startswith("3 passed")
