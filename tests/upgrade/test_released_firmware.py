"""Images that past releases built still install, and pools that they patched can be patched further."""

from __future__ import annotations

import pytest

from tests.support.fabric_access import mhsm_fabric
from tests.support.firmware import release, versions
from tests.support.running_pool import mhsm
from tests.upgrade.released import VERSION_1_2, VERSION_1_3
from tests.upgrade.stored_pool import StoredPool

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(900)]


@pytest.mark.parametrize("builder", [VERSION_1_2, VERSION_1_3], ids=lambda builder: builder.version)
def test_a_released_image_is_installed_and_is_the_target_of_a_rollback(
    program_of, make_pool, tmp_path, builder
):
    program_of(builder).commands("mhsm firmware build --version 2 --output 2.zip", home=tmp_path)
    pool = make_pool(options=("--activate", "--testing"))
    at = ("--data-dir", str(pool.directory))
    mhsm("key", "create", "signer", "--type", "EC", "--curve", "P-256", *at)
    release(pool.directory)
    mhsm("firmware", "publish", "--image", str(tmp_path / "2.zip"), *at)
    pool.fabric_timeout_seconds = 400
    patch = mhsm_fabric(pool, "patch", "2")
    assert patch.returncode == 0, patch.stderr
    mhsm("fabric", "patch", str(release(pool.directory)), "--partition", "2", *at)
    assert versions(pool.directory) == [2, 2, 3]
    mhsm("fabric", "rollback", *at)
    assert versions(pool.directory) == [2, 2, 2]
    with pool.client() as client:
        assert len(client.sign("keys/signer", "ES256", bytes(32))) == 64


def test_a_pool_that_1_3_patched_is_opened_rolled_back_and_patched_further(program_of, tmp_path):
    pool = StoredPool(tmp_path)
    try:
        program_of(VERSION_1_3).commands(
            "mhsm up --activate --testing",
            "mhsm key create signer --type EC --curve P-256",
            "mhsm firmware release",
            "mhsm-fabric patch 1",
            home=tmp_path,
        )
        with pool.client() as client:
            signature = client.sign("keys/signer", "ES256", bytes(32))
        pool.down()
        pool.up()
        assert versions(pool.data) == [1, 1, 1]
        pool.commands("mhsm firmware release", "mhsm-fabric patch 2 --partition 1")
        assert versions(pool.data) == [1, 2, 1]
        pool.commands("mhsm-fabric rollback")
        assert versions(pool.data) == [1, 1, 1]
        pool.commands("mhsm-fabric patch 2", "mhsm key create other --type EC --curve P-256")
        assert versions(pool.data) == [2, 2, 2]
        with pool.client() as client:
            client.verify("keys/signer", "ES256", bytes(32), signature)
    finally:
        pool.end()
