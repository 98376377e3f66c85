"""The installed package needs nothing from a checkout."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path

import pytest

from tests.support import tutorials
from tests.support.installed_package import InstalledPackage
from tests.support.running_pool import ROOT
from tests.support.unprivileged_machine import unprivileged_machine

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

TEMPLATE = {
    "$schema": "https://schema.management.azure.com/schemas/2019-04-01/deploymentTemplate.json#",
    "contentVersion": "1.0.0.0",
    "resources": [
        {
            "type": "Microsoft.KeyVault/vaults",
            "apiVersion": "2023-07-01",
            "name": "shop",
            "location": "[resourceGroup().location]",
            "properties": {
                "tenantId": "[tenant().tenantId]",
                "sku": {"family": "A", "name": "standard"},
                "enableRbacAuthorization": True,
            },
        }
    ],
    "outputs": {"uri": {"type": "string", "value": "[reference('shop').vaultUri]"}},
}
IMPORT_ALL = """
import importlib, pathlib

for package in ("hsm_pool", "fabric_controller", "security_domain", "mhsm"):
    root = pathlib.Path(importlib.import_module(package).__file__).parent
    for file in root.rglob("[!_]*.py"):
        name = ".".join(file.relative_to(root.parent).with_suffix("").parts)
        if name != "hsm_pool.testing.container":  # it has its own extra
            importlib.import_module(name)
"""
PLUGIN_SUITE = """
import pytest
from azure.core.exceptions import ClientAuthenticationError, HttpResponseError
from azure.keyvault.secrets import SecretClient

def test(key_vault, mhsm_faults):
    key_vault.seed(secrets={"a": "b"})
    reader = key_vault.credential_with("Key Vault Secrets User")
    assert SecretClient(key_vault.url, reader).get_secret("a").value == "b"
    for status, error in ((401, ClientAuthenticationError), (403, HttpResponseError)):
        mhsm_faults.add(status=status)
        with pytest.raises(error, match="injected fault") as raised:
            SecretClient(key_vault.url, reader).get_secret("a")
        assert raised.value.status_code == status
        mhsm_faults.clear()
"""


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> InstalledPackage:
    """An environment outside any checkout, with the etcd that ``mhsm setup`` would install."""
    package = InstalledPackage(tmp_path_factory.mktemp("installed"))
    package.install_etcd()
    return package


@pytest.mark.full
def test_the_demo_signs_the_installed_package(installed: InstalledPackage, tmp_path: Path) -> None:
    """With no source to build from, the installed package is repacked into an installable wheel."""
    program = (
        "import sys; from pathlib import Path; from hsm_pool.tools.demo import files; "
        "print(files.build_wheel(Path(sys.argv[1])))"
    )
    packed = installed.run("python", "-c", program, str(tmp_path))
    assert packed.returncode == 0, packed.stderr
    wheel = Path(packed.stdout.strip())
    again = [str(installed.programs / "python"), "-m", "pip", "install", "--no-deps", "--no-index"]
    done = installed.run(*again, "--target", str(tmp_path / "again"), str(wheel))
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "again" / "hsm_pool" / "cli" / "main.py").is_file()


@pytest.mark.full
def test_the_help_topics_named_in_hints_are_installed(installed: InstalledPackage) -> None:
    """Hints must not depend on the checkout's pages or scripts, or name a removed help topic."""
    code = installed.programs.parent.glob("lib/python*/site-packages/hsm_pool/cli/**/*.py")
    topics = {topic for file in code for topic in re.findall(r"mhsm help ([a-z0-9-]+)", file.read_text())}
    assert topics
    for topic in topics:
        assert installed.run("mhsm", "help", topic).stdout.startswith("# "), topic
    found = installed.run("mhsm", "setup", "--json")
    assert json.loads(found.stdout)["fetched"] is False, found.stderr


def with_lowest_versions(directory: Path) -> InstalledPackage:
    (floors,) = (ROOT / ".programs/floors").glob("lib/python*/site-packages")
    return InstalledPackage(directory, dependencies=floors)


@pytest.mark.full
@pytest.mark.pool
@pytest.mark.needs("floors")
def test_the_lowest_declared_versions_run_the_console_tracing_and_a_ceremony(tmp_path: Path) -> None:
    package = with_lowest_versions(tmp_path)
    package.install_etcd()
    shutil.copy(Path(__file__).with_name("floors_program.py"), package.home)
    ceremony = (ROOT / "docs/getting-started/first-ceremony.md").read_text()
    with unprivileged_machine() as enter:
        enter.append(f"--wd={package.home}")
        ended = package.run(*enter, "python", "floors_program.py")
        assert ended.returncode == 0, ended.stdout + ended.stderr
        try:
            tutorials.follow(ceremony, enter, package.environment, package.home)
        finally:
            package.run(*enter, "mhsm", "down", "--data-dir", "pool")


@pytest.mark.full
@pytest.mark.pool
@pytest.mark.needs("floors")
def test_the_lowest_declared_versions_work(tmp_path: Path) -> None:
    package = with_lowest_versions(tmp_path)
    (package.home / "test_plugin.py").write_text(PLUGIN_SUITE)
    suite = ("python", "-m", "pytest", "--basetemp=pytest", "test_plugin.py")
    checks = (("python", "-m", "pip", "check"), ("python", "-c", IMPORT_ALL), suite, (*suite, "--mhsm-proxy"))
    check_first_use(package, tmp_path, *checks)


def check_first_use(package: InstalledPackage, tmp_path: Path, *commands: tuple[str, ...]) -> None:
    """Run ``commands``, the README's example and a deployment, without root or a network."""
    package.install_etcd()
    (package.home / "main.json").write_text(json.dumps(TEMPLATE))
    with unprivileged_machine() as enter:
        enter.append(f"--wd={package.home}")

        def run(*command: str) -> str:
            ended = package.run(*enter, *command)
            assert ended.returncode == 0, ended.stdout + ended.stderr
            return ended.stdout

        for command in commands:
            run(*command)
        assert run("id", "-u") != "0\n"
        pool = ("--data-dir", "azure-pool")
        try:
            example = tutorials.section((ROOT / "README.md").read_text(), "Run an Azure program")
            tutorials.follow(example, enter, package.environment, package.home)
            deployed = run("mhsm", "deploy", "main.json", "--resource-group", "shop", *pool)
            assert deployed == "uri: https://shop.vault.azure.net/\n"
        finally:
            package.run(*enter, "mhsm", "down", *pool)
