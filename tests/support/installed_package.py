"""An environment with the package installed from its wheel, as users have it, without a checkout."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

from tests.support.running_pool import ROOT

_SECONDS = 300.0


class InstalledPackage:
    """A virtual environment in its own directory, with a home directory for its user."""

    def __init__(self, directory: Path) -> None:
        self.home = directory / "home"
        self.home.mkdir()
        self.programs = directory / "environment" / "bin"
        pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--quiet"]
        build = ["wheel", "--no-deps", "--no-index", "--no-build-isolation", "--wheel-dir", str(directory)]
        subprocess.run([*pip, *build, str(ROOT)], check=True)
        (wheel,) = directory.glob("*.whl")
        venv = self.programs.parent
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", str(venv)], check=True)
        (site,) = venv.glob("lib/python*/site-packages")
        _share_packages(Path(sysconfig.get_path("purelib")), site)
        python = str(self.programs / "python")
        subprocess.run(
            [*pip, "--python", python, "install", "--no-deps", "--no-index", str(wheel)], check=True
        )
        inherited = {name: os.environ[name] for name in ("LANG",) if name in os.environ}
        self.environment = {
            **inherited,
            "HOME": str(self.home),
            "PATH": f"{self.programs}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        }

    def install_etcd(self) -> None:
        """Copy the tests' etcd to where ``mhsm setup`` would install it."""
        directory = self.home / ".local" / "share" / "mhsm" / "bin"
        directory.mkdir(parents=True)
        found = shutil.which("etcd")
        assert found, "tests/conftest.py puts it on the PATH"
        shutil.copy(found, directory / "etcd")

    def run(self, *command: str, seconds: float = _SECONDS) -> subprocess.CompletedProcess[str]:
        """Run a command of this environment in the user's home directory."""
        return subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            env=self.environment,
            cwd=self.home,
            timeout=seconds,
            check=False,
        )


def _share_packages(source: Path, target: Path) -> None:
    """Link all packages but the project from another environment; takes a second and needs no network."""

    def link(path: str, new: str) -> None:
        try:
            os.link(path, new)
        except OSError:  # another file system
            shutil.copy2(path, new)

    without_project = shutil.ignore_patterns("*mhsm_pool_simulator*", "__editable__*")
    shutil.copytree(source, target, ignore=without_project, copy_function=link, dirs_exist_ok=True)
