"""A user's tests with production URLs, with and without mhsm_proxy, on a machine that has only loopback."""

from __future__ import annotations

import os
import re
import shutil
import signal
import sys
from pathlib import Path

import pytest

from hsm_pool.node.process_control.process_facts import process_files
from tests.support.light_plugin import OTHER_MACHINES, SETTINGS
from tests.support.running_pool import ROOT, until
from tests.support.unprivileged_machine import Machine, unprivileged_machine

pytestmark = pytest.mark.slow

PYTEST = (sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider")
CONFTEST = """
import os, pathlib, settings

pathlib.Path(f"pool-{os.getpid()}").write_text(os.environ["MHSM_DATA_DIR"])
"""
CRASH = """
import os, time

def test_crash(mhsm_faults, mhsm_clock, managed_hsm_chaos):
    mhsm_clock.advance("400d")
    mhsm_faults.add(status=503)
    managed_hsm_chaos.pause(1)
    os._exit(1)

def test_next(managed_hsm):
    assert not list(managed_hsm.administrator.list_faults())
    assert managed_hsm.administrator.get_clock().now.ToSeconds() < time.time() + 3600
    assert managed_hsm.administrator.partition_status(1).fresh
"""
FAILED_TEARDOWN = """
import pytest

@pytest.fixture
def application(managed_hsm):
    yield
    raise OSError

def test(application): pass
"""
ENDLESS_TEST = """
import os, signal

def test(key_vault, tmp_path):
    (tmp_path / f"running.{os.getpid()}").touch()
    signal.pause()
"""


@pytest.fixture
def project(tmp_path):
    directory = tmp_path / "project"
    directory.mkdir()
    (directory / "settings.py").write_text(SETTINGS)
    (directory / "seed.yaml").write_text("vaults: {kv1: {secrets: {password: hunter2}}}")
    (directory / "pytest.ini").write_text(
        "[pytest]\nmhsm_seed_files = seed.yaml\nmhsm_allow_hosts = 192.0.2.2\n"
    )
    return directory


@pytest.fixture
def machine(tmp_path, project):
    with unprivileged_machine(OTHER_MACHINES) as enter:
        yield Machine([*enter, f"--wd={project}"], tmp_path)


def pool_directories(machine):
    return list(machine.temporary.glob("mhsm-pytest-*"))


@pytest.mark.pool
@pytest.mark.full
@pytest.mark.parametrize(
    ("options", "processes"),
    [
        (["--mhsm-proxy"], 1),
        pytest.param(
            ["-o", "mhsm_proxy=true", "--numprocesses=2", "--dist=each"], 2, marks=pytest.mark.pool(count=2)
        ),
    ],
    ids=["serial", "xdist"],
)
def test_a_suite_with_production_urls_passes(machine, project, options, processes):
    shutil.copy(ROOT / "tests/support/proxy_suite.py", project / "test_app.py")
    (project / "conftest.py").write_text(CONFTEST)
    machine.variables |= {
        "no_proxy": ".azure.net",
        "AZURE_CLIENT_CERTIFICATE_PATH": "own.pem",
        "AZURE_TOKEN_CREDENTIALS": "dev",
    }
    ended = machine.run(*PYTEST, "-rP", "--mhsm-allow-host=192.0.2.3", *options)
    assert ended.stdout.splitlines()[-1].startswith(f"{11 * processes} passed in"), ended.stdout
    summary = ended.stdout.partition("Azure would behave differently")[2]
    assert set(re.findall(r"test_app.py::(\w+)", summary)) == {"test_a_mistake"}
    assert "add --mhsm-allow-host 192.0.2.4" in ended.stdout + ended.stderr
    pools = {Path(file.read_text()) for file in project.glob("pool-*")}
    assert [directory.exists() for directory in pools] == [False] * processes


@pytest.mark.pool
@pytest.mark.full
def test_the_replacement_of_a_crashed_worker_starts_from_the_seeded_state(machine, project):
    (project / "test_app.py").write_text(CRASH)
    ended = machine.run(*PYTEST, "--mhsm-proxy", "--numprocesses=1", code=1)
    assert "1 failed, 1 passed" in ended.stdout
    assert "mhsm: the pool's logs are in" in ended.stdout


@pytest.mark.pool
@pytest.mark.full
@pytest.mark.sampled
@pytest.mark.parametrize("options", [[], ["--mhsm-proxy"]], ids=str)
def test_the_logs_are_kept_if_only_the_last_teardown_fails(machine, project, options):
    (project / "test_app.py").write_text(FAILED_TEARDOWN)
    ended = machine.run(*PYTEST, *options, code=1)
    assert "1 passed, 1 error" in ended.stdout
    assert "mhsm: the pool's logs are in" in ended.stdout
    assert pool_directories(machine) == []


@pytest.mark.pool
@pytest.mark.full
def test_the_pool_is_removed_after_pytest_was_killed(machine, project):
    """A conftest.py loads the plugin, so the pool starts later, but still before collection."""
    (project / "conftest.py").write_text("pytest_plugins = ['hsm_pool.testing']")
    (project / "test_app.py").write_text("import os, settings\nos.kill(os.getpid(), 9)")
    machine.run(*PYTEST, "--disable-plugin-autoload", "--mhsm-proxy", code=-9)
    until(lambda: not pool_directories(machine), 60, "the removal of the pool")


@pytest.mark.full
@pytest.mark.parametrize(
    ("option", "cause"), [("-omhsm_seed_files=absent.yaml", "absent.yaml"), ("--mhsm-allow-host=a/b", "host")]
)
def test_nothing_is_imported_if_the_pool_does_not_start(machine, project, option, cause):
    (project / "conftest.py").write_text("raise SystemExit(99)")
    errors = machine.run(*PYTEST, "--mhsm-proxy", option, code=pytest.ExitCode.USAGE_ERROR).stderr
    assert re.match(f"(?s)ERROR: mhsm_proxy: the pool did not start: .*{cause}", errors)
    assert pool_directories(machine) == []


@pytest.mark.pool
@pytest.mark.full
@pytest.mark.sampled(count=2)
@pytest.mark.parametrize(
    ("victim", "number"),
    [
        ("running", signal.SIGTERM),
        ("starting", signal.SIGKILL),
        ("worker", signal.SIGKILL),
        ("controller", signal.SIGKILL),
    ],
)
def test_the_default_pool_is_removed_after_pytest_was_killed(machine, project, victim, number):
    def processes():
        commands = process_files("cmdline").values()
        return [command for command in commands if bytes(machine.temporary) in command]

    (project / "test_app.py").write_text(ENDLESS_TEST)
    options = ["--numprocesses=1", "--max-worker-restart=0"] if victim in {"worker", "controller"} else []
    sign = "pool.json" if victim == "starting" else "running.*"
    with machine.started(*PYTEST, *options) as run:
        until(lambda: list(machine.temporary.rglob(sign)), 150, sign)
        assert processes()
        if victim == "worker":
            os.kill(int(next(machine.temporary.rglob(sign)).suffix[1:]), number)
        else:
            run.send_signal(number)
        until(lambda: not processes(), 60, "the end of the pool")
    if victim != "controller":  # its worker ends normally, which leaves the logs
        assert not list(machine.temporary.rglob("pool.json"))
