"""A pool moves from one machine to three, as docs/guides/operating/machines.md says (G1, G4)."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from hsm_pool.client.pool import Pool
from security_domain.officers import save_private_key
from tests.support.loopback_machines import ALL, LoopbackMachines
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
    domain, attempt, backup = (tmp_path / name for name in ("domain", "attempt", "backup"))
    domain.write_bytes(old.file)
    mhsm("backup", "create", "--output", str(backup), "--data-dir", str(old.directory))

    with LoopbackMachines(tmp_path, retries=True) as machines:
        machines.create("--attended")
        machines.up(*ALL)
        until(lambda: [row["state"] for row in machines.rows()] == ["PROVISIONED"] * 3, 120, machines.status)
        machines.use(f"mhsm security-domain init-recovery --security-domain {domain} --output {attempt}")
        for number, officer in enumerate(officers[:2]):
            key = tmp_path / f"{number}.key"
            key.write_bytes(save_private_key(officer.key))
            files = f"--attempt {attempt} --security-domain {domain} --officer-key {key}"
            machines.use(f"mhsm security-domain submit-share --yes {files}")
        machines.use(f"mhsm backup restore --from {backup} --yes")
        with Pool.connect(machines.operator, timeout_seconds=60.0) as user:
            assert user.get_key("keys/kept").public_key_der == public_key
