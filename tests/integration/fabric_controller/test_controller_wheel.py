"""G5: the controller runs where nothing else of the pool is installed: its code cannot reach a key."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from importlib import metadata
from pathlib import Path
from typing import Any

import pytest

from hsm_pool import __version__
from tests.support.running_pool import ROOT, RunningPool, until

pytestmark = [pytest.mark.pool, pytest.mark.slow]

ABSENT = (
    "hsm_pool",
    "security_domain",
    "mhsm.keys",
    "mhsm.crypto",
    "mhsm.peer",
    "mhsm.node",
    "mhsm.record",
    "mhsm.etcd",
    "cryptography",
    "shamir_mnemonic",
    "joserfc",
)


def requirements(names: list[str]) -> set[str]:
    """Return the given distributions and their transitive dependencies that are installed here."""
    found: set[str] = set()
    while names:
        name = re.split(r"[^A-Za-z0-9._-]", names.pop(), maxsplit=1)[0].lower().replace("_", "-")
        if name in found:
            continue
        try:
            needed = metadata.requires(name) or []
        except metadata.PackageNotFoundError:
            continue  # for another version of Python or another system
        found.add(name)
        names += [entry for entry in needed if "extra ==" not in entry]
    return found


def copy_distribution(name: str, target: Path) -> None:
    """Copy an installed distribution, so that installing it elsewhere needs no network."""
    distribution = metadata.distribution(name)
    for file in distribution.files or ():
        if ".." not in file.parts and "__pycache__" not in file.parts:
            path = target / file
            path.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(str(distribution.locate_file(file)), path)


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory) -> Callable[..., subprocess.CompletedProcess[str]]:
    """Run a program of an environment that holds the controller's wheel and what it requires."""
    directory = tmp_path_factory.mktemp("alone")
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--quiet"]
    source = directory / "source"
    for name in ("fabric_controller", "hsm_pool/partition", "hsm_pool/client", "proto/gen/mhsm"):
        ignored = shutil.ignore_patterns("__pycache__")
        shutil.copytree(ROOT / name, source / name, symlinks=True, ignore=ignored)
    shutil.copy(ROOT / "hsm_pool/__init__.py", source / "hsm_pool")  # defines the version
    shutil.copy(ROOT / "LICENSE", source)
    build = [*pip, "wheel", "--no-deps", "--no-index", "--no-build-isolation", "--wheel-dir", str(directory)]
    subprocess.run([*build, str(source / "fabric_controller")], check=True)
    (wheel,) = directory.glob("*.whl")
    venv = directory / "venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", str(venv)], check=True)
    (site,) = venv.glob("lib/python*/site-packages")
    install = ["install", "--no-deps", "--no-index", str(wheel)]
    subprocess.run([*pip, "--python", str(venv / "bin" / "python"), *install], check=True)
    (information,) = site.glob("mhsm_fabric_controller-*.dist-info")
    for name in requirements(metadata.PathDistribution(information).requires or []):
        copy_distribution(name, site)

    def run(program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [str(venv / "bin" / program), *arguments],
            capture_output=True,
            text=True,
            env=environment,
            cwd="/",
            timeout=200,
            check=False,
        )

    return run


def test_the_wheel_contains_the_linked_sandbox_modules(
    alone: Callable[..., subprocess.CompletedProcess[str]],
) -> None:
    result = alone("python", "-c", "import fabric_controller.hardening")
    assert result.returncode == 0, result.stderr


def test_the_wheel_has_the_version_of_the_simulator(
    alone: Callable[..., subprocess.CompletedProcess[str]],
) -> None:
    assert alone("mhsm-fabric", "--version").stdout == f"mhsm-fabric, version {__version__}\n"


def test_g5_the_controller_environment_has_no_key_handling_modules(
    alone: Callable[..., subprocess.CompletedProcess[str]],
) -> None:
    script = (
        "import importlib.util, json, sys, mhsm\n"
        "def there(name):\n"
        "    try:\n"
        "        return importlib.util.find_spec(name) is not None\n"
        "    except ModuleNotFoundError:\n"
        "        return False\n"
        "print(json.dumps([name for name in sys.argv[1:] if there(name)]))\n"
    )
    result = alone("python", "-c", script, *ABSENT, "fabric_controller", "mhsm.enclave")
    assert json.loads(result.stdout) == ["fabric_controller", "mhsm.enclave"], result.stderr


@pytest.mark.full
def test_g5_the_standalone_controller_reports_status_and_drains(
    pool: RunningPool, alone: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    """Its own command, from its own wheel, against a real pool."""
    assert "failover" in alone("mhsm-fabric", "--help").stdout
    pool_options = ("--data-dir", str(pool.directory))

    def serving() -> int:
        return int(
            json.loads(alone("mhsm-fabric", "status", "--json", *pool_options).stdout)["serving_count"]
        )

    # Retry while a partition briefly has no lease; a drain would be rejected during that time too.
    until(lambda: serving() == 3, 60, "three partitions that serve")
    for verb in ("drain", "resume"):
        until(lambda verb=verb: alone("mhsm-fabric", verb, "1", *pool_options).returncode == 0, 60, verb)  # type: ignore[misc]
    history = alone("mhsm-fabric", "history", *pool_options)
    sent = dict.fromkeys(re.findall(r"verb=(\w+)", history.stdout))
    assert list(sent) == ["DRAIN", "RESUME"], history.stderr


@pytest.mark.full
def test_g5_the_standalone_controller_runs_as_a_service(
    pool: RunningPool, alone: Callable[..., subprocess.CompletedProcess[str]], tmp_path: Path
) -> None:
    """It runs beside the pool's own controller, equally hardened, with its own data directory."""
    settings = json.loads((pool.directory / "fabric" / "fabric.json").read_text())
    data = tmp_path / "data"
    own = tmp_path / "fabric.json"
    own.write_text(json.dumps({**settings, "data_directory": str(data)}))
    python = alone("python", "-c", "import sys; print(sys.executable)").stdout.strip()
    serving = subprocess.Popen(
        [Path(python).with_name("mhsm-fabric"), "serve", "--settings", str(own)],
        env={name: value for name, value in os.environ.items() if not name.startswith("PYTHON")},
        cwd="/",
    )
    try:
        until(lambda: last_status(data).get("serving_count") == 3, 60, "it sees three serving partitions")
    finally:
        serving.terminate()
        assert serving.wait(60) == 0
    status = last_status(data)
    measures = last_status(pool.directory / "fabric")["controller"]["hardening"]
    assert status["controller"]["hardening"] == measures, "as of the pool's own controller"


def last_status(directory: Path) -> dict[str, Any]:
    """Return the status from a controller's last poll; empty before its first poll."""
    try:
        found: dict[str, Any] = json.loads((directory / "status.json").read_text())
    except FileNotFoundError:
        return {}
    return found
