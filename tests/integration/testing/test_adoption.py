"""Runs adoption_suite.py with both plugins in users' environments, and the recipes of test-tools.md."""

from __future__ import annotations

import re
import shlex
import shutil
import sys
import zipfile
from pathlib import Path

import pytest

from hsm_pool.tools.reuse import reaper
from hsm_pool.tools.reuse.slots import Slot
from tests.support.company_proxy import OUTSIDE_HOST
from tests.support.installed_package import git_url
from tests.support.light_plugin import build_wheel
from tests.support.replaced_clocks import CLOCKS
from tests.support.running_pool import ROOT
from tests.support.unprivileged_machine import MHSM, Machine, unprivileged_machine

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.needs("test-tools")]

PYTEST = (sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "no:hypothesispytest")
TOX = (sys.executable, "-m", "tox")
PLUGINS = {"full": PYTEST, "light": ("PYTHONPATH=light", *PYTEST, "-p", "no:managed-hsm")}
COMMON_TESTS = "-k=not chaos and not company"
IN_COMPANY = """
import pathlib, subprocess, sys, tempfile
from company_proxy import OUTSIDE_HOST, company_network

with company_network(pathlib.Path(tempfile.mkdtemp())) as company:
    urls = {"OUTSIDE_URL": company.outside_url, "INTERNAL_URL": company.internal_url}
    subprocess.run(["sh", "-ec", *sys.argv[1:]], env=company.environment() | urls, check=True)
    assert company.requested_hosts() == {OUTSIDE_HOST}, company.requested_hosts()
"""
WITHOUT_FIXTURES = """
import os
from azure.identity import DefaultAzureCredential
from azure.keyvault.keys import KeyClient

def test():
    assert KeyClient(os.environ["AZURE_MANAGEDHSM_URL"], DefaultAzureCredential()).create_ec_key("k").id
"""
WITH_CASSETTE = """
import pathlib, requests
from azure.keyvault.secrets import SecretClient

CASSETTE = '''
version: 1
interactions:
- request: {method: GET, uri: "https://api.example.test/", body: null, headers: {}}
  response: {status: {code: 200, message: OK}, headers: {}, body: {string: recorded}}
'''

def test(key_vault):
    pathlib.Path("api.yaml").write_text(CASSETTE)
    with recorder.use_cassette("api.yaml", record_mode="none"):
        key_vault.seed(secrets={"a": "1"})
        for credential in (key_vault.credential, key_vault.credential_with("Secrets User")):
            assert SecretClient(key_vault.url, credential).get_secret("a").value == "1"
        assert requests.get("https://api.example.test/").text == "recorded"
"""


def recipe(word, page="guides/testing/test-tools.md"):
    blocks = re.findall(r"```\w+\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL)
    (block,) = (block for block in blocks if word in block)
    return block


def count_passed(ended):
    return [int(count) for count in re.findall(r"(\d+) passed", ended.stdout)]


class Project:
    """A user's project on a machine that has only loopback. Consecutive runs reuse one pool."""

    def __init__(self, enter, directory):
        self.directory = directory
        self._has_pool = False
        self.machine = Machine([*enter, f"--wd={directory}"], directory)
        self.machine.variables["PATH"] = f"{Path(sys.executable).parent}:{self.machine.variables['PATH']}"
        with zipfile.ZipFile(build_wheel(directory)) as wheel:
            wheel.extractall(directory / "light")
        for name in ("adoption_suite.py", "replaced_clocks.py", "company_proxy.py"):
            shutil.copy(ROOT / "tests/support" / name, directory)
        (directory / "async_credential.py").write_text(recipe("AsyncCredential", "guides/testing/pytest.md"))
        (directory / "pytest.ini").write_text(recipe("mhsm_client_id") + "mhsm_reuse = true\n")

    def command(self, plugin, *arguments, clocks=("real",), suite="adoption_suite.py"):
        variables = (f"PLUGIN={plugin}", f"CLOCKS={' '.join(clocks)}")
        return ["env", *variables, *PLUGINS[plugin], suite, *arguments]

    def run(self, *arguments, **options):
        ended = self.machine.run(*self.command(*arguments, **options))
        assert "mhsm: reused a pool" in ended.stdout or not self._has_pool, ended.stdout
        self._has_pool = True
        return ended

    def stop_pool(self):
        self._has_pool = False
        for slot in map(Slot, self.machine.temporary.glob("mhsm-reuse-*/*")):
            slot.retire()
            reaper.remove_if_due(slot)


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    with unprivileged_machine() as enter:
        project = Project(enter, tmp_path_factory.mktemp("project"))
        yield project
        project.stop_pool()


@pytest.fixture
def own_pool(project):
    """For a test that kills a partition or needs other options. Only one pool may run at a time."""
    project.stop_pool()
    yield
    project.stop_pool()


@pytest.mark.full
def test_two_clocks(project):
    clocks = ["freezegun-past-frozen", "time_machine-future-ticking"]
    for plugin in PLUGINS:
        ended = project.run(plugin, "-k=calls or credentials", clocks=clocks)
        assert count_passed(ended) == [4]


@pytest.mark.full
@pytest.mark.sampled
@pytest.mark.parametrize("plugin", PLUGINS)
def test_all_clocks(project, plugin):
    ended = project.run(
        plugin, COMMON_TESTS, "-omhsm_proxy=false", "--mhsm-access-report", clocks=CLOCKS[::-1]
    )
    assert count_passed(ended) == [4 * len(CLOCKS)]
    assert "key-vault-fixture" in ended.stdout.partition("Key Vault access")[2]


@pytest.mark.full
@pytest.mark.sampled("plugin", "proxy")
@pytest.mark.parametrize(("plugin", "proxy"), [("full", True), ("full", False), ("light", True)])
def test_vcr(project, plugin, proxy):
    (project.directory / "cassette.py").write_text(recipe("import vcr") + WITH_CASSETTE)
    assert count_passed(project.run(plugin, f"-omhsm_proxy={proxy}", suite="cassette.py")) == [1]


@pytest.mark.full
@pytest.mark.sampled("plugin", "option")
@pytest.mark.parametrize("plugin", PLUGINS)
@pytest.mark.parametrize("option", ["mhsm_client_id", "mhsm_client_secret"])
def test_an_invalid_client_option_is_named_without_its_value(project, plugin, option):
    ended = project.machine.run(*project.command(plugin, f"-o{option}=hunter2"), code=4)
    assert f"{option} must " in ended.stderr
    assert "hunter2" not in ended.stdout + ended.stderr


@pytest.mark.full
@pytest.mark.usefixtures("own_pool")
@pytest.mark.sampled
@pytest.mark.parametrize("plugin", PLUGINS)
def test_a_start_and_chaos_under_a_frozen_clock(project, plugin):
    ended = project.run(plugin, "-k=chaos", "-omhsm_proxy=false", clocks=["freezegun-past-frozen"])
    assert count_passed(ended) == [1]


@pytest.mark.full
@pytest.mark.needs("proxy")
@pytest.mark.usefixtures("own_pool")
def test_behind_a_company_proxy(project):
    options = ("-k=not chaos", f"--mhsm-allow-host={OUTSIDE_HOST}")
    script = "\n".join(
        shlex.join(project.command(plugin, *options, f"-omhsm_proxy={proxy}"))
        for plugin in PLUGINS
        for proxy in (True, False)
    )
    assert count_passed(project.machine.run(sys.executable, "-c", IN_COMPANY, script)) == [5] * 4


@pytest.fixture(scope="module")
def tox(project):
    """Return the command that runs tox. Each plugin has an environment, which installs it from Git."""
    url = git_url(project.directory)
    requirement = recipe("pytest-mhsm @", "getting-started/install.md").strip().replace("git+URL", url)
    (project.directory / "light.txt").write_text(
        f"{requirement}\nazure-identity\nazure-keyvault-secrets\nazure-keyvault-keys\n"
    )
    (project.directory / "full.txt").write_text(f"mhsm-pool-simulator[testing] @ {url}\n")
    (project.directory / "tox.ini").write_text(
        recipe("pass_env") + "set_env = PLUGIN={env_name}\n"
        "deps =\n  aiohttp\n  -r {env_name}.txt\n"
        "commands = pytest -q {posargs}\n"
        "[tox]\nenv_list = full, light\nno_package = true\n"
    )
    return ("env", "PIP_NO_INDEX=true", f"PIP_FIND_LINKS={ROOT / '.programs/wheels'}", *TOX)


@pytest.mark.full
@pytest.mark.needs("wheels")
@pytest.mark.usefixtures("own_pool")
@pytest.mark.sampled
@pytest.mark.parametrize("plugin", PLUGINS)
def test_under_tox(project, tox, plugin):
    project.machine.run(*tox, "-e", plugin, "--notest")
    ended = project.machine.run(
        *tox, "-e", plugin, "--", "adoption_suite.py", COMMON_TESTS, "-omhsm_reuse=false"
    )
    assert count_passed(ended) == [4]


@pytest.mark.full
@pytest.mark.needs("wheels")
@pytest.mark.usefixtures("own_pool")
def test_tox_under_mhsm_run(project, tox):
    (project.directory / "plain.py").write_text(WITHOUT_FIXTURES)
    project.machine.run(*tox, "-e", "light", "--notest")
    command = (*tox, "-e", "light", "--skip-pkg-install", "--", "plain.py", "-omhsm_proxy=false")
    assert count_passed(project.machine.run(*MHSM, "run", "--temporary", "--", *command)) == [1]
