"""An extended pool that a release stopped with undelivered changes in both directions."""

from __future__ import annotations

import pytest

from hsm_pool.client.calls import attributes
from hsm_pool.cloud.region_controls import Regions
from hsm_pool.errors import KeyNotUsable
from hsm_pool.partition.core.access.roles import CRYPTO_USER
from tests.upgrade.released import WITH_REGIONS
from tests.upgrade.stored_pool import StoredPool

pytestmark = [pytest.mark.pool(count=2), pytest.mark.slow, pytest.mark.full]

AES = {"key_type": "oct-HSM", "size_bits": 256}
ROLE = CRYPTO_USER.role_definition_id


@pytest.fixture
def pool(program_of, tmp_path):
    """An extended pool that runs with the released program."""
    pool = StoredPool(tmp_path)
    try:
        program_of(WITH_REGIONS).commands("mhsm up --activate", "mhsm region add uksouth", home=tmp_path)
        yield pool
    finally:
        pool.end()


def contents(regions, name):
    with regions.client(name) as user, regions.client(name, "administrator") as administrator:
        keys = [*user.list_keys(), *user.list_deleted_keys(), *user.list_key_versions("keys/shared")]
        return [*keys, *administrator.list_role_assignments()]


def test_both_backlogs_arrive_after_an_upgrade(pool):
    regions = Regions(pool.data)
    revoked = {}
    for name in regions.names:
        with regions.client(name) as user, regions.client(name, "administrator") as administrator:
            for key in ("disabled", "deleted", "purged"):
                user.create_key(f"{key}-{name}", **AES)
            revoked[name] = administrator.create_role_assignment(f"client/revoked-{name}", ROLE)
    regions.wait()
    regions.cut_link()
    ciphertexts = {}
    for name in regions.names:
        with regions.client(name) as user, regions.client(name, "administrator") as administrator:
            version = user.create_key("shared", tags={"region": name}, **AES).name
            ciphertexts[version] = user.encrypt(version, "A256GCM", b"undelivered")
            user.update_key(f"keys/disabled-{name}", key_attributes=attributes(enabled=False))
            user.delete_key(f"keys/deleted-{name}")
            user.delete_key(f"keys/purged-{name}")
            user.purge_deleted_key(f"keys/purged-{name}")
            administrator.delete_role_assignment(revoked[name].name)
            administrator.create_role_assignment(f"client/granted-{name}", ROLE)

    pool.down()
    pool.up()

    for name in regions.names:
        regions.start(name)
    assert [region.undelivered for region in regions.status().regions] == [7, 7]
    for name in regions.names:  # the backlogs now have changes of both programs
        with regions.client(name) as user:
            version = user.create_key("shared", **AES).name
            ciphertexts[version] = user.encrypt(version, "A256GCM", b"undelivered")
    regions.restore_link()

    assert contents(regions, "local") == contents(regions, "uksouth")
    for name, other in (regions.names, regions.names[::-1]):
        with regions.client(name) as user, regions.client(name, "administrator") as administrator:
            for version, ciphertext in ciphertexts.items():
                assert user.decrypt(version, "A256GCM", ciphertext) == b"undelivered"
            with pytest.raises(KeyNotUsable):
                user.encrypt(f"keys/disabled-{other}", "A256GCM", b"denied")
            assert (len(list(user.list_keys())), len(list(user.list_deleted_keys()))) == (3, 2)
            principals = {entry.principal_id for entry in administrator.list_role_assignments()}
            assert f"client/granted-{other}" in principals
            assert f"client/revoked-{other}" not in principals
