"""An image that release 1.2 built still installs, although it has no self-test."""

from __future__ import annotations

import pytest

from tests.support.fabric_access import mhsm_fabric
from tests.support.firmware import release, versions
from tests.support.running_pool import mhsm
from tests.upgrade.released import VERSION_1_2

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(900)]


def test_an_image_of_1_2_is_installed_and_is_the_target_of_a_rollback(program_of, make_pool, tmp_path):
    program_of(VERSION_1_2).commands("mhsm firmware build --version 2 --output 2.zip", home=tmp_path)
    pool = make_pool(options=("--activate", "--testing"))
    at = ("--data-dir", str(pool.directory))
    mhsm("key", "create", "signer", "--type", "EC", "--curve", "P-256", *at)
    release(pool.directory)
    mhsm("firmware", "publish", "--image", str(tmp_path / "2.zip"), *at)
    patch = mhsm_fabric(pool, "patch", "2", seconds=400)
    assert patch.returncode == 0, patch.stderr
    mhsm("fabric", "patch", str(release(pool.directory)), "--partition", "2", *at)
    assert versions(pool.directory) == [2, 2, 3]
    mhsm("fabric", "rollback", *at)
    assert versions(pool.directory) == [2, 2, 2]
    with pool.client() as client:
        assert len(client.sign("keys/signer", "ES256", bytes(32))) == 64
