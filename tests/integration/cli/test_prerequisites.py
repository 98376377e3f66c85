"""Every way to start a pool names a missing program, and the command that installs it, in a few lines."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from hsm_pool.cli import container
from hsm_pool.cli.common.failures import failure_of
from hsm_pool.cli.main import mhsm
from hsm_pool.node.etcd import etcd_binary
from hsm_pool.node.provisioning import layout

STARTS = (
    "up",
    "up --ignore-env --foreground",
    "run --temporary -- /bin/true",
    "demo",
    "rehearse",
    "chaos",
    "chaos --hosts",
)
REMEDIES = {
    "etcd": "next: mhsm setup",
    "setpriv": "next: apt-get install util-linux",
    "rm": "next: apt-get install coreutils",
    "env": "next: apt-get install coreutils",
    "openssl": "next: apt-get install openssl",
}


@pytest.fixture
def uninstall(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], None]:
    """Put only the required programs on the PATH, and return a function that removes one."""
    programs = tmp_path / "bin"
    programs.mkdir()
    for name in REMEDIES:
        (programs / name).symlink_to(shutil.which(name) or name)
    monkeypatch.setenv("PATH", str(programs))
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "share"))
    monkeypatch.setenv("MHSM_DATA_DIR", str(tmp_path / "pool"))
    monkeypatch.setattr(etcd_binary, "_REPOSITORY_BINARY", tmp_path / "absent")
    monkeypatch.chdir(tmp_path)
    return lambda name: (programs / name).unlink()


def run(command: str) -> Result:
    return CliRunner().invoke(mhsm, command.split(), prog_name="mhsm", catch_exceptions=False)


def assert_reported(stderr: str, program: str) -> None:
    lines = stderr.splitlines()
    assert lines[0].startswith(f"mhsm: {program} was not found")
    assert lines[1] == REMEDIES[program]
    assert len(lines) <= 3


@pytest.mark.parametrize(
    ("command", "program"),
    [
        *((command, program) for command in STARTS for program in ("etcd", "setpriv")),
        ("run --temporary -- /bin/true", "rm"),
        ("demo", "openssl"),
    ],
)
def test_a_missing_program_is_reported_before_anything_is_created(
    uninstall: Callable[[str], None], tmp_path: Path, command: str, program: str
) -> None:
    uninstall(program)
    ended = run(command)
    assert ended.exit_code == (8 if command.startswith("chaos") else 1)
    assert_reported(ended.stderr, program)
    assert [path.name for path in tmp_path.iterdir()] == ["bin"]


def test_the_suggested_command_keeps_flags(uninstall: Callable[[str], None]) -> None:
    uninstall("etcd")
    ended = run("up --ignore-env --no-strict --testing")
    assert set(ended.stderr.splitlines()[-1].split()) == {
        *("next:", "mhsm", "up", "--ignore-env", "--no-strict", "--testing", "--etcd", "PATH")
    }


def test_a_setpriv_without_the_parent_death_signal_is_rejected(
    uninstall: Callable[[str], None], tmp_path: Path
) -> None:
    uninstall("setpriv")
    (tmp_path / "bin/setpriv").write_text("#!/bin/sh\necho 'Usage: setpriv [OPTIONS] PROG ARGS'\n")
    (tmp_path / "bin/setpriv").chmod(0o755)
    cause, remedy, _ = run("up").stderr.splitlines()
    assert ("--pdeathsig" in cause, remedy) == (True, REMEDIES["setpriv"])


def test_any_command_that_executes_setpriv_names_its_package(uninstall: Callable[[str], None]) -> None:
    uninstall("setpriv")
    with pytest.raises(FileNotFoundError) as raised:
        os.posix_spawnp("setpriv", ["setpriv"], {})
    assert failure_of(raised.value).next_steps.startswith("apt-get install util-linux")


@pytest.mark.parametrize("program", ["etcd", "env", "setpriv"])
def test_an_existing_pool_reports_a_program_that_was_removed(
    uninstall: Callable[[str], None],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    program: str,
) -> None:
    """The same holds for a data directory that is mounted into the container."""
    directory = tmp_path / "pool"
    new = layout.NewPool(attended=False, recoverable_days=7, etcd_binary=str(tmp_path / "bin/etcd"))
    layout.provision(directory, new)
    (directory / "nodes/0/firmware/images").mkdir(parents=True)
    uninstall(program)
    assert_reported(run("up").stderr, program)
    assert not (directory / "supervisor.log").exists()

    monkeypatch.setattr(container, "DEPLOYED", directory)
    monkeypatch.setattr(os, "execv", lambda *_: pytest.fail("the supervisor was started"))
    capsys.readouterr()
    with pytest.raises(SystemExit, match="1"):
        container.serve()
    assert_reported(capsys.readouterr().err, program)


@pytest.mark.slow
def test_the_pytest_fixtures_report_a_missing_program_without_a_traceback(
    uninstall: Callable[[str], None], tmp_path: Path
) -> None:
    uninstall("setpriv")
    (tmp_path / "test_program.py").write_text("def test_program(key_vault): pass\n")
    command = [sys.executable, "-m", "pytest", "-q", "--assert=plain", f"--basetemp={tmp_path / 'base'}"]
    report = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    assert "setpriv was not found on the PATH\napt-get install util-linux" in report
    assert len(report.splitlines()) < 15, report


@pytest.mark.usefixtures("uninstall")
def test_setup_suggests_the_next_step_of_the_readme() -> None:
    assert run("setup").stderr.splitlines()[0] == "next: mhsm run --temporary -- COMMAND"
