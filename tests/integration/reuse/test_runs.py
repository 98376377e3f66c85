"""Each run of ``mhsm run --reuse`` or ``pytest --mhsm-reuse`` sees only its seeded state."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from hsm_pool import limits
from hsm_pool.tools.reuse.slots import Slot
from tests.support.running_pool import mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.slow]

SEED = """
deployments: [{template: empty.json, resource_group: shop}]
vaults: {kv1: {secrets: {password: seeded}}}
"""
SUITE = """
import os, pathlib
from azure.keyvault.secrets import SecretClient

def test_secret(managed_hsm, pytestconfig):
    pathlib.Path(managed_hsm.connection.pool_id + ".used").touch()
    vault = managed_hsm.vault("kv1")
    secrets = SecretClient(vault.url, vault.credential)
    if pytestconfig.getoption("--mhsm-proxy"):
        from azure.identity import EnvironmentCredential

        assert "127.0.0.1:" in os.environ["HTTPS_PROXY"]
        secrets = SecretClient("https://kv1.vault.azure.net", EnvironmentCredential())
    assert secrets.get_secret("password").value == "seeded"
    secrets.set_secret("password", "changed")

def test_kill():
    os.kill(os.getpid(), 9)
"""
RUN = ("hsm_pool.cli", "run", "--temporary", "--reuse", "--seed-file=seed.yaml")


class Project:
    def __init__(self, directory):
        self.directory = directory
        (directory / "seed.yaml").write_text(SEED)
        (directory / "empty.json").write_text('{"contentVersion": "1.0.0.0", "resources": []}')
        (directory / "pytest.ini").write_text("[pytest]\nmhsm_reuse = true\nmhsm_seed_files = seed.yaml\n")
        (directory / "test_suite.py").write_text(SUITE)

    def run(self, *arguments, code=0, stdin=""):
        command, variables = [sys.executable, "-m", *arguments], os.environ | {"TMPDIR": str(self.directory)}
        done = subprocess.run(
            command,
            cwd=self.directory,
            env=variables,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done

    def change_and_run_again(self, kind):
        """Return whether the second run got the same pool, and its standard error."""
        program = (*RUN, "--", sys.executable, Path(__file__).with_name("states.py"), kind)
        first_pool, was_changed = json.loads(self.run(*program, "change", code=-signal.SIGKILL).stdout)
        second = self.run(*program, "read")
        second_pool, is_changed = json.loads(second.stdout)
        assert (was_changed, is_changed) == (True, False)
        return first_pool == second_pool, second.stderr

    def slots(self):
        return list(map(Slot, self.directory.glob("mhsm-reuse-*/*")))

    def remove_pools(self):
        for slot in self.slots():
            slot.retire()
        until(lambda: not self.slots(), 60, "the removal of the pools")


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    project = Project(tmp_path_factory.mktemp("reuse"))
    yield project
    project.remove_pools()


@pytest.mark.sampled(count=6)
@pytest.mark.parametrize(
    "kind",
    [
        *("vaults", "objects", "roles", "faults", "delayed_request", "clock", "request_ids", "identities"),
        *("policies", "findings_and_budgets", "events", "audit_views", "access_reports", "az_profile"),
    ],
)
@pytest.mark.full
def test_a_reset_undoes_the_change(project, kind):
    is_reused, message = project.change_and_run_again(kind)
    assert is_reused, message
    assert "reused a pool" in message


@pytest.mark.sampled(count=3)
@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        ("resource_groups", "resource groups"),
        ("additional_hsms", "Managed HSM"),
        pytest.param("blobs", "blob storage", marks=pytest.mark.needs("azurite")),
        ("baseline", "SetBaseline"),
        ("resource_baseline", "Resource Manager's baseline"),
        ("suspended_process", "is suspended"),
        ("killed_process", "started a new pool"),
        ("surviving_child", "is still running"),
    ],
)
@pytest.mark.full
def test_a_lasting_change_gives_a_new_pool(project, kind, reason):
    is_reused, message = project.change_and_run_again(kind)
    assert not is_reused
    assert reason in message


@pytest.mark.full
def test_an_idle_pool_is_listed_until_it_removes_itself(project):
    directory = Path(project.run(*RUN, "--", "printenv", "MHSM_DATA_DIR").stdout.strip())
    assert str(directory) in mhsm("pools", "--json").stdout
    slot = Slot(directory.parent)
    os.utime(slot.snapshot, (0, slot.last_used() - limits.REUSE_IDLE_SECONDS))
    until(lambda: not slot.path.exists(), 60, "the removal of the pool")
    assert str(directory) not in mhsm("pools", "--json").stdout


@pytest.mark.full
def test_the_seed_is_read_once_and_every_run_shows_the_warnings_of_its_deployment(project):
    template = project.directory / "leak.json"
    parameters = {"password": {"type": "securestring", "defaultValue": "hunter2"}}
    outputs = {"leak": {"type": "string", "value": "[parameters('password')]"}}
    template.write_text(
        json.dumps(
            {"contentVersion": "1.0.0.0", "parameters": parameters, "resources": [], "outputs": outputs}
        )
    )
    seed = SEED.replace("empty.json", str(template))
    read = (sys.executable, "-m", "hsm_pool.cli", "secret", "get", "password", "--vault=kv1")
    for message in ("started a new pool", "reused a pool"):
        done = project.run(*RUN, "--seed-file=/dev/stdin", "--", *read, stdin=seed)
        assert done.stdout.strip() == "seeded"
        assert message in done.stderr
        assert done.stderr.count("Azure would show the secure values") == 1
    slot = max(project.slots(), key=Slot.last_used)
    assert "removes itself" in project.run("hsm_pool.cli", "down", "--data-dir", slot.pool).stderr
    until(lambda: not slot.path.exists(), 60, "the removal of the pool")


def test_pytest_reuses_the_pool_of_a_killed_run_and_repeats_the_findings_of_the_seed(project):
    project.remove_pools()
    command = ("pytest", "--mhsm-azure-policy=landing-zone-audit")
    project.run(*command, code=-signal.SIGKILL)
    for option in ("--mhsm-access-report", "--mhsm-proxy"):
        output = project.run(*command, option, "-k", "secret").stdout
        assert "mhsm: reused a pool" in output
        assert "1x setup: wrote secret password" in output


@pytest.mark.full
@pytest.mark.pool(count=2)
def test_xdist_workers_each_reuse_their_own_pool(project):
    project.remove_pools()
    earlier = set(project.directory.glob("*.used"))
    for _ in range(2):
        output = project.run("pytest", "--mhsm-proxy", "-n2", "--dist=each", "-k", "secret").stdout
        assert len(set(project.directory.glob("*.used")) - earlier) == 2, output
    assert "mhsm: reused a pool" in output
