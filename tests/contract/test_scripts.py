"""The entry points in scripts/, and the paths that earlier releases documented."""

from __future__ import annotations

import os
import pty
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.running_pool import ROOT

SCRIPTS = ROOT / "scripts"
RELEASED = """
    azure-suites benchmark check check-container check-pkcs11 demo fuzz make-officers mhsm offline prove-blind
    rehearse-recovery run-examples security-domain-download security-domain-submit-share
    security-domain-upload setup test try-az try-payment-clients try-pkcs11
"""
GENERATORS = [f"generators/{path.name}" for path in SCRIPTS.glob("generators/generate-*")]


def test_the_scripts_that_releases_documented_can_be_run() -> None:
    assert [name for name in RELEASED.split() if not os.access(SCRIPTS / name, os.X_OK)] == []


def test_the_generators_and_development_tools_can_be_run() -> None:
    names = [*GENERATORS, "dev/console-screenshots", "dev/fetch-newest-etcd"]
    assert [name for name in names if not os.access(SCRIPTS / name, os.X_OK)] == []


@pytest.fixture
def run(tmp_path: Path):
    """Run an entry point in a checkout whose other scripts only print their name and arguments."""
    for directory in ("scripts/generators", ".venv/bin"):
        (tmp_path / directory).mkdir(parents=True)
    (tmp_path / ".venv/bin/python").symlink_to("/bin/sh")
    for name in (*RELEASED.split(), *GENERATORS):
        (tmp_path / "scripts" / name).write_text(f'#!/bin/sh\necho {Path(name).name} "$@"\n')
        (tmp_path / "scripts" / name).chmod(0o755)

    def run(name: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        script = shutil.copy(SCRIPTS / name, tmp_path / "scripts")
        return subprocess.run([script, *arguments], capture_output=True, text=True, check=False)

    return run


def test_generate_runs_every_generator_or_the_named_ones(run) -> None:
    setup, *generators = run("generate").stdout.splitlines()
    assert (setup, generators[0]) == ("setup test", "generate-proto")
    assert sorted(generators) == sorted(path.name for path in SCRIPTS.glob("generators/generate-*"))
    assert run("generate", "client").stdout == "setup test\ngenerate-client\n"


@pytest.mark.parametrize("at_terminal", [False, True])
def test_setup_names_all_missing_packages_and_lets_sudo_ask_only_at_a_terminal(tmp_path, at_terminal) -> None:
    programs = tmp_path / "scripts"
    shutil.copytree(SCRIPTS / "lib", programs / "lib")
    for name in ("bash", "dirname"):
        (programs / name).symlink_to(shutil.which(name))
    for name, body in {"id": "echo 1000", "sudo": 'echo sudo "$@"; exit 1'}.items():
        (programs / name).write_text(f"#!/bin/sh\n{body}\n")
        (programs / name).chmod(0o755)
    leader, follower = pty.openpty()
    with os.fdopen(leader), os.fdopen(follower) as terminal:
        ended = subprocess.run(
            [shutil.copy(SCRIPTS / "setup", programs)],
            env={"PATH": str(programs), "PYTHON": "python3"},
            stdin=terminal if at_terminal else subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
    assert ended.returncode == 1
    assert ended.stdout == ("sudo true\n" if at_terminal else "sudo -n true\n")
    assert "'apt-get install python3 python3-venv openssl util-linux'" in ended.stderr


def test_try_runs_the_script_that_its_help_names(run) -> None:
    checks = re.findall(r"(?m)^ +([\w-]+) +scripts/([\w-]+)", run("try").stderr)
    assert checks
    for name, script in checks:
        assert run("try", name, "--json").stdout == f"{script} --json\n"


@pytest.mark.parametrize("command", [("generate", "client", "unknown"), ("try", "unknown")])
def test_an_unknown_name_shows_the_usage_and_runs_nothing(run, command: tuple[str, ...]) -> None:
    ended = run(*command)
    assert (ended.returncode, ended.stdout) == (2, "")
    assert f"scripts/{command[0]} " in ended.stderr
