"""The documented chaos tests of a program pass on a sound pool, and fail on one that loses writes (G1).

They run without root, on a machine that has only loopback.
"""

from __future__ import annotations

import json
import re
import shlex
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.mutants import chaos_mutants
from tests.mutants.copied_tree import copy_tree, mutated
from tests.support.azure_programs import documented_program
from tests.support.running_pool import ROOT
from tests.support.tutorials import section
from tests.support.unprivileged_machine import MHSM, Machine, unprivileged_machine

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(600)]

MUTANTS = {mutant.name.removeprefix("chaos detects that "): mutant for mutant in chaos_mutants.MUTANTS}
UNCOMMITTED = "an ambiguous commit is treated as committed"
UPDATE = "an update is acknowledged but not applied"
VERSION = "a new version replaces the earlier ones"
BRIEFLY = ("--faults", "none", "--time", "1")
SEED = """
vaults:
  kv1:
    secrets: {db: one}
principals: [app]
role_assignments: [{principal: app, role: Key Vault Secrets User, scope: /vaults/kv1}]
"""
READS_SECRET = """
from azure.identity import DefaultAzureCredential
from azure.keyvault.secrets import SecretClient

assert SecretClient("https://kv1.vault.azure.net", DefaultAzureCredential()).get_secret("db").value == "one"
"""
RECORDS_VARIABLES = """
import json, os
from hsm_pool.client.pool import Pool

json.dump(dict(os.environ), open("variables.json", "w"))
with Pool.connect(os.environ["MHSM_DATA_DIR"]) as pool:
    assert not list(pool.list_keys())
"""


@pytest.fixture
def machine(tmp_path, monkeypatch):
    """A machine whose working directory has the README's programs."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "app.py").write_text(documented_program("../README.md", "## Run an Azure program"))
    (tmp_path / "sign.py").write_text(documented_program("../README.md", "## Call the partitions over gRPC"))
    with unprivileged_machine() as enter:
        machine = Machine([*enter, f"--wd={tmp_path}"], tmp_path)
        machine.variables["PATH"] = f"{Path(sys.executable).parent}:{machine.variables['PATH']}"
        yield machine


@pytest.fixture
def mutate(machine, tmp_path_factory):
    """Make the machine run a copy of the source with the named mutant."""
    with ExitStack() as stack:

        def apply(name):
            if name:
                tree = copy_tree(tmp_path_factory.mktemp("mutant"))
                stack.enter_context(mutated(tree, MUTANTS[name]))
                machine.variables["PYTHONPATH"] = f"{tree}:{tree}/proto/gen"

        yield apply


def chaos(machine, *arguments, code=0):
    return json.loads(machine.run(*MHSM, "chaos", "--json", *arguments, code=code).stdout)


@pytest.mark.parametrize(
    "mutant", [UNCOMMITTED, pytest.param(UPDATE, marks=pytest.mark.soak)], ids=["uncommitted", "update"]
)
def test_the_readmes_command_fails_if_a_write_is_lost(machine, mutate, mutant):
    """test_readme.py runs the same command on a sound pool."""
    (command,) = re.findall(r"^mhsm chaos .* --time .*", (ROOT / "README.md").read_text(), re.MULTILINE)
    mutate(mutant)
    output = machine.run("sh", "-c", command, code=1).stdout
    (lost,) = re.findall(r"^acknowledged writes lost: (\d+)$", output, re.MULTILINE)
    assert lost != "0", output


@pytest.mark.parametrize("mutant", ["", VERSION], ids=["sound", "version"])
def test_the_documented_pytest_test_fails_only_if_a_write_is_lost(machine, mutate, tmp_path, mutant):
    (tmp_path / "test_chaos.py").write_text(
        documented_program("guides/testing/random-chaos.md", "## In pytest")
    )
    mutate(mutant)
    output = machine.run("pytest", "--mhsm-proxy", "test_chaos.py", code=int(bool(mutant))).stdout
    assert ("AssertionError: acknowledged writes lost" in output) == bool(mutant), output


def test_the_guides_corrected_app_passes_a_sweep(machine, tmp_path):
    """test_readme.py sweeps the original."""
    (tmp_path / "app.py").write_text(documented_program("guides/testing/sweep.md", "## An example"))
    output = machine.run(*MHSM, "chaos", "--program", "python app.py", "--sweep").stdout
    guide = section((ROOT / "docs/guides/testing/sweep.md").read_text(), "An example")
    assert re.search(r"```text\n(.*?)```", guide, re.DOTALL)[1] in output


def test_the_readmes_app_reaches_the_pool_at_its_production_url(machine):
    report = chaos(machine, "--program", "python app.py", *BRIEFLY)
    assert report["workloads"]["program"]["objects_compared"] == 1
    assert report["program_requests"]["arrived"]
    assert "leaked secrets" not in report["not_checked"]


def test_the_options_of_mhsm_run_apply(machine, tmp_path):
    (tmp_path / "seed.yaml").write_text(SEED)
    denied = "python app.py 2>&1 | grep -q AccessDenied"
    direct = "env -u HTTPS_PROXY -u https_proxy python -c " + shlex.quote(READS_SECRET)
    program = f'test "$AZURE_MANAGEDHSM_URL" = https://contoso.managedhsm.azure.net && {direct} && {denied}'
    options = ("--name=contoso", "--seed-file=seed.yaml", "--as=app", "--isolate")
    report = chaos(machine, "--program", program, *options, *BRIEFLY)
    assert set(options) <= set(shlex.split(report["replay"]))


def test_an_existing_pool_is_left_unchanged_and_a_program_gets_the_variables_of_mhsm_run(machine, tmp_path):
    def contents():
        lists = (
            ("key", "list"),
            ("key", "list-deleted"),
            ("vault", "list"),
            ("role", "assignment", "list"),
        )
        return [machine.run(*MHSM, *command, "--json").stdout for command in lists]

    def variables():
        """Each run has its own tag."""
        given = json.loads((tmp_path / "variables.json").read_text())
        return {name: re.sub(r"mhsm-run/\w+", "", value) for name, value in given.items()}

    (tmp_path / "program.py").write_text(RECORDS_VARIABLES)
    machine.run(*MHSM, "up", "--activate")
    try:
        before = contents()
        machine.run(*MHSM, "run", "sh", "-c", "python program.py")
        under_run = variables()
        report = chaos(machine, "--data-dir=pool", "--program", "python program.py", *BRIEFLY)
        assert contents() == before
        failed = machine.run(*MHSM, "chaos", "--data-dir=pool", "--program", "exit 3", *BRIEFLY, code=1)
    finally:
        machine.run(*MHSM, "down")
    assert variables() == under_run
    assert report["workloads"]["program"]["checker_writes"]
    assert "invalid: 1 runs of the program" in failed.stdout
    assert "--program 'exit 3' --data-dir=pool" in failed.stdout
