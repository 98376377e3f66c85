"""The installed package needs nothing from a checkout."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from tests.support.installed_package import InstalledPackage

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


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
    for topic in {*topics, "operations"}:
        assert installed.run("mhsm", "help", topic).stdout.startswith("# "), topic
    found = installed.run("mhsm", "setup", "--json")
    assert json.loads(found.stdout)["fetched"] is False, found.stderr
