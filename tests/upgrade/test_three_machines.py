"""The directories of a three-machine pool are upgraded with the commands of machines.md."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from hsm_pool.client.pool import Pool
from hsm_pool.node.provisioning.ports import free_ports
from tests.support.running_pool import until
from tests.upgrade.released import CURRENT, WITH_VAULTS, Program, Release
from tests.upgrade.rest_content import Application
from tests.upgrade.stored_pool import ACTIVATION

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(1200)]

MACHINES = [f"--data-dir hsm/machine-{index}" for index in range(3)]
OPERATOR = "--data-dir hsm/operator"
PORTS = 12


def start(program: Program, home: Path, state: str) -> None:
    """Start all machines. ``mhsm up`` does not wait for a majority, so repeat it until all have the state."""

    def reached() -> bool:
        started = program.commands(*(f"mhsm up --json {machine}" for machine in MACHINES), home=home)
        return all(json.loads(printed.output)["states"] == [state] for printed in started)

    until(reached, 180, f"all machines are {state}")


def test_a_three_machine_pool_is_upgraded(program_of: Callable[[Release], Program], tmp_path: Path) -> None:
    released = program_of(WITH_VAULTS)
    addresses = " ".join(f"--address 127.0.0.{number}" for number in (1, 2, 3))
    create = f"mhsm machines create {addresses} --first-port {free_ports(PORTS)[0]} --output-dir hsm"
    down = [f"mhsm down {machine}" for machine in MACHINES]
    released.commands(create, "mhsm officers make --output-dir officers", home=tmp_path)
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
