"""examples/pytest and the rest of the plugin's fixtures, run as a user runs them."""

from __future__ import annotations

import os
import random
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.installed_package import InstalledPackage
from tests.support.light_plugin import check_passed_with_one_finding, copy_suite


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A copy of the example, with the tests of the other fixtures, those of the docs, and a seed file."""
    directory = tmp_path / "project"
    copy_suite(directory)
    # The fixture must survive an import of the module that has its name.
    (directory / "conftest.py").write_text("import hsm_pool.testing.managed_hsm\n")
    return directory


@pytest.fixture
def developer_variables(tmp_path: Path) -> Iterator[dict[str, str]]:
    """Variables of a developer's shell that the fixtures must override. The proxy refuses connections."""
    with socket.socket() as proxy:
        proxy.bind(("127.0.0.1", 0))
        yield {
            "HTTPS_PROXY": f"http://127.0.0.1:{proxy.getsockname()[1]}",
            "MHSM_DATA_DIR": str(tmp_path / "own-pool"),
            "MHSM_ATTENDED": "1",
            "AZURE_CLIENT_CERTIFICATE_PATH": str(tmp_path / "own.pem"),
        }


def run_pytest(python: str | Path, project: Path, environment: dict[str, str], *arguments: str) -> str:
    options = ("-q", "-p", "no:cacheprovider", "--basetemp", str(project.parent / "t"))
    done = subprocess.run(
        [python, "-m", "pytest", *options, *arguments],
        cwd=project,
        env=environment,
        capture_output=True,
        text=True,
        timeout=400,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.pool(count=2)
@pytest.mark.slow
@pytest.mark.full
def test_the_example_passes_from_a_wheel_in_random_order_with_xdist_and_strict_rules(
    project: Path, developer_variables: dict[str, str], tmp_path: Path, seed: int
) -> None:
    installed = InstalledPackage(tmp_path)
    etcd = shutil.which("etcd")
    assert etcd, "tests/conftest.py puts it on the PATH"
    shutil.copy(etcd, installed.programs)
    python, environment = installed.programs / "python", {**installed.environment, **developer_variables}
    tests = [line for line in run_pytest(python, project, environment, "--co").splitlines() if "::" in line]
    random.Random(seed).shuffle(tests)
    output = run_pytest(python, project, environment, "--numprocesses=2", "--mhsm-strict", *tests)
    check_passed_with_one_finding(output)
    assert output.splitlines()[-1].startswith(f"{len(tests)} passed")


@pytest.mark.slow
def test_a_run_without_the_fixtures_imports_no_client(tmp_path: Path) -> None:
    (tmp_path / "test_other.py").write_text(
        "import sys\n"
        "def test(pytestconfig):\n"
        "    assert pytestconfig.getoption('mhsm_strict') is False\n"
        "    packages = ('hsm_pool', 'mhsm', 'grpc', 'azure', 'cryptography')\n"
        "    loaded = {name for name in sys.modules if name.partition('.')[0] in packages}\n"
        "    assert {name for name in loaded if '.testing.plugin' not in name} == {\n"
        "        'hsm_pool', 'hsm_pool.testing'\n"
        "    }\n"
    )
    assert "Azure" not in run_pytest(sys.executable, tmp_path, dict(os.environ), "--basetemp=t")
