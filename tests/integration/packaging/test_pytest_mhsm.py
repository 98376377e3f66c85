"""pytest-mhsm in a project with Python 3.10, pytest 7 and protobuf 3.20. The simulator is installed apart."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys

import pytest

from tests.support import light_plugin, tutorials
from tests.support.installed_package import InstalledPackage, git_url
from tests.support.light_plugin import SETTINGS
from tests.support.running_pool import ROOT
from tests.support.unprivileged_machine import Machine, unprivileged_machine

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.needs("old-project")]

OLD_PROJECT = ROOT / ".programs/old-project"
PYTEST = ("python", "-m", "pytest", "-q", "-p", "no:cacheprovider")
SOCKET_SUITE = """
import pytest
from azure.keyvault.secrets import SecretClient

def test_without_sockets(key_vault):
    key_vault.seed(secrets={"a": "b"})

@pytest.mark.parametrize("attempt", [1, 2])
@pytest.mark.allow_hosts(["127.0.0.1", "::1"])
def test_with_loopback(key_vault, attempt):
    SecretClient(key_vault.url, key_vault.credential).set_secret("a", "b")

@pytest.mark.enable_socket
def test_with_sockets(key_vault):
    SecretClient(key_vault.url, key_vault.credential).set_secret("a", "b")
"""


def from_source_archive(directory):
    build = [sys.executable, "-m", "hatchling", "build", "--target", "sdist", "--directory", directory]
    subprocess.run(build, cwd=ROOT / light_plugin.SUBDIRECTORY, check=True)
    (archive,) = directory.glob("*.tar.gz")
    return archive


def from_git(directory):
    return f"{git_url(directory)}#subdirectory={light_plugin.SUBDIRECTORY}"


@pytest.fixture(scope="module")
def simulator(tmp_path_factory):
    """The simulator as "uv tool install" leaves it: without pytest and Azure's SDKs."""
    package = InstalledPackage(tmp_path_factory.mktemp("simulator"))
    package.install_etcd()
    (site,) = package.programs.parent.glob("lib/python*/site-packages")
    for name in ("pytest", "_pytest", "azure/identity", "azure/keyvault"):
        shutil.rmtree(site / name)
    return package


@pytest.fixture
def machine(request, simulator, tmp_path):
    """A machine whose ``python`` has the plugin. A parameter says where the plugin's wheel is built from."""
    source = getattr(request, "param", from_source_archive)
    wheel = light_plugin.build_wheel(tmp_path, source(tmp_path))
    venv = tmp_path / "venv"
    subprocess.run([OLD_PROJECT / "bin/python", "-m", "venv", "--without-pip", venv], check=True)
    site = "lib/python3.10/site-packages"
    (venv / site / "project.pth").write_text(str(OLD_PROJECT / site))
    install = ["--python", venv / "bin/python", "install", "--no-index", wheel]
    subprocess.run([*light_plugin.PIP, *install], check=True)
    (venv / "bin/mhsm").symlink_to(simulator.programs / "mhsm")
    (tmp_path / "project").mkdir()
    with unprivileged_machine(light_plugin.OTHER_MACHINES) as enter:
        machine = Machine([*enter, "env", f"--chdir={tmp_path / 'project'}"], tmp_path)
        machine.variables |= {
            "HOME": str(simulator.home),
            "PATH": f"{venv}/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        }
        yield machine


@pytest.mark.parametrize("machine", [from_git], indirect=True)
def test_the_tutorial(machine, tmp_path):
    page = (ROOT / "docs/getting-started/test-with-pytest.md").read_text()
    tutorials.follow(page, machine.enter, machine.variables, tmp_path)


@pytest.mark.pool(count=2)
def test_the_suite_of_the_full_plugin_passes(machine, tmp_path):
    (tmp_path / "project").rmdir()
    light_plugin.copy_suite(tmp_path / "project")
    versions = "import sys, google.protobuf as p; print(sys.version_info[:2], p.__version__)"
    assert machine.run("python", "-c", versions).stdout == "(3, 10) 3.20.3\n"
    command = [*machine.enter, *PYTEST, "-k", "not grpc", "--numprocesses=2", "--mhsm-no-strict"]
    ended = subprocess.run(command, env=machine.variables, capture_output=True, text=True, check=False)
    light_plugin.check_passed_with_one_finding(ended.stdout)


@pytest.mark.pool(count=2)
def test_production_urls_and_the_access_report_under_xdist(machine, tmp_path):
    project = tmp_path / "project"
    shutil.copy(ROOT / "tests/support/proxy_suite.py", project / "test_app.py")
    (project / "settings.py").write_text(SETTINGS)
    (project / "seed.yaml").write_text("vaults: {kv1: {secrets: {password: hunter2}}}")
    (project / "pytest.ini").write_text(
        "[pytest]\nmhsm_proxy = true\nmhsm_seed_files = seed.yaml\nmhsm_allow_hosts = 192.0.2.2 192.0.2.3"
    )
    options = ("--numprocesses=2", "-rP", "--mhsm-access-report", "--mhsm-access-output=access.json")
    ended = machine.run(*PYTEST, *options)
    assert "11 passed" in ended.stdout
    assert "Key Vault access" in ended.stdout
    assert "add --mhsm-allow-host 192.0.2.4" in ended.stdout + ended.stderr
    principals = json.loads((project / "access.json").read_text())["principals"]
    names = {resource["name"] for principal in principals for resource in principal["resources"]}
    assert {"kv1", "key-vault-fixture"} <= names


def test_pytest_socket(machine, tmp_path):
    (tmp_path / "project/test_app.py").write_text(SOCKET_SUITE)
    assert "4 passed in" in machine.run(*PYTEST, "--disable-socket").stdout
