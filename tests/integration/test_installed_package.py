"""A new user's first steps with the installed package: the documented commands work as written."""

from __future__ import annotations

import json
import os
import pty
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from hsm_pool.cli.common.exit_codes import UNREACHABLE
from tests.support.installed_package import InstalledPackage
from tests.support.retries import report_retry
from tests.support.running_pool import ROOT

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.timeout(900)]

_SECONDS = 800.0
_TYPED_BYTES_MAX = 4095
"""The most that a terminal buffers until it is read (termios(3), canonical mode)."""


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InstalledPackage]:
    """An environment outside any checkout, with the etcd that ``mhsm setup`` would install."""
    package = InstalledPackage(tmp_path_factory.mktemp("installed"))
    binary = package.home / ".local" / "share" / "mhsm" / "bin" / "etcd"
    binary.parent.mkdir(parents=True)
    found = shutil.which("etcd")
    assert found, "tests/conftest.py puts it on the PATH"
    shutil.copy(found, binary)
    yield package
    package.run("mhsm", "down")


def pasted(installed: InstalledPackage, typed: bytes, directory: Path) -> tuple[int, str]:
    """Paste commands into a terminal, in a new directory; return exit code and output."""
    directory.mkdir()
    terminal, keyboard = pty.openpty()
    with subprocess.Popen(
        ["bash", "-e"],  # it ends at the first command that fails
        stdin=keyboard,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env=installed.environment,
        cwd=directory,
        start_new_session=True,
    ) as shell:
        os.close(keyboard)
        os.write(terminal, typed + b"\x04")
        output, _ = shell.communicate(timeout=_SECONDS)
    os.close(terminal)
    return shell.returncode, output


@pytest.mark.full
def test_the_commands_of_the_tutorial_can_be_pasted(installed: InstalledPackage) -> None:
    """All are pasted into a terminal at once, so none may consume the next line as its input."""
    section = (ROOT / "docs/getting-started/first-ceremony.md").read_text()
    block = re.search(r"```sh\n(.*?)```", section, re.DOTALL)
    assert block
    typed = block[1].encode()
    assert len(typed) <= _TYPED_BYTES_MAX
    directory = installed.home / "here"
    code, output = pasted(installed, typed, directory)
    if code == UNREACHABLE:
        report_retry("the tutorial's commands, after one reached no pool")
        installed.run("mhsm", "down")
        shutil.rmtree(installed.home / ".local" / "state")
        directory = installed.home / "there"
        code, output = pasted(installed, typed, directory)
    assert code == 0, output
    assert "3 of 3 shares: the pool is active" in output
    assert (directory / "letter.sig").is_file()
    assert output.rstrip().endswith("next: mhsm up"), "its last command has stopped the pool"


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
    for topic in {*topics, "operations"}:
        assert installed.run("mhsm", "help", topic).stdout.startswith("# "), topic
    found = installed.run("mhsm", "setup", "--json")
    assert json.loads(found.stdout)["fetched"] is False, found.stderr
