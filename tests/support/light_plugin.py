"""Builds the distribution pytest-mhsm, and the suite that runs with both plugins."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

from tests.support.running_pool import ROOT

SUBDIRECTORY = "deploy/pytest-mhsm"
PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check", "--quiet")
OFFLINE = ("--no-deps", "--no-index", "--no-build-isolation")
SETTINGS = """
from azure.identity import DefaultAzureCredential
from azure.keyvault.secrets import SecretClient

secrets = SecretClient("https://kv1.vault.azure.net", DefaultAzureCredential(), retry_total=0)
PASSWORD = secrets.get_secret("password").value
"""
"""The module that proxy_suite.py imports."""
OTHER_MACHINES = "for host in 2 3 4; do ip address add 192.0.2.$host/32 dev lo; done"
"""Adds the addresses to which that suite connects. On ``lo``, they count as those of other machines."""
_MISTAKE = "tests/test_fixtures.py::test_a_mistake"
_IMPORTS = """
import pytest
from azure.core.exceptions import HttpResponseError
from azure.keyvault.keys import KeyClient
"""


def build_wheel(directory: Path, source: str | Path = ROOT / SUBDIRECTORY) -> Path:
    subprocess.run([*PIP, "wheel", *OFFLINE, "--wheel-dir", directory, source], check=True)
    (wheel,) = directory.glob("pytest_mhsm-*.whl")
    return wheel


def copy_suite(directory: Path) -> None:
    """Create a copy of the example, with the tests of the other fixtures, those of the docs, and a seed."""
    shutil.copytree(ROOT / "examples/pytest", directory, ignore=shutil.ignore_patterns(".*", "__pycache__"))
    shutil.copy(ROOT / "tests/support/plugin_suite.py", directory / "tests/test_fixtures.py")
    documented = re.findall(
        r"```python\n(.*?)```", (ROOT / "docs/guides/testing/pytest.md").read_text(), re.DOTALL
    )
    (directory / "tests/test_documented.py").write_text("\n".join([_IMPORTS, *documented]))
    (directory / "seed.yaml").write_text("vaults: {shared: {secrets: {zip: 007}}}")
    with (directory / "pytest.ini").open("a") as ini:
        ini.write("mhsm_seed_files = seed.yaml\n")


def check_passed_with_one_finding(output: str) -> None:
    assert re.fullmatch(r"\d+ passed(, \d+ deselected)? in .*", output.splitlines()[-1]), output
    summary = output.partition("Azure would behave differently")[2]
    assert re.findall(r"tests/\S+::\w+", summary) == [_MISTAKE], output
