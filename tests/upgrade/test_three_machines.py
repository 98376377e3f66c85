"""The directories of a three-machine pool are upgraded with the commands of machines.md."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from hsm_pool.client.connection import load_connection
from hsm_pool.client.pool import Pool
from tests.support.loopback_machines import ALL, LoopbackMachines, copy, creation
from tests.support.running_pool import until
from tests.upgrade.machines import MACHINES, OPERATOR, start
from tests.upgrade.released import CURRENT, LATEST, VERSION_1_4, VERSION_1_9, WITH_VAULTS, Program, Release
from tests.upgrade.rest_content import Application
from tests.upgrade.stored_pool import ACTIVATION

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(1200)]


def files_in(directory: Path) -> dict[Path, tuple[int, int]]:
    return {path: (path.stat().st_size, path.stat().st_mtime_ns) for path in directory.rglob("*")}


@pytest.mark.sampled
@pytest.mark.parametrize("release", [WITH_VAULTS, VERSION_1_9], ids=lambda release: release.commit)
def test_an_older_pool_is_upgraded_only_as_a_whole(
    program_of: Callable[[Release], Program], tmp_path: Path, release: Release
) -> None:
    released = program_of(release)
    down = [f"mhsm down {machine}" for machine in MACHINES]
    released.commands(*creation(), home=tmp_path)
    (tmp_path / "value").write_text("stored before")
    try:
        start(released, tmp_path, "PROVISIONED")
        lines = (
            *ACTIVATION,
            "mhsm key create signer --type EC --curve P-256",
            "mhsm crypto sign signer --algorithm ES256 --file value --output signature",
            "mhsm vault create main",
            "mhsm secret set password --vault main --file value",
            "mhsm env --json",
        )
        *_, printed = released.commands(*(f"{line} {OPERATOR}" for line in lines), home=tmp_path)
        released.commands(down[1], home=tmp_path)
        before = files_in(tmp_path / "hsm/machine-1")
        (mixed,) = CURRENT.commands(f"1 mhsm up --json {MACHINES[1]}", home=tmp_path)
        assert json.loads(mixed.errors.splitlines()[-1])["error"]["reason"] == "RELEASES_DIFFER"
        assert files_in(tmp_path / "hsm/machine-1") == before
        released.commands(*down, home=tmp_path)

        start(CURRENT, tmp_path, "SERVING")
        verify = f"mhsm crypto verify signer --algorithm ES256 --file value --signature signature {OPERATOR}"
        CURRENT.commands(verify, f"mhsm key create later --type EC --curve P-256 {OPERATOR}", home=tmp_path)
        for index in range(3):
            with Pool.connect(tmp_path / "hsm/operator", partition=index, timeout_seconds=60.0) as pool:
                assert pool.get_secret("vaults/main/secrets/password").value == b"stored before"
                pool.sign("keys/later", "ES256", bytes(32))
        application = Application(json.loads(printed.output))
        status, secret = application.request("GET", "/secrets/password", vault="main")
        assert (status, secret.get("value")) == (200, "stored before")
    finally:
        CURRENT.commands(*down, home=tmp_path)


@pytest.mark.sampled
@pytest.mark.parametrize("source", ["identity", "image"])
def test_an_upgraded_pool_of_1_4_rejects_old_copies(program_of, tmp_path, source):
    """G1: copies that were made before the upgrade carry no evidence that the node has run."""
    released = program_of(VERSION_1_4)
    released.commands(*creation(), home=tmp_path)
    with LoopbackMachines(tmp_path) as machines:
        machines.running.update(ALL)
        start(released, tmp_path, "PROVISIONED")
        released.commands(*(f"{line} {OPERATOR}" for line in ACTIVATION), home=tmp_path)
        machines.await_states("SERVING")
        for index in ALL:
            machines.run(f"mhsm down {MACHINES[index]}")
        machines.copy_identity(0, tmp_path / "identity")
        copy(machines.directory(0), tmp_path / "image")
        start(CURRENT, tmp_path, "SERVING")
        with machines.client() as client:
            for index in ALL:
                client.create_key(f"upgraded-{index}", key_type="EC", curve="P-256")
        if source == "image":
            machines.await_witness(0, 2, tmp_path / "image")

        machines.lose_power_while_lagging(2)
        copy(tmp_path / source, machines.directory(0))
        with machines.checking_writes():
            machines.up(0)
            machines.running.add(2)
            machines.run(f"mhsm up --start-timeout 15 {MACHINES[2]}", codes=(0, 5))
            until(lambda: load_connection(machines.directory(0)).partitions[0].store_disk_lost, 60, "lost")
            machines.up(1)
            machines.follow_remedies()
        with machines.client(0) as client:
            assert len(list(client.list_keys())) == 5


def test_released_and_upgraded_nodes_accept_each_others_disks(program_of, tmp_path):
    """Each step of the upgrade is followed by a power cut. At the end, one machine is downgraded."""
    released = program_of(LATEST)
    released.commands(*creation(), home=tmp_path)
    with LoopbackMachines(tmp_path) as machines:
        machines.running.update(ALL)
        start(released, tmp_path, "PROVISIONED")
        released.commands(*(f"{line} {OPERATOR}" for line in ACTIVATION), home=tmp_path)

        def await_tolerance():
            until(lambda: json.loads(machines.status("--json").stdout)["failure_tolerance"] == 1, 90, "all")

        def start_machines(indexes, upgraded):
            machines.running.update(indexes)
            for index in indexes:
                program = CURRENT if index in upgraded else released
                program.commands(f"mhsm up {MACHINES[index]}", home=tmp_path)
            await_tolerance()

        machines.await_states("SERVING")  # until then, some partitions lack the keys
        await_tolerance()
        for index, upgraded in ((0, {0}), (1, {0, 1}), (2, {0, 1, 2}), (0, {1, 2})):
            machines.run(f"mhsm down {MACHINES[index]}")
            with machines.client() as client:
                client.create_key(f"during-{index}", key_type="EC", curve="P-256")
            start_machines([index], upgraded)
            machines.power_off(*ALL)
            start_machines(ALL, upgraded)
        with machines.client(0) as client:
            assert len(list(client.list_keys())) == len(ALL)
