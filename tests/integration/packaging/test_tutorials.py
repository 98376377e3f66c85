"""The tutorials work as written, from a wheel and from a Git URL, without root or a network."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.support import tutorials
from tests.support.installed_package import InstalledPackage, git_url, wheel_from_source_archive
from tests.support.running_pool import ROOT
from tests.support.unprivileged_machine import unprivileged_machine

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(600)]

Follow = Callable[[str], None]


@pytest.fixture(scope="module", params=[wheel_from_source_archive, git_url])
def installed(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> InstalledPackage:
    package = InstalledPackage(tmp_path_factory.mktemp("installed"), request.param)
    package.install_etcd()
    package.environment["PATH"] += f":{ROOT}/.programs/bicep/bin:{ROOT}/.programs/terraform/bin"
    mirror = f'filesystem_mirror {{\npath = "{ROOT}/.programs/terraform/plugins"\n}}'
    (package.home / ".tofurc").write_text(f"provider_installation {{\n{mirror}\n}}\n")
    return package


@pytest.fixture
def follow(installed: InstalledPackage, tmp_path: Path) -> Iterator[Follow]:
    with unprivileged_machine() as enter:
        enter.append(f"--wd={tmp_path}")
        try:
            yield partial(tutorials.follow, enter=enter, variables=installed.environment, directory=tmp_path)
        finally:
            for options in ([], ["--data-dir", "pool"]):
                command = [*enter, "mhsm", "down", *options]
                subprocess.run(command, env=installed.environment, capture_output=True, check=False)


def page(name: str) -> str:
    return (ROOT / "docs/getting-started" / f"{name}.md").read_text()


@pytest.mark.parametrize("name", ["run-a-program", "test-with-pytest", "first-ceremony"])
def test_tutorial(follow: Follow, name: str) -> None:
    follow(page(name))


def test_the_readme_shows_grpc_a_chaos_test_and_a_ceremony(follow: Follow) -> None:
    sections = (ROOT / "README.md").read_text().split("\n## ")
    (section,) = (section for section in sections if section.startswith("gRPC, chaos tests and ceremonies"))
    follow(section)


@pytest.mark.parametrize(
    "skipped",
    [
        pytest.param("Deploy with Terraform", id="bicep", marks=pytest.mark.needs("bicep")),
        pytest.param("Deploy with Bicep", id="terraform", marks=pytest.mark.needs("terraform")),
    ],
)
def test_deployment_tutorial(follow: Follow, skipped: str) -> None:
    text, count = re.subn(rf"(?s)\n## {skipped}\n.*?(?=\n## )", "", page("deploy-a-template"))
    assert count == 1
    follow(text)
