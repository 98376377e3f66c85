"""G1, G4: a pool heals and runs ceremonies after the files its processes started from are replaced."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from hsm_pool.client.errors import CallIndefinite, PoolUnreachable
from hsm_pool.errors import AvailabilityError, CeremonyState, PartitionStarting
from tests.support.fabric_access import mhsm_fabric
from tests.support.kernel import needs_landlock, needs_mounts
from tests.support.running_pool import ROOT, PoolSetupError, RunningPool, TestOfficer, until

pytestmark = [pytest.mark.pool, pytest.mark.full, needs_mounts, needs_landlock]
_PACKAGES = ("hsm_pool", "security_domain", "mhsm", "fabric_controller")
_REPLACED_BY_THE_SYSTEM = ("ld.so.cache", "hosts", "resolv.conf", "nsswitch.conf")
_WITH_OWN_CONFIGURATION = 'mount --make-rprivate / && mount --bind "$1" /etc && shift && exec "$@"'


def install(directory: Path) -> None:
    """Install the product, replacing the old installation if there is one."""
    new = directory.with_name("new")
    for package in _PACKAGES:
        source = ROOT / "proto" / "gen" / package if package == "mhsm" else ROOT / package
        shutil.copytree(source, new / package, ignore=shutil.ignore_patterns("__pycache__"))
    shutil.rmtree(directory, ignore_errors=True)
    new.rename(directory)


class PoolOnItsOwnMachine(RunningPool):
    """A pool with a copy of /etc, and an installation of the product, that a test may replace."""

    def __init__(self, directory: Path) -> None:
        self.configuration, self.installation = directory / "etc", directory / "installed"
        shutil.copytree("/etc", self.configuration, symlinks=True)
        install(self.installation)
        super().__init__(directory / "pool")

    def up(self) -> dict[str, object]:
        command = [
            sys.executable,
            "-m",
            "hsm_pool.cli",
            "up",
            "--attended",
            "--data-dir",
            str(self.directory),
        ]
        subprocess.run(
            ["unshare", "-m", "sh", "-c", _WITH_OWN_CONFIGURATION, "sh", str(self.configuration), *command],
            env={**os.environ, "PYTHONPATH": str(self.installation), "PYTHONDONTWRITEBYTECODE": "1"},
            check=True,
            capture_output=True,
            timeout=150,
        )
        return {}


@pytest.fixture(scope="module")
def pool(tmp_path_factory: pytest.TempPathFactory, officers: list[TestOfficer]) -> Iterator[RunningPool]:
    running = PoolOnItsOwnMachine(tmp_path_factory.mktemp("machine"))
    try:
        install(running.installation)
        # Its partitions cannot start a ceremony child any more; without keys they restart by themselves.
        with pytest.raises(PoolSetupError, match="was reinstalled") as raised:
            running.activate(officers[:3], 2)
        assert isinstance(raised.value.__cause__, PartitionStarting)
        until(lambda: restarted(running, officers[:3]), 60, "a partition that was restarted")
        running.activate(officers[:3], 2)
        yield running
    finally:
        running.down()


def restarted(pool: RunningPool, officers: list[TestOfficer]) -> bool:
    """Return whether a domain can be created; the ceremony is started and cancelled."""
    try:
        with pool.client("administrator") as client:
            begun = client.download_security_domain([officer.certificate_der for officer in officers], 2)
            client.cancel_ceremony(begun.partition_index, begun.attempt_id)
    except (AvailabilityError, PoolUnreachable, CallIndefinite):
        return False
    return True


def heals(pool: RunningPool, index: int) -> None:
    """Kill a partition and wait until it serves again."""
    killed = pool.send_signal(index, "partition", signal.SIGKILL)
    until(lambda: pool.process_id(index, "partition") not in {None, killed}, 60, "a new partition")
    pool.await_states(["SERVING"] * 3)


def test_a_partition_heals_after_an_upgrade_of_the_system(pool: PoolOnItsOwnMachine) -> None:
    """Files in /etc are replaced, as ldconfig replaces its cache; the node agent keeps running."""
    for name in _REPLACED_BY_THE_SYSTEM:
        file = pool.configuration / name
        if file.is_file():
            shutil.copy2(file, file.with_name("new"))
            file.with_name("new").replace(file)
    agent = pool.process_id(0, "node_agent")  # agent 0 was started after the installation
    heals(pool, 0)
    assert pool.process_id(0, "node_agent") == agent


def test_a_pool_keeps_working_after_a_reinstall(pool: PoolOnItsOwnMachine) -> None:
    """In an attended pool, whose keys are only in its partitions, one is restarted and another killed."""
    install(pool.installation)
    with pool.client("administrator") as client:
        with pytest.raises(CeremonyState, match="mhsm-fabric restart 0"):
            client.verify_security_domain(0)
        mhsm_fabric(pool, "restart", "0")
        pool.await_states(["SERVING"] * 3)
        begun = client.verify_security_domain(0)
        client.cancel_ceremony(0, begun.attempt_id)
    heals(pool, 1)
