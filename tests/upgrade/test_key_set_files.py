"""A changed key set applies in a pool that 1.9 created, also if its partitions keep a 1.9 firmware image."""

from __future__ import annotations

import shlex

import pytest

from hsm_pool.client.connection import load_connection
from tests.support.firmware import versions
from tests.support.key_set_files import (
    FileIssuer,
    await_all,
    check_rotation,
    create_releasable_key,
    releases,
    sign_ins,
)
from tests.upgrade.released import VERSION_1_9
from tests.upgrade.stored_pool import StoredPool

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(900)]


@pytest.mark.parametrize("firmware_version", [0, 1])
def test_a_changed_key_set_applies(program_of, tmp_path, firmware_version):
    issuer, pool = FileIssuer(tmp_path / "private"), StoredPool(tmp_path)
    issuer.file.chmod(0o644)  # 1.9 needs that
    patch = ("mhsm firmware release", "mhsm-fabric patch 1") if firmware_version else ()
    try:
        up = f"mhsm up --activate {shlex.join(issuer.options)}"
        program_of(VERSION_1_9).commands(up, *patch, "mhsm down", home=tmp_path)
        pool.up()
        assert versions(pool.data) == [firmware_version] * 3
        with pool.client() as client:
            create_releasable_key(client)
        connection = load_connection(pool.data)
        for way in ("rename", "parent link"):
            # The image reads an authority's withdrawal only with an unknown key, or after five minutes.
            check_rotation(connection, issuer, way, [sign_ins] if patch else [sign_ins, releases])
            await_all(releases, connection, issuer.attestation(), accepted=True)
        issuer.file.unlink()
        await_all(sign_ins, connection, issuer.token(), accepted=False)
    finally:
        pool.end()
