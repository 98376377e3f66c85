"""A pool moves from one machine to three, as docs/guides/operating/machines.md says (G1, G4)."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from hsm_pool.client.pool import Pool
from security_domain.officers import save_private_key
from tests.support.running_pool import RunningPool, TestOfficer, mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.full, pytest.mark.timeout(900)]


def test_the_keys_of_one_machine_move_to_three(
    make_pool: Callable[..., RunningPool], officers: list[TestOfficer], tmp_path: Path
) -> None:
    """Three loopback addresses act as three machines. The same officers open the new pool."""
    old = make_pool(attended=True)
    old.activate(officers, 2)
    with old.client() as user:
        public_key = user.create_key("kept", key_type="EC", curve="P-256").public_key_der
    domain, attempt, backup, new = (tmp_path / name for name in ("domain", "attempt", "backup", "hsm"))
    domain.write_bytes(old.file)
    mhsm("backup", "create", "--output", str(backup), "--data-dir", str(old.directory))

    addresses = [word for number in (1, 2, 3) for word in ("--address", f"127.0.0.{number}")]
    mhsm("machines", "create", *addresses, "--attended", "--output-dir", str(new))
    machines = [("--data-dir", str(new / f"machine-{index}")) for index in range(3)]
    operator = ("--data-dir", str(new / "operator"))

    def states() -> list[str]:
        status = json.loads(mhsm("status", "--json", *operator, check=False).stdout)
        return [row["state"] for row in status["partitions"]]

    try:
        for machine in machines:
            mhsm("up", *machine, check=False)
        until(lambda: states() == ["PROVISIONED"] * 3, 120, lambda: f"three new partitions, now {states()}")
        files = ("--security-domain", str(domain))
        mhsm("security-domain", "init-recovery", *files, "--output", str(attempt), *operator)
        for number, officer in enumerate(officers[:2]):
            key = tmp_path / f"{number}.key"
            key.write_bytes(save_private_key(officer.key))
            given = ("--attempt", str(attempt), *files, "--officer-key", str(key))
            mhsm("security-domain", "submit-share", "--yes", *given, *operator)
        mhsm("backup", "restore", "--from", str(backup), "--yes", *operator)
        with Pool.connect(new / "operator", timeout_seconds=60.0) as user:
            assert user.get_key("keys/kept").public_key_der == public_key
    finally:
        for machine in machines:
            mhsm("down", *machine, check=False)
