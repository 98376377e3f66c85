"""pytest-mhsm in the tests' own environment: its choice of a plugin, its errors and its process."""

from __future__ import annotations

import os
import signal
import sys
import zipfile
from pathlib import Path

import pytest

from hsm_pool.common.azure import azure_hosts
from hsm_pool.node.process_control.process_facts import process_files
from hsm_pool.seed.model import POLICY_PRESETS
from hsm_pool.testing.plugin import hooks, real_azure
from hsm_pool.tools.reuse import reaper
from hsm_pool.tools.reuse.slots import Slot
from tests.support.light_plugin import build_wheel
from tests.support.running_pool import until
from tests.support.unprivileged_machine import Machine, unprivileged_machine

pytestmark = pytest.mark.slow

PYTEST = (sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "no:hypothesispytest")
LIGHT = (*PYTEST, "-p", "no:managed-hsm")
USES_A_VAULT = "def test(key_vault): pass"
SUITE = """
import os, pathlib, sys, pytest
from azure.keyvault.secrets import SecretClient

def test_a_vault(key_vault, managed_hsm, mhsm_calls):
    key_vault.seed(secrets={"a": "b"})
    mhsm_calls.clear()
    reader = SecretClient(key_vault.url, key_vault.credential_with("Key Vault Secrets User"))
    assert reader.get_secret("a").value == "b"
    assert [call.status for call in mhsm_calls.find("SecretGet")] == [200]
    with pytest.raises(TypeError, match="Install the full simulator"):
        managed_hsm.client()
    assert not {"hsm_pool", "grpc"} & set(sys.modules)

def test_a_failure_shows_no_secret(key_vault):
    key_vault.seed(secrets={"not a name": os.environ["AZURE_CLIENT_SECRET"]})

def test_the_secret():
    pathlib.Path("secret").write_text(os.environ["AZURE_CLIENT_SECRET"])
"""
WHICH_PLUGIN = """
import sys

def test(pytestconfig):
    assert pytestconfig.getoption("mhsm_strict") is False
    assert ("pytest_mhsm.hooks" in sys.modules) is {is_light}
    assert ("hsm_pool.testing" in sys.modules) is not {is_light}
    assert not {{"pytest_mhsm.remote", "azure", "grpc"}} & set(sys.modules)
"""
ENDLESS_TEST = """
import pathlib, signal

def test(key_vault):
    pathlib.Path("running").touch()
    signal.pause()
"""
KILLS_THE_SERVER = """
import os, pathlib

def test_kill(key_vault):
    for pid in pathlib.Path(f"/proc/self/task/{os.getpid()}/children").read_text().split():
        os.kill(int(pid), 9)
    key_vault.seed(secrets={"a": "b"})

def test_next(key_vault): pass
"""
KILLS_THE_SERVER_AFTER_THE_TESTS = """
import os, pathlib, pytest

@pytest.hookimpl(tryfirst=True)
def pytest_sessionfinish(session):
    if getattr(session, "items", None):  # pytest-xdist's controller has none
        for children in pathlib.Path("/proc/self/task").glob("*/children"):
            for pid in children.read_text().split():
                os.kill(int(pid), 9)
"""


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    directory = tmp_path_factory.mktemp("plugin")
    with zipfile.ZipFile(build_wheel(directory)) as wheel:
        wheel.extractall(directory)
    return directory


@pytest.fixture
def machine(tmp_path, installed):
    with unprivileged_machine() as enter:
        machine = Machine([*enter, f"--wd={tmp_path}"], tmp_path)
        machine.variables["PYTHONPATH"] = str(installed)
        machine.variables["PATH"] = f"{Path(sys.executable).parent}:{machine.variables['PATH']}"
        yield machine


def processes(machine):
    """Return the command lines of all processes that have the machine's network, except its keeper."""
    keeper = int(machine.enter[1].removeprefix("--target="))
    network = os.readlink(f"/proc/{keeper}/ns/net")  # noqa: PTH115
    found = []
    for pid, command in process_files("cmdline").items():
        try:
            if pid != keeper and os.readlink(f"/proc/{pid}/ns/net") == network:  # noqa: PTH115
                found.append(command)
        except OSError:  # it has ended, or belongs to another user
            continue
    return found


@pytest.mark.pool
def test_the_fixtures_work_without_importing_the_simulator(machine, tmp_path):
    (tmp_path / "test_app.py").write_text(SUITE)
    ended = machine.run(*LIGHT, "-Werror", "--showlocals", "--tb=long", code=1)
    assert ended.stdout.splitlines()[-1].startswith("1 failed, 2 passed in"), ended.stdout
    assert "InvalidSeed: " in ended.stdout
    assert (tmp_path / "secret").read_text() not in ended.stdout + ended.stderr
    assert processes(machine) == []


@pytest.mark.parametrize("installation", ["light", "both"])
def test_a_suite_without_fixtures_is_unaffected_and_the_full_plugin_wins(machine, tmp_path, installation):
    is_light = installation == "light"
    test = WHICH_PLUGIN.format(is_light=is_light)
    (tmp_path / "test_app.py").write_text(test)
    (tmp_path / "pytest.ini").write_text("[pytest]\nfilterwarnings = error\nmhsm_executable = absent")
    command = LIGHT if is_light else PYTEST
    assert machine.run(*command, "--strict-config", "test_app.py").stdout.count("\n") == 2


@pytest.mark.parametrize(
    ("script", "message"),
    [
        pytest.param(None, "bin/mhsm was not found", marks=pytest.mark.full),
        pytest.param("echo No such command >&2; exit 2", "older than this plugin", marks=pytest.mark.full),
        pytest.param("echo hello; exec cat", "did not start", marks=pytest.mark.full),
        ("""echo '{"protocol": 1, "version": "9.0"}'; exec cat""", "has version 9.0, but this plugin needs"),
    ],
    ids=["missing", "old", "other program", "newer"],
)
def test_an_unusable_mhsm_gives_the_remedy(machine, tmp_path, script, message):
    (tmp_path / "test_app.py").write_text(USES_A_VAULT)
    if script:
        (tmp_path / "bin").mkdir()
        (tmp_path / "bin/mhsm").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "bin/mhsm").chmod(0o755)
    output = machine.run(*LIGHT, "-Werror", "-omhsm_executable=bin/mhsm", code=1).stdout
    assert message in output
    assert "uv tool install" in output
    assert "Warning" not in output


@pytest.mark.full
def test_a_directory_as_mhsm_executable_is_named_as_such(machine, tmp_path):
    (tmp_path / "test_app.py").write_text(USES_A_VAULT)
    (tmp_path / "bin").mkdir()
    assert "bin is a directory" in machine.run(*LIGHT, "-omhsm_executable=bin", code=1).stdout


@pytest.mark.pool
@pytest.mark.full
@pytest.mark.sampled
@pytest.mark.parametrize("options", [[], ["--mhsm-proxy"], ["--mhsm-access-report"]], ids=str)
def test_the_death_of_the_server_fails_the_tests_and_stops_the_pool(machine, tmp_path, options):
    (tmp_path / "test_app.py").write_text(KILLS_THE_SERVER)
    ended = machine.run(*LIGHT, *options, code=1)
    assert "has ended. Run pytest again" in ended.stdout
    assert "Traceback" not in ended.stderr
    until(lambda: not processes(machine), 60, "the end of the pool")


@pytest.mark.pool
@pytest.mark.full
@pytest.mark.sampled("workers", "options")
@pytest.mark.parametrize("workers", ["-n0", "-n1"])
@pytest.mark.parametrize("options", [[], ["--mhsm-access-report"]], ids=str)
def test_a_run_fails_if_its_last_results_are_lost(machine, tmp_path, workers, options):
    (tmp_path / "test_app.py").write_text(USES_A_VAULT)
    (tmp_path / "conftest.py").write_text(KILLS_THE_SERVER_AFTER_THE_TESTS)
    output = machine.run(*LIGHT, workers, *options, code=1).stdout
    assert "1 passed" in output
    assert "has ended. Run pytest again" in output
    if options and workers == "-n1":
        assert "ended without a report" in output


@pytest.mark.pool
@pytest.mark.full
@pytest.mark.parametrize(
    ("sign", "options"), [("running", []), ("pool.json", []), ("running", ["--mhsm-proxy"])], ids=str
)
def test_no_process_remains_after_pytest_was_killed(machine, tmp_path, sign, options):
    kill_pytest(machine, tmp_path, sign, *options)
    until(lambda: not processes(machine), 60, "the end of all processes")
    assert not list(tmp_path.rglob("pool.json"))


@pytest.mark.pool
@pytest.mark.full
def test_a_reusable_pool_remains_after_pytest_was_killed(machine, tmp_path):
    try:
        kill_pytest(machine, tmp_path, "running", "--mhsm-reuse")
        until(lambda: b"pytest-server" not in b"".join(processes(machine)), 60, "the end of the server")
        (tmp_path / "test_app.py").write_text(USES_A_VAULT)
        assert "mhsm: reused a pool" in machine.run(*LIGHT, "--mhsm-reuse").stdout
    finally:
        for slot in map(Slot, machine.temporary.glob("mhsm-reuse-*/*")):
            slot.retire()
            reaper.remove_if_due(slot)


def kill_pytest(machine, directory, sign, *options):
    (directory / "test_app.py").write_text(ENDLESS_TEST)
    with machine.started(*LIGHT, *options) as run:
        until(lambda: list(directory.rglob(sign)), 150, sign)
        assert b"pytest-server" in b"".join(processes(machine))
        run.send_signal(signal.SIGKILL)


def test_the_plugins_copies_of_the_simulators_constants_are_current():
    assert set(hooks._POLICY_PRESETS) == set(POLICY_PRESETS)
    assert all(real_azure._SIMULATED.fullmatch(domain) for domain in azure_hosts.DOMAINS)
