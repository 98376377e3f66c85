"""A user without root holds faults from pytest, with the full plugin and with pytest-mhsm."""

from __future__ import annotations

import sys
import zipfile
from pathlib import Path

import pytest

from tests.mutants import guarantee_mutants
from tests.mutants.copied_tree import copy_tree, mutated
from tests.support.azure_programs import documented_program
from tests.support.light_plugin import build_wheel
from tests.support.unprivileged_machine import Machine, unprivileged_machine

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.timeout(600)]

PYTEST = (sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "no:hypothesispytest")
WITHOUT_GRPC = """
import sys
import pytest
from azure.keyvault.keys import KeyClient

def test(managed_hsm, managed_hsm_chaos):
    assert "hsm_pool" not in sys.modules
    hold = managed_hsm_chaos.hold
    with hold("drain-partition"), hold("isolate-partition"):
        pass
    with hold("kill-two-partitions", partition=(0, 2)) as partitions, hold("pause-controller"):
        assert partitions == (0, 2)
        for number in range(5):
            KeyClient(managed_hsm.url, managed_hsm.credential).create_ec_key(f"key-{number}")
    with pytest.raises(ValueError, match="0, 1 or 2"), hold("kill-partition", partition=3):
        pass
    with pytest.raises(KeyError), hold("pause-partition"):
        raise KeyError
    with pytest.raises(AssertionError, match="ended before"), hold("pause-partition"):
        managed_hsm_chaos.heal()
"""


@pytest.fixture
def machine(tmp_path):
    (tmp_path / "test_guide.py").write_text(documented_program("guides/testing/chaos.md", "## Hold a fault"))
    with unprivileged_machine() as enter:
        yield Machine([*enter, f"--wd={tmp_path}"], tmp_path)


def test_the_guides_test_passes(machine):
    """G2: an isolated partition does not sign with a key that was disabled at another."""
    assert "1 passed" in machine.run(*PYTEST, "test_guide.py").stdout


@pytest.mark.full
def test_the_guides_test_fails_without_the_lease_check(machine, tmp_path_factory):
    mutants = {mutant.name: mutant for mutant in guarantee_mutants.MUTANTS}
    tree = copy_tree(tmp_path_factory.mktemp("mutant"))
    machine.variables["PYTHONPATH"] = f"{tree}:{tree}/proto/gen"
    with mutated(tree, mutants["a partition's lease never expires"]):
        assert "DID NOT RAISE" in machine.run(*PYTEST, "test_guide.py", code=1).stdout


def test_through_pytest_mhsm(machine, tmp_path):
    (tmp_path / "test_remote.py").write_text(WITHOUT_GRPC)
    with zipfile.ZipFile(build_wheel(tmp_path)) as wheel:
        wheel.extractall(tmp_path / "light")
    machine.variables["PYTHONPATH"] = str(tmp_path / "light")
    machine.variables["PATH"] = f"{Path(sys.executable).parent}:{machine.variables['PATH']}"
    assert "1 passed" in machine.run(*PYTEST, "-p", "no:managed-hsm", "test_remote.py").stdout
